using System;
using System.Collections.Generic;
using System.Threading.Tasks;
using ConnServer;

/// <summary>Plays a scenario of world_scenarios.py.</summary>
sealed class WorldScenario
{
    public readonly FakeGateway Gateway = new FakeGateway();
    public WorldView World;

    readonly List<Map> unanswered = new List<Map>();
    readonly List<object> told = new List<object>(), loaded = new List<object>();

    public static void Run()
    {
        foreach (List<object> steps in Json.Read(Console.In.ReadToEnd()).GetList("scenarios"))
        {
            var scenario = new WorldScenario();
            Program.Print(steps.ConvertAll(step => scenario.Play((Map)step)));
        }
    }

    /// <summary>Reads slide_vectors.json, and prints the route of each case.</summary>
    public static void Slide()
    {
        var vectors = Json.Read(Console.In.ReadToEnd());
        var rows = vectors.GetList("rows").ConvertAll(row => (string)row);
        Func<int, int, bool> isSolid = (x, y) =>
            x < 0 || y < 0 || y >= rows.Count || x >= rows[y].Length || rows[y][x] != '.';
        foreach (Map given in vectors.GetList("cases"))
        {
            Program.Print(Sliding.Slide(
                isSolid, given.GetNumber("x"), given.GetNumber("y"), (int)given.GetNumber("dx"),
                (int)given.GetNumber("dy"), given.GetNumber("distance")));
        }
    }

    public object Play(Map step)
    {
        FakeGateway.Time = step.GetNumber("at", FakeGateway.Time);
        if (World != null)
            World.UpkeepAt = step.ContainsKey("upkeep") ? 0 : double.PositiveInfinity;
        Gateway.Client.Update();
        Act(step);
        Gateway.Client.Update();
        List<object> sent = new List<object>(), asked = new List<object>();
        foreach (string text in Gateway.Sent)
        {
            object message = Json.Read("{\"message\":" + text + "}")["message"];
            if (!(message is Map request))
            {
                sent.Add(message);
                continue;
            }
            unanswered.Add(request);
            if (request.GetText("msg") != "time" && request.GetText("msg") != "hello")
                asked.Add(request["msg"]);
        }
        var result = new Map { ["sent"] = sent, ["asked"] = asked, ["told"] = told, ["loaded"] = loaded };
        result["claim"] = unanswered.FindLast(request => request.ContainsKey("claim"))?["claim"];
        if (step.ContainsKey("draw"))
            result["draw"] = Draw();
        if (step.ContainsKey("scene"))
            result["scene"] = ScenePositions();
        if (step.Get("position") is List<object> position)
            result["tile"] = ReadTile((int)(double)position[0], (int)(double)position[1]);
        object copy = Map.Copy(result);
        Gateway.Sent.Clear();
        told.Clear();
        loaded.Clear();
        return copy;
    }

    void Act(Map step)
    {
        if (step.ContainsKey("connect"))
            Connect();
        else if (step.Get("receive") is Map message)
            Gateway.Deliver(message);
        else if (step.Get("reply") is string answered)
            Reply(answered, step.GetMap("fields"));
        else if (step.Get("join_world") is string name)
            Report(Listen(Gateway.Client.JoinWorld(name)), "joined", name);
        else if (step.Get("join") is string room)
            Report(Gateway.Client.Join(room), "joined", room);
        else if (step.Get("call") is string called)
            Report(World.Call(called), "called", called);
        else if (step.Get("steer") is List<object> direction)
            World.Steer((double)direction[0], (double)direction[1]);
        else if (step.Get("walk_to") is List<object> goal)
            World.WalkTo((double)goal[0], (double)goal[1]);
        else if (step.Get("walk_to_scene") is List<object> hit)
            World.WalkTo(new ScenePoint((float)(double)hit[0], (float)(double)hit[1], (float)(double)hit[2]));
        else if (step.Get("input") is string method)
            World.Input(method, step.GetMap("args"));
        else if (step.ContainsKey("stop"))
            World.Stop();
        else if (step.ContainsKey("leave"))
            World.Leave();
    }

    void Connect()
    {
        Gateway.Client.LoginAgain = true;
        Gateway.IsClosed = Gateway.Client.State == ClientState.Ready;
        unanswered.Clear();
        do
            Gateway.Client.Update();
        while (Gateway.Client.State != ClientState.Entering);
    }

    void Reply(string method, Map fields)
    {
        foreach (var request in unanswered.FindAll(request => request.GetText("msg") == method))
        {
            unanswered.Remove(request);
            Gateway.Deliver(new Map(fields)
            {
                ["msg"] = method, ["id"] = request.Get("id"), ["status"] = fields.GetNumber("status"),
            });
        }
    }

    async void Report(Task task, string type, string name)
    {
        try
        {
            await task;
            Tell(type, name);
        }
        catch (CallError error)
        {
            Tell("failed", error.Error);
        }
    }

    async Task Listen(Task<WorldView> joining)
    {
        var joined = await joining;
        if (joined == World)
            return;
        World = joined;
        World.MapChanged += map => Tell("map", map.Name);
        World.EntityEntered += entity => Tell("enter", entity.Id);
        World.EntityChanged += entity => Tell("change", entity.Id);
        World.EntityLeft += entity => Tell("leave", entity.Id);
        World.EventReceived += emitted => Tell("event", emitted.Name);
        World.StateChanged += state => Tell("state", state);
        World.TrackedChanged += tracked =>
        {
            var rows = new Map();
            foreach (var each in tracked)
                rows[each.Key] = new object[] { each.Value.MapName, each.Value.Instance, each.Value.X, each.Value.Y };
            Tell("tracked", rows);
        };
        World.Left += why => Tell("left", why);
        World.ChunkLoaded += area => loaded.Add(new[] { area.X, area.Y });
    }

    void Tell(string type, object value) => told.Add(new[] { type, value });

    Map Draw()
    {
        var drawn = new Map();
        foreach (var entity in World.Entities)
        {
            drawn[entity.Id] = new Map
            {
                ["x"] = entity.X, ["y"] = entity.Y, ["moving"] = entity.IsMoving, ["direction"] = entity.Direction,
                ["fields"] = entity.Fields,
            };
        }
        return drawn;
    }

    Map ScenePositions()
    {
        var points = new Map();
        foreach (var entity in World.Entities)
            points[entity.Id] = new double[] { entity.ScenePosition.X, entity.ScenePosition.Y, entity.ScenePosition.Z };
        return points;
    }

    object ReadTile(int x, int y)
    {
        uint? id = World.CurrentMap.Tile(0, x, y);
        return id == null ? null : new object[] { World.CurrentMap.IsSolid(x, y) ? "solid" : "free", id.Value };
    }
}
