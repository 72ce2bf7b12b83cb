using System;
using System.Collections.Generic;
using System.Text;
using System.Threading;
using ConnServer;

/// <summary>Runs the check that its argument names, and prints what test_unity.py asserts on.</summary>
static class Program
{
    static readonly Dictionary<string, Action> Checks = new Dictionary<string, Action>
    {
        ["vectors"] = Vectors.Run, ["allocations"] = Allocations.Run, ["time"] = Time, ["clock"] = Clock,
        ["kept"] = KeptResults, ["mistakes"] = Mistakes, ["subscriptions"] = Subscriptions, ["volatile"] = Volatile,
        ["connect"] = Connect, ["worlds"] = WorldScenario.Run, ["slide"] = WorldScenario.Slide,
        ["world_allocations"] = Allocations.InWorld, ["slow_line"] = SlowLine.Run,
    };

    static void Main(string[] arguments) => Checks[arguments[0]]();

    public static void Print(object value) => Console.WriteLine(Json.Write(Map.Copy(value)));

    static Map Ship(double x) => new Map { ["ships"] = new Map { ["ann"] = new Map { ["x"] = x } } };

    static Map Change(Map values) => new Map { ["msg"] = "room.shared", ["room"] = "match:a", ["set"] = values };

    static FakeGateway InRoom()
    {
        var gateway = new FakeGateway(new Map { ["time_ms"] = 5060000, ["unix_offset"] = -60 });
        gateway.DeliverState(Ship(0));
        return gateway;
    }

    /// <summary>Prints the first frame from each address in the input, or why there is none.</summary>
    static void Connect()
    {
        for (string address; (address = Console.ReadLine()) != null;)
        {
            var socket = Connection.OpenSocket(address);
            byte[] frame = null;
            SpinWait.SpinUntil(() => (frame = socket.Receive()) != null || socket.IsClosed);
            Print(frame == null ? socket.CloseReason : Encoding.UTF8.GetString(frame));
            socket.Close();
        }
    }

    static void Time()
    {
        var gateway = InRoom();
        gateway.Deliver(Change(Ship(1)).With("t", 5000.5));
        gateway.Deliver(Change(new Map { ["score"] = 1 }));
        Print(gateway.Room.Time);
    }

    static void Clock()
    {
        var gateway = InRoom();
        FakeGateway.Time = 1;
        gateway.Client.Update();
        Print(gateway.Sent.Count);
        Print(gateway.Client.Now());
        var request = Json.Read(gateway.Sent[0]);
        FakeGateway.Time = 1.125;
        gateway.Deliver(new Map(request) { ["status"] = 0, ["time"] = 9000 });
        Print(new object[] { request["msg"], gateway.Client.Now(), gateway.Client.Rtt, gateway.Sent.Count });
    }

    static void KeptResults()
    {
        var gateway = InRoom();
        Map kept = gateway.Room.Smooth("ships");
        gateway.Deliver(Change(Ship(10)));
        FakeGateway.Time = 1;
        Print(new[] { kept, gateway.Room.Smooth("ships") });
    }

    static void Subscriptions()
    {
        var gateway = InRoom();
        var seen = new List<string>();
        Action stop = gateway.Room.On("a", change => seen.Add("first " + change.Value));
        gateway.Room.On("a", change => seen.Add("second " + change.Value));
        stop();
        stop();
        gateway.Deliver(Change(new Map { ["a"] = 1, ["b"] = 1 }));
        gateway.Room.Changed += change => seen.Add(change.Field + " was " + change.Old);
        gateway.Deliver(Change(new Map { ["b"] = 2 }));
        Print(seen);
    }

    static void Volatile()
    {
        var gateway = InRoom();
        var message = new Map { ["msg"] = "room.state", ["room"] = "match:a", ["all"] = true };
        var change = new Map { ["from"] = "bob", ["key"] = "aim", ["value"] = 1 };
        gateway.Deliver(message.With("changes", new[] { change }));
        Print(gateway.Room.Shared);
        gateway.Deliver(message);
        Print(gateway.Room.Shared);
    }

    static void Mistakes()
    {
        var gateway = InRoom();
        var room = gateway.Room;
        PrintError(() => room.Predict("ships", new PredictionOptions { Method = "move" }));
        PrintError(() => room.Input("move", new Map { ["text"] = new string('x', 4096) }));
        PrintError(() => room.Input("move", new Map { ["dx"] = double.NaN }));
        bool fails = false;
        room.Predict("ships", new PredictionOptions
        {
            Method = "move", Step = (ship, input) => ship["x"] += fails ? throw new Exception("a bug in Step") : 1,
        });
        Print(room.Input("move"));
        fails = true;
        PrintError(() => gateway.Deliver(Change(Ship(1))));
        gateway.Client.Update();
        Print(gateway.Client.State.ToString());
        gateway.Client.StateChanged += _ => throw new Exception("a bug in a handler");
        gateway.Client.Ended += _ => Print("the frame goes on");
        gateway.Client.Close();
        PrintError(gateway.Client.Update);
    }

    static void PrintError(Action action)
    {
        try
        {
            action();
        }
        catch (Exception error)
        {
            Print(error.Message);
        }
    }
}
