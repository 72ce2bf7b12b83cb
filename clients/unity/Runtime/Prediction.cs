using System;
using System.Collections.Generic;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>
    /// Client-side prediction of one entry, with server reconciliation. Get it from <see cref="Room.Predict"/>.
    /// </summary>
    /// <remarks>See "Prediction" in <c>docs/reference/netcode.md</c>. Times are in seconds.</remarks>
    public sealed class Prediction
    {
        readonly Room room;
        readonly string field;
        readonly PredictionOptions options;
        readonly Mixer mixer;
        /// <summary>Null unless the cluster runs under <c>cs-cluster dev</c>.</summary>
        readonly DriftDetector drift;

        /// <summary>The server's entry, now and before the last reconciliation.</summary>
        readonly NetValue confirmed = new NetValue(), previous = new NetValue();
        /// <summary>The server's entry after the pending inputs.</summary>
        readonly NetValue state = new NetValue();
        /// <summary>The state after the input loop's next step, of which <see cref="fraction"/> is drawn.</summary>
        readonly NetValue ahead = new NetValue();
        readonly NetValue controls = new NetValue();
        /// <summary>The difference between these is added to what is drawn, and fades out.</summary>
        readonly NetValue errorFrom = new NetValue(), errorTo = new NetValue();
        readonly NetValue drawn = new NetValue(), result = new NetValue(), scratch = new NetValue();
        bool looksAhead;
        double stepAt = double.NegativeInfinity;
        double fraction;
        double correctedAt;
        /// <summary>The distance of one step at full speed.</summary>
        double usual;

        internal Prediction(Room room, string field, PredictionOptions given, bool isDev)
        {
            if (given?.Method == null || given.Step == null)
                throw new ArgumentException($"Predict(\"{field}\") needs the options Method and Step");
            options = given.Copy();
            if (options.Hz == 0)
                options.Hz = room.TickHz;
            if (options.Read != null && !(options.Hz > 0 && options.Hz <= 1000))
            {
                throw new ArgumentException(
                    $"Predict(\"{field}\") with Read needs Hz, the number of inputs per second (up to 1000)");
            }
            this.room = room;
            this.field = field;
            mixer = new Mixer(field);
            mixer.Configure(options.Fields, options.Angles);
            drift = isDev ? new DriftDetector(field, options.Method) : null;
            Reconcile(Shares.Clock());
            room.Inputs.Predictions.Add(this);
        }

        /// <summary>The server's entry after all pending inputs, without blending; null if there is none.</summary>
        public NetValue State => state.Exists ? state : null;

        internal string Method => options.Method;

        /// <summary>Sends the inputs that are due. Call it once per frame, after <see cref="Client.Update"/>.</summary>
        /// <returns>The entry to draw, which the next call overwrites; null if there is none.</returns>
        public NetValue Update()
        {
            double now = Shares.Clock();
            room.Inputs.Expire(now);
            if (options.Read != null && room.Inputs.Predictions.Contains(this))
                RunInputLoop(now);
            Draw(result, now);
            return result.Exists ? result : null;
        }

        /// <summary>Stops predicting and sending inputs.</summary>
        public void Stop() => room.Inputs.Predictions.Remove(this);

        /// <summary>An input has been sent.</summary>
        internal void Apply(PendingInput input)
        {
            if (input.Method != Method || !state.Exists)
                return;
            scratch.CopyFrom(state);
            Step(state, input.Args);
            usual = Mixer.UsualDistance(usual, mixer.Distance(scratch, state));
            LookAhead();
        }

        /// <summary>Replays the pending inputs on the server's entry.</summary>
        /// <param name="timing">That of the message that has just been applied, if any.</param>
        /// <param name="acked">The inputs that this message acknowledges.</param>
        internal void Reconcile(double now, Timing timing = default(Timing), List<PendingInput> acked = null)
        {
            Draw(drawn, now);
            scratch.CopyFrom(state);
            previous.CopyFrom(confirmed);
            result.Key = state.Key = options.Key ?? room.Key;
            confirmed.LoadEntry((room.Shared.Get(field) as Map)?.Get(state.Key));
            mixer.Observe(confirmed);
            Replay(state, confirmed, room.Inputs.Pending);
            LookAhead();

            bool isTimely = timing.IsTimely && previous.Exists && confirmed.Exists;
            bool snaps = options.Snap.HasValue
                ? mixer.Distance(scratch, state) > options.Snap.Value
                : isTimely && mixer.Distance(previous, confirmed) > Far * usual * Math.Max(1, acked.Count);
            if (snaps)
                drawn.SetMissing();
            BlendFromDrawn(now);
            if (drift != null && isTimely && acked.TrueForAll(input => input.IsPredicted))
            {
                Replay(scratch, previous, acked);
                drift.Compare(previous, scratch, confirmed, timing.End - timing.Start);
            }
        }

        void RunInputLoop(double now)
        {
            double hz = options.Hz;
            Draw(drawn, now);
            controls.SetEmptyMap();
            bool hasControls = options.Read(controls);
            looksAhead = hasControls && !room.Inputs.IsStalled(now);
            LookAhead();
            BlendFromDrawn(now);
            if (now - stepAt > CatchUpS + 1 / hz)  // no burst of inputs after a pause
                stepAt = now - 1 / hz;
            double elapsed = (now - stepAt) * hz, due = Math.Floor(elapsed + 1e-6);
            for (int count = 0; hasControls && count < due; count++)
                room.Input(Method, (Map)controls.ToObject());
            stepAt += due / hz;
            fraction = elapsed - due;
        }

        void Replay(NetValue replayed, NetValue start, List<PendingInput> inputs)
        {
            replayed.CopyFrom(start);
            foreach (var input in inputs)
            {
                if (start.Exists && input.IsPredicted && input.Method == Method)
                    Step(replayed, input.Args);
            }
        }

        void Step(NetValue entry, NetValue args)
        {
            options.Step(entry, args);
            mixer.Observe(entry);
        }

        void LookAhead()
        {
            ahead.CopyFrom(state);
            if (looksAhead && state.Exists)
                Step(ahead, controls);
        }

        /// <summary>Continues from <see cref="drawn"/>: its difference from the target fades out.</summary>
        void BlendFromDrawn(double now)
        {
            Target(errorFrom);
            errorTo.CopyFrom(drawn);
            correctedAt = now;
        }

        void Target(NetValue target)
        {
            target.CopyFrom(ahead);
            mixer.Mix(target, state, 1 - fraction);
        }

        void Draw(NetValue entry, double now)
        {
            Target(entry);
            mixer.Shift(entry, errorFrom, errorTo, Math.Exp((correctedAt - now) / BlendS));
        }
    }
}
