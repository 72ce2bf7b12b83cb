using System;
using System.Collections.Generic;

namespace ConnServer
{
    /// <summary>
    /// Sliding along walls, exactly as the server computes it; see <c>docs/reference/netcode.md</c>.
    /// </summary>
    internal static class Sliding
    {
        /// <summary>Returns the points x0, y0, x1, y1, … in tiles.</summary>
        public static List<double> Slide(
            Func<int, int, bool> isSolid, double x, double y, int dx, int dy, double distance)
        {
            Func<Pair, bool> isFree = tile => !isSolid(tile.X, tile.Y);
            if (!isFree(new Pair((int)Math.Floor(x), (int)Math.Floor(y))))
                return new List<double> { x, y };
            long budget = (long)Math.Floor(distance * 100000 + 0.5);
            var corners = new List<int>();
            var points = Walk(isFree, new Pair(Hundredths(x), Hundredths(y)), new Pair(dx, dy), budget, corners);
            if (corners.Count > 0)
                points = Staircases.Shorten(Staircases.Straighten(isFree, points, corners), budget / 1000);
            var route = new List<double>();
            for (int index = 0; index < points.Count; index++)
            {
                if (index > 0 && points[index].Is(points[index - 1]))
                    continue;
                route.Add(points[index].X / 100.0);
                route.Add(points[index].Y / 100.0);
            }
            return route;
        }

        /// <summary>Rounds a coordinate without leaving its tile.</summary>
        static int Hundredths(double coordinate) =>
            (int)Math.Min(Math.Floor(coordinate * 100 + 0.5), Math.Floor(coordinate) * 100 + 99);

        /// <summary>Goes from tile to tile, and lists the indexes of the points at the corners of steps.</summary>
        static List<Pair> Walk(Func<Pair, bool> isFree, Pair point, Pair direction, long budget, List<int> corners)
        {
            Pair signs = direction.Signs, sizes = direction.Sizes, noLeg = new Pair(-1, -1);
            Pair leg = noLeg, carries = default(Pair);  // a leg has 1 for each axis along which it moves
            Pair[] aheads = { new Pair(signs.X, 0), new Pair(0, signs.Y) };
            int longer = direction.Longer;
            var points = new List<Pair>();
            while (budget >= 1000)
            {
                Pair tile = point / 100, exits = new Pair(ToNextTile(point.X, signs.X), ToNextTile(point.Y, signs.Y));
                bool isWallX = !isFree(tile + aheads[0]), isWallY = !isFree(tile + aheads[1]);
                bool isCorner = !isWallX && !isWallY && !isFree(tile + signs);  // pass it on the side that comes first
                bool leavesByX = exits.X * sizes.Y <= exits.Y * sizes.X;
                var rooms = new Pair(
                    isWallX || (isCorner && !leavesByX) ? BeforeWall(exits.X, signs.X) : exits.X,
                    isWallY || (isCorner && leavesByX) ? BeforeWall(exits.Y, signs.Y) : exits.Y);
                bool isNewLeg = !rooms.Signs.Is(leg), isHeadOn = false, isSlanted = rooms.X > 0 && rooms.Y > 0;

                Pair[] around = null;
                for (int axis = 0; axis < 2; axis++)
                {
                    if (longer <= 1 || !(axis == 0 ? isWallX : isWallY) || rooms[axis] > 0)
                        continue;
                    around = around ?? Staircases.WayAroundStep(isFree, point, aheads[axis], direction);
                    isHeadOn |= !Staircases.LeadsAlong(aheads[1 - axis], direction);
                }
                if (around != null)
                {
                    if (corners.Count == 0)
                        budget += budget / 2 + 200000;  // because straightening shortens the route
                    points.Add(point);
                    corners.Add(points.Count);
                    points.Add(around[0]);
                    budget -= 1000 * (around[1] - point).Manhattan;
                    point = around[1];
                    leg = noLeg;
                    continue;
                }
                int cost = isSlanted ? (int)Math.Ceiling(1000 * Math.Sqrt(direction.Dot(direction)) / longer) : 1000;
                if (isHeadOn || rooms.Longer == 0 || budget < cost)
                    break;

                // Rounding could move a shallow leg into a solid tile of the row or column that it has just left.
                for (int axis = 0; axis < 2 && !isNewLeg; axis++)
                {
                    isNewLeg = 3 * sizes[axis] < longer && exits[axis] > 92
                        && points[points.Count - 1][axis] / 100 != tile[axis]
                        && !isFree(tile - aheads[axis] + aheads[1 - axis]);
                }
                if (isNewLeg)
                {
                    points.Add(point);
                    leg = rooms.Signs;
                    carries = default(Pair);
                }
                var rates = isSlanted ? sizes : leg * longer;
                long count = budget / cost;
                for (int axis = 0; axis < 2; axis++)
                {
                    if (rates[axis] > 0)
                        count = Math.Min(count, (rooms[axis] * longer - carries[axis] + rates[axis] - 1) / rates[axis]);
                }
                budget -= count * cost;
                carries += rates * (int)count;
                var move = carries / longer;
                point += new Pair(signs.X * move.X, signs.Y * move.Y);
                carries -= move * longer;
            }
            points.Add(point);
            return points;
        }

        static int ToNextTile(int position, int sign) =>
            sign > 0 ? 100 - position % 100 : sign < 0 ? position % 100 + 1 : 0;

        /// <summary>The part of the way into the next tile that ends 0.25 tiles before it.</summary>
        static int BeforeWall(int exit, int sign) => Math.Max(0, exit - (sign > 0 ? 25 : 26));
    }
}
