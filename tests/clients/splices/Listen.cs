// Applies the messages on standard input, and prints what a listener is told.
using System;
using System.Collections.Generic;
using ConnServer;

class Listen : Shares
{
    Listen(Queue<Action> deferred) : base(deferred) { }

    static void Main()
    {
        var deferred = new Queue<Action>();
        var state = new Listen(deferred);
        state.On("log", change => Console.WriteLine(Json.Write(new List<object> { change.Old, change.Value })));
        for (string line; (line = Console.ReadLine()) != null;)
        {
            state.Change(Json.Read(line));
            while (deferred.Count > 0)
                deferred.Dequeue()();
        }
    }
}
