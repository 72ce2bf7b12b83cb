// See test_values.py.
using System;
using System.Collections.Generic;
using System.Globalization;
using System.Threading;
using System.Threading.Tasks;
using ConnServer;

static class Send
{
    static Client client;
    static Room room;

    static void Until(Func<bool> isDone)
    {
        for (; !isDone(); Thread.Sleep(1))
            client.Update();
    }

    static T Wait<T>(Task<T> task)
    {
        Until(() => task.IsCompleted);
        return task.GetAwaiter().GetResult();
    }

    static void Note(string name, object value, string field = "value")
    {
        try
        {
            Wait(room.Call("mirror.call", new Map { ["name"] = name, [field] = value }));
        }
        catch (Exception error) when (error is ArgumentException || error is CallError)
        {
            Note(name, "refused");
        }
    }

    static void Main(string[] arguments)
    {
        var culture = (CultureInfo)CultureInfo.InvariantCulture.Clone();
        culture.NumberFormat.NumberDecimalSeparator = ",";
        culture.NumberFormat.NegativeSign = "\u2212";
        Thread.CurrentThread.CurrentCulture = culture;
        var cases = new Map
        {
            ["list"] = new List<object> { 1, "a", null, true }, ["largest"] = 9007199254740991, ["large"] = 1e21,
            ["sum"] = 0.1 + 0.2, ["tiny"] = -1.2345678901234567e-30, ["whole"] = 1e16, ["negative"] = new[] { -1, -0.5 },
            ["set"] = new HashSet<int> { 1 }, ["float"] = 0.1f, ["decimal"] = 19.99m, ["enum"] = DayOfWeek.Monday,
            ["text_keys"] = new Dictionary<string, int> { ["a"] = 2 }, ["int_keys"] = new Dictionary<int, int> { [-1] = 2 },
            ["bytes"] = new byte[] { 1, 2 }, ["huge"] = 9007199254740993, ["ulong"] = ulong.MaxValue, ["char"] = 'a',
            ["nan"] = float.NaN, ["long decimal"] = 0.12345678901234567890m, ["grid"] = new int[2, 2], ["nul"] = "a\0b",
            ["float_keys"] = new Dictionary<float, int> { [0.5f] = 1 }, ["date"] = DateTime.MinValue,
            ["same_keys"] = new Dictionary<object, int> { [1] = 1, ["1"] = 2 }, ["surrogate"] = "\ud800",
            ["read"] = new Map { ["a"] = 1e300 }.GetInteger("a", 7),
        };
        object told = null;
        client = new Client(arguments[0]);
        client.EventReceived += received => told = received.Fields["maps"];
        Task opened = client.Open("unity");
        Until(() => opened.IsCompleted);
        room = Wait(client.Join("mirror:unity"));
        foreach (var each in cases)
        {
            Note(each.Key, each.Value);
            try
            {
                room.Input("mirror.input", new Map { ["name"] = each.Key, ["value"] = each.Value });
            }
            catch (ArgumentException)
            {
                // the server has not seen it
            }
        }
        foreach (string name in new[] { "msg", "id", "room" })
            Note(name, "mine", name);
        var results = new List<Map>();
        for (long count = Wait(room.Call("mirror.fill")).GetInteger("result"); results.Count < count;)
            results.Add(Wait(room.Call("mirror.get", new Map { ["index"] = results.Count })));
        Note("results", results);
        room.Input("mirror.input", new Map { ["name"] = "end" });
        Until(() => told != null && room.Shared.GetFlag("is_done") && room.Shared.GetMap("fast").Count > 0);
        Note("event", told);
        Note("state", room.Shared["kept"]);
        Note("fast", room.Shared.GetMap("fast")["maps"]);
    }
}
