using System;
using System.Collections.Generic;

namespace ConnServer
{
    /// <summary>
    /// Slanted walls, which are staircases on a grid; see "Sliding along walls" in
    /// <c>docs/reference/netcode.md</c>. Points are in hundredths of a tile.
    /// </summary>
    internal static class Staircases
    {
        const int MaxStepTiles = 8, Lead = 300, MaxShortcut = 1600, MaxDeviation = 150, Clearance = 6;

        /// <summary>Whether a direction is within about 68° of a wall's.</summary>
        public static bool LeadsAlong(Pair wall, Pair direction)
        {
            long dot = wall.Dot(direction);
            return dot > 0 && 7 * dot * dot > wall.Dot(wall) * direction.Dot(direction);
        }

        /// <summary>
        /// If the solid tile ahead is in a step that the direction leads along, returns two points around its
        /// corner, and otherwise null.
        /// </summary>
        public static Pair[] WayAroundStep(Func<Pair, bool> isFree, Pair point, Pair ahead, Pair direction)
        {
            Pair tile = point / 100, side = new Pair(ahead.Y, ahead.X);
            if (FaceTiles(isFree, tile, ahead, side) < 0)
                side *= -1;
            int outer = FaceTiles(isFree, tile, ahead, side), inner = FaceTiles(isFree, tile, ahead, side * -1);
            int width = outer - inner - 1, depth = 1, axis = ahead.X != 0 ? 0 : 1;
            if (outer < 0 || inner > 0 || width > MaxStepTiles)
                return null;
            if (width == 1 && IsTileAgainstWall(isFree, tile + ahead, ahead, side))
                return null;
            tile += side * outer;
            while (depth < MaxStepTiles && isFree(tile + ahead * (depth + 1)))
                depth++;
            if (Math.Min(width, depth) > 1 || !LeadsAlong(ahead * depth + side * width, direction))
                return null;
            var corner = (tile * 100 + new Pair(50, 50) - side * 25).With(axis, point[axis]);
            return new[] { corner, corner.With(axis, tile[axis] * 100 + (ahead[axis] > 0 ? 100 : -1)) };
        }

        /// <summary>Replaces the zigzag along steps with shortcuts, given the indexes of their outer corners.</summary>
        public static List<Pair> Straighten(Func<Pair, bool> isFree, List<Pair> points, List<int> corners)
        {
            var approach = points.GetRange(0, corners[0]);
            approach.Reverse();
            var lead = Shorten(approach, Lead);
            int index = corners[0] - lead.Count;
            var route = points.GetRange(0, index + 1);
            route.Add(lead[lead.Count - 1]);
            while (++index < points.Count)
            {
                for (int number = corners.Count - 1; number >= 0 && corners[number] > index; number--)
                {
                    if (IsShortcut(isFree, route[route.Count - 1], points, index, corners[number]))
                        index = corners[number];
                }
                route.Add(points[index]);
            }
            return route;
        }

        /// <summary>Returns the first part of a route, of at most this length.</summary>
        public static List<Pair> Shorten(List<Pair> points, long length)
        {
            var route = new List<Pair> { points[0] };
            for (int index = 1; index < points.Count; index++)
            {
                Pair from = points[index - 1], move = points[index] - from;
                long leg = (long)Math.Ceiling(Math.Sqrt(move.Dot(move)));
                if (leg > length)
                {
                    route.Add(from + new Pair((int)(move.X * length / leg), (int)(move.Y * length / leg)));
                    break;
                }
                route.Add(points[index]);
                length -= leg;
            }
            return route;
        }

        /// <summary>The tiles of a face towards one side: positive if it ends at an outer corner.</summary>
        static int FaceTiles(Func<Pair, bool> isFree, Pair tile, Pair ahead, Pair side)
        {
            int count = 1;
            for (; count <= MaxStepTiles && isFree(tile + side * count); count++)
            {
                if (isFree(tile + side * count + ahead))
                    return count;
            }
            return -count;
        }

        /// <summary>Whether this is one tile against a straight wall, such as a chest that one walks up to.</summary>
        static bool IsTileAgainstWall(Func<Pair, bool> isFree, Pair tile, Pair ahead, Pair side)
        {
            for (int count = -3; count <= 3; count++)
            {
                if (isFree(tile + ahead * count - side))
                    return false;
            }
            return isFree(tile + ahead);
        }

        /// <summary>Whether a straight leg to the point <c>last</c> can replace those from <c>first</c> on.</summary>
        static bool IsShortcut(Func<Pair, bool> isFree, Pair start, List<Pair> points, int first, int last)
        {
            Pair move = points[last] - start, from = start / 100, to = points[last] / 100;
            if (move.Longer > MaxShortcut)
                return false;
            for (int index = first; index < last; index++)
            {
                if (Math.Abs(move.Cross(points[index] - start)) > MaxDeviation * move.Longer)
                    return false;
            }
            for (int j = Math.Min(from.Y, to.Y); j <= Math.Max(from.Y, to.Y); j++)
            {
                for (int i = Math.Min(from.X, to.X); i <= Math.Max(from.X, to.X); i++)
                {
                    long offset = Math.Abs(move.Cross(new Pair(i * 100 + 50, j * 100 + 50) - start));
                    if (offset <= (50 + Clearance) * move.Manhattan && !isFree(new Pair(i, j)))
                        return false;
                }
            }
            return true;
        }
    }
}
