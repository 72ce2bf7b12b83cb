using System;
using System.Collections.Generic;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>
    /// The inputs of an avatar and their prediction; see "Avatar inputs" and "Predicting the avatar" in
    /// <c>docs/reference/netcode.md</c>. Times are in seconds.
    /// </summary>
    internal sealed class AvatarInputs
    {
        public const string Walk = "avatar.walk";
        const string Steer = "avatar.steer";

        /// <summary>Where inputs go; null until the connection's first full snapshot.</summary>
        public string Zone;
        /// <summary>Whether the zone takes headings.</summary>
        public bool AnyAngle;

        readonly Client client;
        readonly InputWriter writer;
        readonly List<Input> pending = new List<Input>();
        long lastNumber, ack;
        /// <summary>The last steer or walk. Its number is 0 if it was dropped or lost.</summary>
        Input move;
        bool needsResend;
        /// <summary>The heading that the player holds, and that of the last steer.</summary>
        Pair held, steered;
        bool needsSteer;
        double steeredAt = double.NegativeInfinity;

        sealed class Input
        {
            public long Number;
            public string Method;
            public Map Args;
            /// <summary>On the server's clock.</summary>
            public double Time;
            /// <summary>On the local clock.</summary>
            public double SentAt;
        }

        public AvatarInputs(Client client)
        {
            this.client = client;
            writer = new InputWriter(client);
        }

        bool IsOpen => Zone != null && client.State == ClientState.Ready;
        bool IsHeld => held.Longer != 0;

        /// <summary>Returns the input's number, or 0 if it was dropped. The time is the server's.</summary>
        public long Send(string method, Map args, double time)
        {
            var input = new Input
            {
                Number = IsOpen ? lastNumber + 1 : 0, Method = method, Args = (Map)Map.Copy(args ?? new Map()),
                Time = Round(time * 1000) / 1000, SentAt = Shares.Clock(),
            };
            if (IsOpen)
            {
                Resend();
                client.Connection.SendInput(writer.Checked(Frame(input), method));
                pending.Add(input);
                lastNumber++;
            }
            else if (method == Walk)
            {
                writer.Frame("", 0, method, input.Args, input.Time);  // invalid arguments throw now, not in Flush
            }
            if (method == Steer || method == Walk)
                move = input;
            return input.Number;
        }

        /// <summary>Holds the direction of a vector. Returns whether a steer is due for it.</summary>
        public bool Hold(double x, double y)
        {
            double longer = Math.Max(Math.Abs(x), Math.Abs(y));
            held = longer > 0 && longer < double.PositiveInfinity
                ? new Pair(
                    (int)Math.Floor(x / longer * HeadingScale + 0.5), (int)Math.Floor(y / longer * HeadingScale + 0.5))
                : default(Pair);
            return IsTurnDue();
        }

        /// <summary>Forgets the held direction, with or without stopping the avatar.</summary>
        public void Release(bool stops)
        {
            held = steered = default(Pair);
            needsSteer = stops;
        }

        /// <summary>Call it when the avatar's route may no longer follow the held direction.</summary>
        public void SteerAgain() => needsSteer |= IsHeld;

        /// <summary>Call it when the avatar has left the place that its player last clicked on.</summary>
        public void Teleported()
        {
            if (move?.Method == Walk)
                move = null;
            SteerAgain();
        }

        /// <summary>Forgets the inputs of an earlier session, whose acknowledgements have ended with it.</summary>
        public void Forget()
        {
            pending.Clear();
            move = null;
        }

        /// <summary>Takes a frame's <c>ack</c>, which a failover can lower, and its <c>lost</c>.</summary>
        public void Acknowledge(Map frame)
        {
            ack = frame.GetInteger("ack", frame.GetFlag("all") ? 0 : ack);
            lastNumber = Math.Max(lastNumber, ack);
            while (pending.Count > 0 && pending[0].Number <= ack)
                pending.RemoveAt(0);
            if (frame.Get("lost") is List<object> lost
                && move?.Number >= (double)lost[0] && move.Number <= (double)lost[1])
                move.Number = 0;
        }

        /// <summary>Handles a full snapshot. Its zone may lack the inputs that went elsewhere.</summary>
        public void Redirect(string zone)
        {
            Zone = zone;
            needsResend = true;
            SteerAgain();
        }

        /// <summary>Forgets the inputs that must have been lost, and sends what is due.</summary>
        /// <returns>Whether the pending steers may have changed.</returns>
        public bool Flush(double serverTime)
        {
            double now = Shares.Clock();
            int count = pending.Count;
            while (pending.Count > 0 && now - pending[0].SentAt > PendingS)
                pending.RemoveAt(0);
            bool isSteer = move?.Method == Steer, isPending = pending.Contains(move);
            bool isLost = move != null && !isPending && (move.Number == 0 || move.Number > ack);
            needsSteer |= (isSteer && isLost) || IsTurnDue();
            // While a steer is unacknowledged, as in a failover, repeating it would only add movement to take back.
            if (!(isSteer && isPending) && now - steeredAt >= SteerRepeatS)
                SteerAgain();
            if (IsOpen)
                Resend();
            if (IsOpen && isLost && !needsSteer)
                Send(Walk, move.Args, move.Time);
            if (!IsOpen || !needsSteer)
                return pending.Count < count;
            var direction = Direction(held);
            Send(Steer, new Map { ["dx"] = direction.X, ["dy"] = direction.Y }, serverTime);
            steered = held;
            needsSteer = false;
            steeredAt = now;
            return true;
        }

        /// <summary>The route that the server will have made of this one after the pending inputs.</summary>
        public Route Predict(Route route, double speed, WorldMap map)
        {
            foreach (var input in pending)
            {
                if (input.Method != Steer)
                    continue;
                double start = Math.Max(input.Time, route.Start);
                var from = route.Position(start);
                int dx = Component(input.Args.GetNumber("dx")), dy = Component(input.Args.GetNumber("dy"));
                int n = map.Resolution;
                bool isHeading = new Pair(dx, dy).Longer > 1;
                double x = Departure(from.X, isHeading, n), y = Departure(from.Y, isHeading, n);
                var numbers = new List<object> { Round(start * 1000), Round(speed * 100) };
                foreach (double coordinate in Sliding.Slide(map.IsSolid, x * n, y * n, dx, dy, speed * SteerS * n))
                    numbers.Add(Hundredths(coordinate / n));
                route = new Route(numbers);
            }
            return route;
        }

        /// <summary>What the zone takes for a heading: itself, or the nearest of eight directions.</summary>
        Pair Direction(Pair heading) =>
            AnyAngle ? heading : new Pair(Axis(heading.X, heading.Y), Axis(heading.Y, heading.X));

        /// <summary>A slight turn waits, so that a stick or a camera does not send a steer on every frame.</summary>
        bool IsTurnDue()
        {
            int turn = (Direction(held) - Direction(steered)).Longer;
            return turn > 0 && (!AnyAngle || turn >= SharpTurn || turn * (Shares.Clock() - steeredAt) >= TurnLag);
        }

        /// <summary>
        /// Rounds down, except that a heading starts at the nearest hundredth unless that is in the next tile.
        /// </summary>
        static double Departure(double coordinate, bool isHeading, int resolution)
        {
            double below = Hundredths(coordinate);
            bool roundsUp = isHeading && coordinate * 100 - below >= 0.5 && (below + 1) * resolution % 100 != 0;
            return (roundsUp ? below + 1 : below) / 100;
        }

        /// <summary>Keeps what a game has passed to <c>Input</c> within the range that the server accepts.</summary>
        static int Component(double given) => (int)Math.Max(-HeadingScale, Math.Min(given, HeadingScale));

        static int Axis(double along, double across) =>
            Math.Abs(along) > DiagonalRatio * Math.Abs(across) ? Math.Sign(along) : 0;

        static double Hundredths(double coordinate) => Math.Floor(coordinate * 100 + 0.000001);

        static double Round(double number) => Math.Round(number, MidpointRounding.AwayFromZero);

        string Frame(Input input) => writer.Frame(Zone, input.Number, input.Method, input.Args, input.Time);

        void Resend()
        {
            if (!needsResend)
                return;
            needsResend = false;
            foreach (var input in pending)
                client.Connection.SendInput(Frame(input));
        }
    }
}
