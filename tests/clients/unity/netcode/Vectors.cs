using System;
using System.IO;
using System.Linq;
using System.Text.RegularExpressions;
using ConnServer;

/// <summary>Reads netcode_vectors.json, and prints the results of each step.</summary>
sealed class Vectors
{
    readonly FakeGateway gateway = new FakeGateway(new Map { ["dev"] = true });
    readonly StringWriter warnings = new StringWriter();
    Prediction prediction;
    Map controls;

    public static void Run()
    {
        var vectors = Json.Read(Console.In.ReadToEnd());
        foreach (Map scenario in vectors.GetList("clock"))
        {
            var clock = new ServerClock();
            foreach (Map step in scenario.GetList("steps"))
                Program.Print(ClockStep(clock, step));
        }
        foreach (Map scenario in vectors.GetList("rooms"))
        {
            var player = new Vectors();
            Console.SetError(player.warnings);
            foreach (Map step in scenario.GetList("steps"))
                Program.Print(player.RoomStep(step));
        }
    }

    static Map ClockStep(ServerClock clock, Map step)
    {
        if (!step.ContainsKey("time"))
            return new Map { ["now"] = clock.Read(step.GetNumber("at")), ["rtt"] = clock.Rtt };
        clock.Sample(step.GetNumber("sent_at"), step.GetNumber("time"), step.GetNumber("at"));
        return new Map();
    }

    Map RoomStep(Map step)
    {
        FakeGateway.Time = step.GetNumber("at");
        var room = gateway.Room;
        var options = step.GetMap("options");
        if (step.ContainsKey("smooth"))
        {
            var view = room.Interpolate(step.GetText("smooth"), Fields(options), options.GetMap("angles"));
            view.Snap = options.Get("snap") as double?;
            return new Map { ["expect"] = room.Smooth(step.GetText("smooth")), ["render_time"] = room.RenderTime };
        }
        if (step.ContainsKey("input"))
        {
            long number = room.Input(step.GetText("input"), step.GetMap("args"));
            var frame = Json.Read("{\"frame\":" + gateway.Sent.Last() + "}").GetList("frame");
            return new Map { ["number"] = number, ["render_time"] = frame[4] };
        }
        if (step.ContainsKey("update"))
        {
            controls = step.Get("controls") as Map;
            return new Map
            {
                ["expect"] = prediction.Update()?.ToObject(), ["state"] = prediction.State?.ToObject(),
                ["sent"] = gateway.Sent.Count(frame => frame[0] == '['),
                ["warnings"] = Regex.Matches(warnings.ToString(), "prediction of ships.x drifts").Count,
            };
        }
        if (step.ContainsKey("predict"))
            prediction = room.Predict(step.GetText("predict"), PredictionOptions(options));
        else
            gateway.Deliver(step.GetMap("receive"));
        return new Map();
    }

    static string[] Fields(Map options) =>
        options.ContainsKey("fields") ? options.GetList("fields").Cast<string>().ToArray() : null;

    PredictionOptions PredictionOptions(Map options) => new PredictionOptions
    {
        Method = options.GetText("method"), Hz = options.GetNumber("hz"), Snap = options.Get("snap") as double?,
        Fields = Fields(options), Angles = options.GetMap("angles"),
        Step = (entry, input) => entry["x"] += input["dx"],
        Read = options.ContainsKey("hz") ? Read : (Func<NetValue, bool>)null,
    };

    bool Read(NetValue input)
    {
        foreach (var control in controls ?? new Map())
            input.Set(control.Key, control.Value);
        return controls != null;
    }
}
