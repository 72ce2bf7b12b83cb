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
            if (isSolid((int)Math.Floor(x), (int)Math.Floor(y)))
                return new List<double> { x, y };
            int px = Hundredths(x), py = Hundredths(y), headingX = 0, headingY = 0;
            long budget = (long)Math.Floor(distance * 100000 + 0.5);
            var points = new List<double> { px / 100.0, py / 100.0 };
            while (true)
            {
                int i = px / 100, j = py / 100;
                bool isOpenX = !isSolid(i + dx, j), isOpenY = !isSolid(i, j + dy);
                if (isOpenX && isOpenY && isSolid(i + dx, j + dy))  // a corner: pass it on the nearer side
                {
                    isOpenX = Steps(px, dx, true) <= Steps(py, dy, true);
                    isOpenY = !isOpenX;
                }
                int nx = Steps(px, dx, isOpenX), ny = Steps(py, dy, isOpenY);
                bool isDiagonal = nx > 0 && ny > 0;
                int cost = isDiagonal ? 1415 : 1000;
                int steps = (int)Math.Min(isDiagonal ? Math.Min(nx, ny) : nx + ny, budget / cost);
                if (steps <= 0)
                    return points;
                budget -= steps * cost;
                int moveX = nx > 0 ? dx : 0, moveY = ny > 0 ? dy : 0;
                px += moveX * steps;
                py += moveY * steps;
                if (moveX == headingX && moveY == headingY)  // extend the last leg
                    points.RemoveRange(points.Count - 2, 2);
                headingX = moveX;
                headingY = moveY;
                points.Add(px / 100.0);
                points.Add(py / 100.0);
            }
        }

        /// <summary>Rounds a coordinate without leaving its tile.</summary>
        static int Hundredths(double coordinate) =>
            (int)Math.Min(Math.Floor(coordinate * 100 + 0.5), Math.Floor(coordinate) * 100 + 99);

        /// <summary>
        /// The steps along one axis into the next tile if that is open, otherwise to 0.25 tiles before it.
        /// </summary>
        static int Steps(int position, int direction, bool isOpen)
        {
            int inTile = position % 100;
            if (direction > 0)
                return isOpen ? 100 - inTile : Math.Max(0, 75 - inTile);
            if (direction < 0)
                return isOpen ? inTile + 1 : Math.Max(0, inTile - 25);
            return 0;
        }
    }
}
