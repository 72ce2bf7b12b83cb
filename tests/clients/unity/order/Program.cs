// Prints the keys of a shared map after an entry has moved to its end.
using System;
using System.Collections.Generic;
using System.Reflection;
using ConnServer;

static class Program
{
    static void Run(string method, params object[] arguments) =>
        typeof(Shares).GetMethod(method, BindingFlags.NonPublic | BindingFlags.Static).Invoke(null, arguments);

    static void Main()
    {
        var state = new Map { ["m"] = new Map { ["a"] = 1.0, ["b"] = 2.0, ["c"] = 3.0 } };
        Run("Remove", state, new List<object> { "m", "a" }, true);
        Run("Merge", state, new Map { ["m"] = new Map { ["a"] = 1.0, ["d"] = 4.0 } });
        Console.Write(string.Concat(state.GetMap("m").Keys));
    }
}
