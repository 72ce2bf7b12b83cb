using System;
using System.Collections.Generic;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>
    /// The routes of one entity as they are drawn, each from its own time and with an error that fades; see "Drawing
    /// an entity" in <c>docs/reference/netcode.md</c>.
    /// </summary>
    internal sealed class Trajectory
    {
        readonly List<Segment> segments = new List<Segment>();

        struct Segment
        {
            public Route Route;
            public double From;
            public Point Error;
            /// <summary>For a route without legs.</summary>
            public double Direction;
        }

        public Trajectory(Route first)
        {
            segments.Add(new Segment { Route = first, From = double.NegativeInfinity });
        }

        /// <summary>The newest route.</summary>
        public Route Route => segments[segments.Count - 1].Route;

        public Point Position(double time)
        {
            var segment = segments[IndexAt(time)];
            double weight = Math.Exp(Math.Min(0, segment.From - time) / BlendS);
            return segment.Route.Position(time) + segment.Error * weight;
        }

        public double? Elevation(double time) => segments[IndexAt(time)].Route.Elevation(time);

        public double Direction(double time)
        {
            var segment = segments[IndexAt(time)];
            return segment.Route.Direction(time, segment.Direction);
        }

        public bool IsMoving(double time)
        {
            var route = segments[IndexAt(time)].Route;
            return time >= route.Start && time < route.End;
        }

        /// <summary>Continues with a route at <c>from</c>. <c>time</c> is being drawn.</summary>
        public void Add(Route route, double from, double time, bool isTeleport)
        {
            var segment = new Segment { Route = route, From = from, Direction = Direction(from) };
            var error = Position(from) - route.Position(from);
            if (!isTeleport && error.Length <= MaxBlendTiles)
                segment.Error = error;
            segments.RemoveRange(0, IndexAt(time));
            while (segments.Count > 0 && segments[segments.Count - 1].From >= from)
                segments.RemoveAt(segments.Count - 1);
            segments.Add(segment);
        }

        int IndexAt(double time)
        {
            int index = segments.Count - 1;
            while (index > 0 && segments[index].From > time)
                index--;
            return index;
        }
    }
}
