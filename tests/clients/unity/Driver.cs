using System;
using System.Collections.Generic;
using System.Linq;
using System.Text;
using System.Threading.Tasks;
using ConnServer;

/// <summary>Carries out the steps of client_scenarios.toml and client_rooms.toml, like client_driver.js.</summary>
static class Driver
{
    static readonly Dictionary<string, Client> Clients = new Dictionary<string, Client>();
    /// <summary>The events of a client or room that were not read yet.</summary>
    static readonly Dictionary<Shares, List<object>> Heard = new Dictionary<Shares, List<object>>();
    /// <summary>Why a client's session or a membership has ended.</summary>
    static readonly Dictionary<Shares, Exception> Over = new Dictionary<Shares, Exception>();
    static readonly Dictionary<Client, Queue<TurnedAway>> Refusals = new Dictionary<Client, Queue<TurnedAway>>();
    static readonly Dictionary<Client, Queue<int>> Places = new Dictionary<Client, Queue<int>>();
    static List<object> changes = new List<object>();
    static bool isUpdating;
    static NetSocket control;

    static void Main(string[] arguments)
    {
        control = new NetSocket(arguments[0], "control");
        Frames.Run(Update, () => control.IsClosed);
    }

    static void Update()
    {
        isUpdating = true;
        foreach (var client in Clients.Values.ToArray())
            client.Update();
        isUpdating = false;
        byte[] step = control.Receive();  // one per frame, because the client reports its effects in the next
        if (step != null)
            CarryOut(Json.Read(Encoding.UTF8.GetString(step)));
    }

    /// <summary>Handlers are called by the client's Update only.</summary>
    static void Check()
    {
        Frames.Check();
        if (!isUpdating)
            throw new InvalidOperationException("a handler was called outside Update");
    }

    static async void CarryOut(Map step)
    {
        var answer = new Map { ["number"] = step["number"] };
        try
        {
            answer["ok"] = step.GetText("do") == "open" ? await Open(step) : await Do(step, Clients[step.GetText("as")]);
        }
        catch (Exception error)
        {
            answer["error"] = Told(error);
        }
        control.Send(Json.Write(Map.Copy(answer)));
    }

    static Map Told(Exception error)
    {
        if (error is Unreachable)
            return new Map { ["kind"] = "SessionOver", ["why"] = "unreachable" };
        if (error is SessionOver over)
            return new Map { ["kind"] = "SessionOver", ["why"] = over.Why, ["mayHaveRun"] = over.MayHaveRun };
        if (error is CallError call)
        {
            string kind = error.GetType().Name;
            return new Map
            {
                ["kind"] = kind, ["error"] = call.Error, ["reason"] = call.Reason, ["code"] = call.Code,
                ["retry_after_ms"] = call.RetryAfterMs, ["mayHaveRun"] = call.MayHaveRun,
            };
        }
        return new Map { ["kind"] = "bug", ["message"] = error.ToString() };
    }

    static async Task<object> Open(Map step)
    {
        var options = step.GetMap("options");
        var me = new Client(step.GetList("gateways").Cast<string>().ToArray())
        {
            LoginAgain = options.GetFlag("loginAgain"), PatienceS = options.GetNumber("patienceMs") / 1000,
            Keep = options.Get("keep") as string, Compact = options.Get("compact") as bool? ?? true,
            Build = options.GetInteger("build"), OpenS = options.GetNumber("openMs") / 1000
        };
        Clients[step.GetText("as")] = me;
        var heard = Heard[me] = new List<object>();
        me.EventReceived += received => Add(heard, new Map
        {
            ["kind"] = "DirectEvent", ["name"] = received.Name, ["number"] = received.Number,
            ["fields"] = received.Fields
        });
        me.EventsMissed += lost => Add(heard, Lost("EventsLost", lost));
        me.LoggedInAgain += () => Add(heard, new Map { ["kind"] = "LoggedInAgain" });
        Refusals[me] = new Queue<TurnedAway>();
        me.TurnedAway += Refusals[me].Enqueue;
        Places[me] = new Queue<int>();
        if (options.GetFlag("line"))
            me.Waiting += Places[me].Enqueue;
        me.Ended += error => Over[me] = error;
        int tokens = 0;
        Func<Task<string>> token = async () =>
        {
            string text = "t" + ++tokens;
            await Task.Delay((int)options.GetInteger("tokenMs"));
            return text;
        };
        await me.Open(step.GetText("user"), options.ContainsKey("tokenMs") ? token : null);
        Check();
        return new Map { ["user"] = me.User };
    }

    static void Add(List<object> heard, Map what)
    {
        Check();
        heard.Add(what);
    }

    static Map Lost(string kind, EventsLost lost) =>
        new Map { ["kind"] = kind, ["first"] = lost.First, ["last"] = lost.Last, ["cause"] = lost.Cause };

    /// <summary>Begins to collect the events of a room.</summary>
    static Room Listen(Room room)
    {
        if (Heard.ContainsKey(room))
            return room;
        var heard = Heard[room] = new List<object>();
        room.MessageReceived += message => Add(heard, new Map
        {
            ["kind"] = "RoomMessage", ["room"] = room.Name, ["seq"] = message.Seq, ["sender"] = message.Sender,
            ["fields"] = message.Fields
        });
        room.EventsMissed += lost => Add(heard, Lost("RoomGap", lost).With("room", room.Name));
        room.Left += why =>
        {
            if (why == "closed" || why == "removed")
                Add(heard, new Map { ["kind"] = "RoomLeft", ["room"] = room.Name, ["reason"] = why });
            Over[room] = null;
        };
        return room;
    }

