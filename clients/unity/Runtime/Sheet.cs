using System;
using System.Collections.Generic;

namespace ConnServer
{
    /// <summary>
    /// A flat view of the floors around an avatar, for its prediction; see "Floors" in
    /// <c>docs/reference/netcode.md</c>. A tile gets its level when it is first asked for.
    /// </summary>
    internal sealed class Sheet
    {
        static readonly int[] Rights = { 1, 0, -1, 0 }, Downs = { 0, 1, 0, -1 };

        readonly WorldMap map;
        /// <summary>0 if the tile is not free.</summary>
        readonly Dictionary<long, double> levels = new Dictionary<long, double>();
        double last;

        /// <summary>Starts at the ground of a tile that is nearest to an elevation.</summary>
        public Sheet(WorldMap map, int x, int y, double elevation)
        {
            this.map = map;
            last = (elevation - map.Origin.Y) * 100;
            IsSolid(x, y);
        }

        public bool IsSolid(int x, int y)
        {
            if (levels.TryGetValue(Key(x, y), out double level))
                return level == 0;
            double near = 0;
            for (int side = 0; side < 4 && near == 0; side++)
                near = LevelOf(x + Rights[side], y + Downs[side]);
            near = near == 0 ? last : near;
            level = map.NearestLevel(x, y, near);
            bool isFree = !map.IsSolidOn(map.NearestFloor(x, y, near), x, y);
            for (int side = 0; side < 4; side++)
            {
                double other = LevelOf(x + Rights[side], y + Downs[side]);
                isFree &= other == 0 || map.LinkedLevel(x, y, level, Rights[side], Downs[side]) == other;
            }
            levels[Key(x, y)] = isFree ? last = level : 0;
            return !isFree;
        }

        /// <summary>Returns a route over this sheet with its elevations, sampled a tile apart.</summary>
        public Route Lift(Route route, double elevation)
        {
            double n = map.Resolution, speed = (double)route.Numbers[1] / 100;
            var profile = new List<object> { elevation * 100 };
            for (int step = 1; step - 1 < (route.End - route.Start) * speed * n; step++)
            {
                var point = route.Position(route.Start + step / speed / n) * n;
                double level = LevelOf((int)Math.Floor(point.X), (int)Math.Floor(point.Y));
                if (level != 0)
                    profile.AddRange(new object[] { step * 100 / n, map.Origin.Y * 100.0 + level });
            }
            return new Route(new List<object>(route.Numbers) { profile });
        }

        static long Key(int x, int y) => (long)y * 65536 + x;

        double LevelOf(int x, int y) => levels.TryGetValue(Key(x, y), out double level) ? level : 0;
    }
}
