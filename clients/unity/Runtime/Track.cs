using System;
using System.Collections.Generic;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>
    /// The values of one entry on the room's timeline; see "Interpolation" in <c>docs/reference/netcode.md</c>. Times
    /// are in seconds.
    /// </summary>
    internal sealed class Track
    {
        /// <summary>What the tracks of a field share to recognize teleports.</summary>
        public sealed class Pace
        {
            /// <summary>The game's distance, if it has given one.</summary>
            public double? Snap;
            /// <summary>The distance of a step of the field's fast entries, before the current message.</summary>
            public double Usual;
            /// <summary>The longest step in the current message.</summary>
            public double Longest;
        }

        sealed class Point
        {
            /// <summary>Missing if the entry does not exist from this time on.</summary>
            public readonly NetValue Value = new NetValue();
            public double Time;
            public bool IsFirst;
            public bool Jumps;
        }

        /// <summary>The result of the last <see cref="Draw(double, double)"/>.</summary>
        public readonly NetValue Drawn;

        readonly Mixer mixer;
        /// <summary>The first <see cref="count"/> are in use; the others wait to be reused.</summary>
        readonly List<Point> points = new List<Point>();
        int count;
        /// <summary>The distance from one update to the next at full speed.</summary>
        double usual;
        /// <summary>The last move, if it was far and unconfirmed.</summary>
        double farDistance, farAt;
        NetValue glideFrom = new NetValue(), scratch = new NetValue();
        double glideStart, glideEnd;

        public Track(string key, Mixer mixer, double time, NetValue value)
        {
            this.mixer = mixer;
            Drawn = new NetValue(key);
            Push(time, value).IsFirst = true;
        }

        /// <summary>The value that was received last.</summary>
        public NetValue Newest => Last.Value;

        Point Last => points[count - 1];

        /// <summary>
        /// Forgets the points that are no longer needed. Returns false once the entry has disappeared.
        /// </summary>
        public bool Prune(double renderTime)
        {
            while (count > 1 && points[1].Time <= renderTime)
                DropFirst();
            return count > 1 || points[0].Value.Exists;
        }

        public void Draw(double renderTime, double now) => Draw(Drawn, renderTime, now);

        /// <summary>The timeline has jumped: glides from what was drawn to the newest value.</summary>
        public void Restart(Timing timing)
        {
            Glide(timing.Before, timing.Now, GlideS);
            KeepOnlyLast(timing.RenderTime);
        }

        public void Add(NetValue value, Timing timing, Pace pace)
        {
            Prune(timing.RenderTime);
            var last = Last;
            double time = Math.Max(timing.End, last.Time);
            if (!last.Value.Exists)
            {
                usual = farDistance = 0;
                Push(timing.IsExact ? time : last.Time, value).IsFirst = true;
                return;
            }
            mixer.WarnIfNested(last.Value, value, pace.Snap ?? double.PositiveInfinity);
            double distance = mixer.Travel(last.Value, value), expected = usual > 0 ? usual : pace.Usual;
            bool jumps = false;
            if (pace.Snap.HasValue)
            {
                jumps = distance > pace.Snap.Value;
            }
            else if (timing.IsTimely || (timing.IsExact && !timing.IsReset))
            {
                jumps = IsTeleport(distance, expected, timing, pace) && (timing.IsExact || expected > 0);
            }
            else if (expected > 0 && distance > Far * expected)
            {
                Glide(timing.RenderTime, timing.Now, GlideS);
                Push(time, value);
                KeepOnlyLast(timing.RenderTime);
                return;
            }
            double late = timing.RenderTime - timing.Start;
            if (jumps)
                glideEnd = 0;
            else if (late > 0)
                Glide(timing.RenderTime, timing.Now, Math.Min(PauseS, LateFactor * late));
            if (last.Time < timing.Start)
                Push(timing.Start, last.Value);
            Push(time, value).Jumps = jumps;
        }

        /// <summary>
        /// An entry that was moving disappears on reaching its last position, rather than a step later.
        /// </summary>
        public void Remove(Timing timing)
        {
            var last = Last;
            bool wasMoving = last.Time >= timing.Start && !last.IsFirst;
            scratch.SetMissing();
            Push(wasMoving ? last.Time : Math.Max(timing.End, last.Time), scratch);
        }

        /// <summary>
        /// A far move is a teleport, unless it directly follows a similar one. Learns from all other moves.
        /// </summary>
        bool IsTeleport(double distance, double expected, Timing timing, Pace pace)
        {
            if (distance == 0)
                return false;
            bool follows = timing.End - farAt < TimelySteps * (timing.End - timing.Start);
            bool isSimilar = distance <= Far * farDistance && farDistance <= Far * distance;
            if (distance > Far * expected && !(follows && isSimilar))
            {
                farDistance = distance;
                farAt = timing.End;
                return true;
            }
            farDistance = 0;
            usual = Mixer.UsualDistance(usual, distance);
            pace.Longest = Math.Max(pace.Longest, distance);
            return false;
        }

        void Draw(NetValue result, double renderTime, double now)
        {
            Prune(renderTime);
            Point from = points[0], to = count > 1 ? points[1] : null;
            if (renderTime < from.Time)
            {
                result.SetMissing();
                return;
            }
            result.CopyFrom(from.Value);
            mixer.Mix(result, to?.Value, to == null || to.Jumps ? 0 : (renderTime - from.Time) / (to.Time - from.Time));
            if (now < glideEnd)
                mixer.Mix(result, glideFrom, (glideEnd - now) / (glideEnd - glideStart));
        }

        /// <summary>Begins to glide from what is drawn at these times.</summary>
        void Glide(double renderTime, double now, double duration)
        {
            var drawn = scratch;
            Draw(drawn, renderTime, now);
            scratch = glideFrom;
            glideFrom = drawn;
            glideStart = now;
            glideEnd = Math.Max(glideEnd, now + duration);
        }

        Point Push(double time, NetValue value)
        {
            if (count == points.Count)
                points.Add(new Point());
            var point = points[count++];
            point.Time = time;
            point.IsFirst = point.Jumps = false;
            point.Value.CopyFrom(value);
            Drawn.Reserve(value);  // so that the frame that reaches this point does not allocate
            return point;
        }

        void DropFirst()
        {
            var first = points[0];
            points.RemoveAt(0);
            points.Add(first);
            count--;
        }

        void KeepOnlyLast(double time)
        {
            while (count > 1)
                DropFirst();
            Last.Time = time;
            Last.IsFirst = Last.Jumps = false;
        }
    }
}