    static async Task<object> Take(Client me, Shares from, int count)
    {
        var heard = Heard[from];
        await Frames.Until(() => heard.Count >= count || Over.ContainsKey(me));
        if (heard.Count < count)
            throw Over[me];
        var taken = heard.GetRange(0, count);
        heard.RemoveRange(0, count);
        return taken;
    }

    static async Task<List<object>> Rest(Room room)
    {
        await Frames.Until(() => Over.ContainsKey(room));
        return Heard[room];
    }

    static async Task<object> Join(Client me, Map step, Map fields)
    {
        if (step.ContainsKey("history"))
            fields["history"] = step["history"];
        var joining = step.ContainsKey("object") ? me.Watch(step.GetText("object")) : me.Join(step.GetText("room"), fields);
        var room = Listen(await joining);
        Check();
        var rest = step.ContainsKey("rest") ? await Rest(room) : new List<object>();
        return new Map { ["room"] = room.Name, ["key"] = room.Key, ["shared"] = room.Shared, ["rest"] = rest };
    }

    static object Watch(Shares place, string field)
    {
        place.On(field, change => Add(changes, new Map
        {
            ["field"] = field, ["key"] = change.Key, ["value"] = change.Value, ["old"] = change.Old,
            ["time"] = change.Time
        }));
        return null;
    }

    static object Changes()
    {
        var all = changes;
        changes = new List<object>();
        return all;
    }

    static object Smooth(Shares place, Map step)
    {
        Shares.Clock = () => step.GetNumber("at");
        if (step.ContainsKey("snap"))
        {
            var fields = step.GetList("properties").Cast<string>().ToArray();
            place.Interpolate(step.GetText("field"), fields).Snap = step.GetNumber("snap");
        }
        return place.Smooth(step.GetText("field"), step.Get("angles") as Map);
    }

    static async Task<object> Send(Room room, Map step)
    {
        string text = step.GetText("text");
        if (!step.ContainsKey("count"))
            return await room.Send(new Map { ["text"] = text });
        var numbers = Enumerable.Range(0, (int)step.GetInteger("count"));
        return await Task.WhenAll(numbers.Select(number => room.Send(new Map { ["text"] = text + number })));
    }

    static async Task<object> Repeat(Client me, Map step)
    {
        var numbers = Enumerable.Range(0, (int)step.GetInteger("count"));
        var results = await Task.WhenAll(numbers.Select(_ => me.Call(step.GetText("method"))));
        return results.Select(result => result.Get("value"));
    }

    /// <summary>Waits until a room has these values.</summary>
    static async Task<object> Values(Room room, Map wanted)
    {
        var values = new Map();
        await Frames.Until(() =>
        {
            values = new Map();
            foreach (var field in room.Shared.Where(field => ((Map)field.Value).Count > 0))
                values[field.Key] = field.Value;
            return Map.IsSame(values, wanted);
        });
        return values;
    }

    static async Task<object> Do(Map step, Client me)
    {
        string what = step.GetText("do"), method = step.GetText("method");
        var fields = step.GetMap("fields");
        if (what == "join")
            return await Join(me, step, fields);
        var room = step.ContainsKey("room") ? Listen(me.Room(step.GetText("room"))) : null;
        var place = step.ContainsKey("state") ? me.GameState(step.GetText("state")) : (Shares)room ?? me;
        int count = (int)step.GetInteger("count");
        switch (what)
        {
            case "call": return await me.Call(method, fields);
            case "sign_in": return await me.SignIn(method, fields);
            case "act": return await room.Call(method, fields);
            case "shared": return place.Shared;
            case "input": return room.Input(method, fields);
            case "now": return new Map { ["now"] = me.Now(), ["rtt"] = me.Rtt };
            case "netcode": return new Map { ["ack"] = room.Ack, ["tick_hz"] = room.TickHz, ["send_hz"] = room.SendHz };
            case "watch": return Watch(place, step.GetText("field"));
            case "changes": return Changes();
            case "smooth": return Smooth(place, step);
            case "send": return await Send(room, step);
            case "repeat": return await Repeat(me, step);
            case "update": await room.Update(step.GetText("key"), step["value"]); return null;
            case "who": return await room.Who();
            case "leave": await room.Leave(); return null;
            case "read": return await Take(me, room, count);
            case "told": return await Take(me, me, count);
            case "waiting":
                await Frames.Until(() => Places[me].Count > 0);
                return Places[me].Dequeue();
            case "turned_away":
                await Frames.Until(() => Refusals[me].Count > 0);
                var refusal = Refusals[me].Dequeue();
                return new Map { ["code"] = refusal.Code, ["reason"] = refusal.Reason, ["retries"] = refusal.Retries };
            case "rest":
                var events = await Rest(room);
                return method == "" ? (object)events : await room.Call(method);
            case "state": return await Values(room, step.GetMap("gives"));
            case "apart": await Frames.Until(() => me.State != ClientState.Ready); return null;
            case "close": me.Close(); return null;
        }
        throw new NotSupportedException("no step " + what);
    }
}
