// Applies the messages on standard input; see test_splices.py.
using System;
using System.Collections.Generic;
using ConnServer;

class Listen : Shares
{
    Listen(Queue<Action> deferred) : base(deferred) { }

    static void Print(params object[] values) => Console.WriteLine(Json.Write(new List<object>(values)));

    static void Main()
    {
        var deferred = new Queue<Action>();
        var state = new Listen(deferred);
        var changes = new List<SharedChange>();
        var allocated = new List<long>();
        state.On("log", changes.Add);
        state.On("bags", changes.Add);
        for (string line; (line = Console.ReadLine()) != null;)
        {
            var message = Json.Read(line);
            long before = GC.GetAllocatedBytesForCurrentThread();
            state.Change(message);
            while (deferred.Count > 0)
                deferred.Dequeue()();
            allocated.Add(GC.GetAllocatedBytesForCurrentThread() - before);
        }
        foreach (var change in changes)
        {
            Print(change.Key, change.Old, change.Value);
            if (!(change.Value is List<object> log))
                continue;
            ((Map)log[0])["text"] = "modified";
            log.Reverse();
        }
        Print(state.Shared, allocated[2] < 100 * state.Shared.GetList("log").Count);
    }
}
