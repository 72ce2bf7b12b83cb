using System;
using System.Collections.Generic;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>A position, offset or velocity in tiles.</summary>
    internal struct Point
    {
        public readonly double X, Y;

        public Point(double x, double y)
        {
            X = x;
            Y = y;
        }

        public double Length => Math.Sqrt(X * X + Y * Y);

        public static Point operator +(Point one, Point other) => new Point(one.X + other.X, one.Y + other.Y);
        public static Point operator -(Point one, Point other) => new Point(one.X - other.X, one.Y - other.Y);
        public static Point operator *(Point point, double factor) => new Point(point.X * factor, point.Y * factor);
        public static Point operator /(Point point, double divisor) => new Point(point.X / divisor, point.Y / divisor);
    }

    /// <summary>
    /// A polyline that is walked at constant speed; see "Routes" in <c>docs/reference/netcode.md</c>.
    /// </summary>
    /// <remarks>The arithmetic is the server's, in the same order.</remarks>
    internal sealed class Route
    {
        /// <summary>The route as it is sent: start, speed, x0, y0, x1, y1, …, and with floors a list.</summary>
        public readonly List<object> Numbers;
        public readonly double Start, End;

        readonly Point origin;
        readonly List<Leg> legs = new List<Leg>();

        struct Leg
        {
            public double End;
            public Point Goal, Velocity;
        }

        public Route(List<object> numbers)
        {
            Numbers = numbers;
            End = Start = (double)numbers[0] / 1000;
            double speed = (double)numbers[1] / 100;
            var point = origin = PointAt(2);
            for (int index = 4; speed != 0 && index + 1 < numbers.Count; index += 2)
            {
                var offset = PointAt(index) - point;
                double duration = offset.Length / speed;
                if (duration == 0)
                    continue;
                point = PointAt(index);
                End += duration;
                legs.Add(new Leg { End = End, Goal = point, Velocity = offset / duration });
            }
        }

        public Point Position(double time)
        {
            if (time <= Start || legs.Count == 0)
                return origin;
            var leg = LegAt(time);
            return leg.Goal - leg.Velocity * Math.Max(0, leg.End - time);
        }

        /// <summary>The y in the scene, or null on a map without floors.</summary>
        public double? Elevation(double time)
        {
            if (!(Numbers[Numbers.Count - 1] is List<object> profile))
                return null;
            double walked = Math.Max(0, Math.Min(time, End) - Start) * (double)Numbers[1], before = 0;
            for (int index = 1; index < profile.Count; index += 2)
            {
                double next = (double)profile[index], from = (double)profile[index - 1];
                if (next > walked)
                    return (from + ((double)profile[index + 1] - from) * (walked - before) / (next - before)) / 100;
                before = next;
            }
            return (double)profile[profile.Count - 1] / 100;
        }

        /// <summary>The direction of the current or last leg, or <paramref name="otherwise"/> without legs.</summary>
        public double Direction(double time, double otherwise)
        {
            if (legs.Count == 0)
                return otherwise;
            var velocity = LegAt(time).Velocity;
            return Math.Atan2(velocity.Y, velocity.X);
        }

        /// <summary>
        /// Whether this route starts far from where the previous one was then. An older route is a failover's
        /// rollback, not a teleport.
        /// </summary>
        public bool IsTeleportFrom(Route previous) =>
            Start >= previous.Start && (previous.Position(Start) - origin).Length > TeleportTiles;

        Point PointAt(int index) => new Point((double)Numbers[index], (double)Numbers[index + 1]) / 100;

        Leg LegAt(double time)
        {
            int index = 0;
            while (index < legs.Count - 1 && time >= legs[index].End)
                index++;
            return legs[index];
        }
    }
}
