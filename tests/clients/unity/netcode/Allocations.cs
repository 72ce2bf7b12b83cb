using System;
using System.Collections.Generic;
using ConnServer;

/// <summary>
/// Plays at 100 frames a second, and prints how many bytes the frames allocate. Reads one compact update per line,
/// in base64.
/// </summary>
static class Allocations
{
    const int FramesPerUpdate = 5;
    const int WarmUpUpdates = 20;

    public static void Run()
    {
        var gateway = new FakeGateway(new Map { ["time_ms"] = 5000000 });
        gateway.Sent.Capacity = 1000;
        gateway.DeliverState(new Map { ["ships"] = new Map(), ["shots"] = new Map(), ["scores"] = new Map() });
        var room = gateway.Room;
        room.On("scores", _ => { });
        SmoothedField ships = room.Interpolate("ships", angles: new Map { ["heading"] = 360 });
        SmoothedField shots = room.Interpolate("shots");
        var own = room.Predict("ships", new PredictionOptions
        {
            Method = "move",
            Step = (ship, input) => ship["x"] += input["dx"],
            Read = input =>
            {
                input["dx"] = 1.5;
                input.SetFlag("fire", true);
                return true;
            },
        });

        List<long> quiet = new List<long>(), inputs = new List<long>(), updates = new List<long>();
        double drawnSum = 0;
        int shotsDrawn = 0;
        for (int count = 0; Console.In.Peek() >= 0; count++)
        {
            byte[] update = Convert.FromBase64String(Console.ReadLine());
            for (int frame = 0; frame < FramesPerUpdate; frame++)
            {
                FakeGateway.Time += 0.01;
                int sent = gateway.Sent.Count;
                long before = GC.GetAllocatedBytesForCurrentThread();

                bool receives = frame == FramesPerUpdate - 1;
                if (receives)
                    gateway.Deliver(update);
                else
                    gateway.Client.Update();
                drawnSum += (own.Update()?["x"] ?? 0) + room.RenderTime + gateway.Client.Now() + gateway.Client.Rtt;
                foreach (var ship in ships.Sample())
                    drawnSum += ship["x"] + ship.Get("trail").At(0).Number + ship.GetText("name").Length;
                shotsDrawn += shots.Sample().Count;

                long bytes = GC.GetAllocatedBytesForCurrentThread() - before;
                bool sends = gateway.Sent.Count > sent;
                bool asksTime = sends && gateway.Sent[gateway.Sent.Count - 1][0] == '{';
                if (count >= WarmUpUpdates && !asksTime)
                    (receives ? updates : sends ? inputs : quiet).Add(bytes);
            }
        }
        Program.Print(new Map
        {
            ["quiet"] = quiet, ["inputs"] = inputs, ["updates"] = updates, ["ships"] = ships.Sample().Count,
            ["shots_drawn"] = shotsDrawn, ["ack"] = room.Ack,
        });
    }

    /// <summary>
    /// Plays a world scenario, then draws it for a second with the same key held, and prints what that allocates.
    /// </summary>
    public static void InWorld()
    {
        var scenario = new WorldScenario();
        foreach (Map step in Json.Read(Console.In.ReadToEnd()).GetList("steps"))
            scenario.Play(step);
        var gateway = scenario.Gateway;
        var world = scenario.World;
        world.UpkeepAt = 0;
        var quiet = new List<long>();
        double drawnSum = 0, startX = world.Me.X;
        for (int frame = 0; frame < 100; frame++)
        {
            FakeGateway.Time += 0.01;
            int sent = gateway.Sent.Count;
            long before = GC.GetAllocatedBytesForCurrentThread();

            gateway.Client.Update();
            world.Steer(1, 0);
            foreach (var entity in world.Entities)
            {
                drawnSum += entity.X + entity.Y + entity.Direction + entity.Fields.GetNumber("hp");
                if (entity.IsMoving && !world.CurrentMap.IsSolid((int)entity.X, (int)entity.Y))
                    drawnSum += world.CurrentMap.Tile(0, (int)entity.X, (int)entity.Y).Value + world.Find(entity.Id).X;
            }

            long bytes = GC.GetAllocatedBytesForCurrentThread() - before;
            if (frame > 0 && gateway.Sent.Count == sent)
                quiet.Add(bytes);
        }
        Program.Print(new Map { ["quiet"] = quiet, ["entities"] = world.Entities.Count, ["walked"] = world.Me.X - startX });
    }
}
