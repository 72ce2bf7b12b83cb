// The puppet of the C# library. player.py describes its commands and reports.
using System;
using System.Collections.Concurrent;
using System.Collections.Generic;
using System.IO;
using System.Linq;
using System.Net.Sockets;
using System.Threading;
using System.Threading.Tasks;
using ConnServer;

sealed class Player
{
    static StreamWriter control;

    readonly List<object> views = new List<object>();
    string player;
    Client client;

    static void Main(string[] arguments)
    {
        var stream = new TcpClient("127.0.0.1", int.Parse(arguments[0])) { NoDelay = true }.GetStream();
        control = new StreamWriter(stream) { AutoFlush = true };
        var commands = new ConcurrentQueue<Map>();
        new Thread(() => ReadCommands(new StreamReader(stream), commands)).Start();
        var players = new Dictionary<string, Player>();
        while (true)
        {
            while (commands.TryDequeue(out Map command))
            {
                string name = command.GetText("player");
                if (command.GetText("verb") == "open") players[name] = new Player { player = name };
                players[name].Answer(command);
            }
            foreach (var each in players.Values) each.client.Update();
            Thread.Sleep(10);
        }
    }

    static void ReadCommands(StreamReader reader, ConcurrentQueue<Map> commands)
    {
        for (string line; (line = reader.ReadLine()) != null;) commands.Enqueue(Json.Read(line));
        Environment.Exit(0);
    }

    static List<object> ListOf(params object[] items) => items.ToList();

    static object StateOf(object view)
    {
        if (view is Shares shares) return shares.Shared;
        var state = new Map();
        foreach (var entity in ((WorldView)view).Entities) state[entity.Id] = entity.Fields;
        return state;
    }

    void Report(string kind, double about, object value = null)
    {
        var report = new Map { ["player"] = player, ["kind"] = kind, ["about"] = about, ["value"] = value };
        control.WriteLine(Json.Write(report));
    }

    void ReportGap(int number, EventsLost gap) =>
        Report("gap", number, ListOf((double)gap.First, (double)gap.Last, gap.Cause));

    async void Answer(Map command)
    {
        double id = command.GetNumber("id");
        try
        {
            Report("result", id, await Execute(command));
        }
        catch (SessionOver error)
        {
            Report("error", id, "session_" + error.Why);
        }
        catch (Exception error)
        {
            Report("error", id, (error as CallError)?.Error ?? error.ToString());
        }
    }

    async Task<object> Execute(Map command)
    {
        string name = command.GetText("name");
        Map fields = command.GetMap("fields");
        object view = views.ElementAtOrDefault((int)command.GetInteger("view"));
        var room = view as Room;
        var world = view as WorldView;
        switch (command.GetText("verb"))
        {
            case "open":
                await Open(name, fields.GetList("gateways").Cast<string>().ToArray());
                return null;
            case "join":
                return AddView(await client.Join(name, fields));
            case "watch":
                return AddView(await client.Watch(name));
            case "world":
                return AddView(await client.JoinWorld(name));
            case "call":
                return await (room?.Call(name, fields) ?? world?.Call(name, fields) ?? client.Call(name, fields));
            case "leave":
                await (room?.Leave() ?? world.Leave());
                return null;
            case "close":
                client.Close();
                return null;
            default:
                return views.Select(StateOf).ToList();
        }
    }

    Task Open(string user, string[] gateways)
    {
        client = new Client(gateways) { LoginAgain = true, PatienceS = 60, OpenS = 60 };
        client.EventReceived += received => Report("event", 0, received.Fields["tag"]);
        client.EventsMissed += gap => ReportGap(0, gap);
        client.LoggedInAgain += () => Report("login", 0);
        client.Ended += error => Report("left", 0, ListOf(error?.Message ?? "closed", new Map()));
        views.Add(client);
        return client.Open(user);
    }

    double AddView(object view)
    {
        if (views.Contains(view)) return views.IndexOf(view);
        int number = views.Count;
        views.Add(view);
        Action<string, object> reportEntry = (key, value) => Report("entry", number, ListOf(key, value));
        Action<string> reportEnd = reason => Report("left", number, ListOf(reason, StateOf(view)));
        if (view is Room room)
        {
            room.On("slots", change => reportEntry(change.Key, change.Value));
            room.MessageReceived += message => Report("event", number, message.Fields["tag"]);
            room.EventsMissed += gap => ReportGap(number, gap);
            room.Left += reportEnd;
            return number;
        }
        var world = (WorldView)view;
        foreach (var entity in world.Entities) reportEntry(entity.Id, true);
        world.EntityEntered += entity => reportEntry(entity.Id, true);
        world.EntityLeft += entity => reportEntry(entity.Id, null);
        world.Left += reportEnd;
        return number;
    }
}
