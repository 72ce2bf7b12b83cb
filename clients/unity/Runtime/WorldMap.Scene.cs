using System;

namespace ConnServer
{
    /// <summary>A position in a 3D scene, in which Y is up.</summary>
    public readonly struct ScenePoint
    {
        public readonly float X;
        public readonly float Y;
        public readonly float Z;

        public ScenePoint(float x, float y, float z)
        {
            X = x;
            Y = y;
            Z = z;
        }

#if UNITY_5_3_OR_NEWER
        public static implicit operator UnityEngine.Vector3(ScenePoint point) =>
            new UnityEngine.Vector3 { x = point.X, y = point.Y, z = point.Z };

        public static implicit operator ScenePoint(UnityEngine.Vector3 point) =>
            new ScenePoint(point.x, point.y, point.z);
#endif
    }

    // See "Scene positions" and "Floors" in docs/reference/netcode.md. A level is a height above the origin in
    // hundredths, and 0 is no ground.
    public sealed partial class WorldMap
    {
        internal bool HasHeights;

        /// <summary>Tiles per unit of position: 1, except on a 3D map.</summary>
        public int Resolution { get; private set; } = 1;

        /// <summary>The scene position of a 3D map's corner, below all its ground.</summary>
        public ScenePoint Origin { get; private set; }

        /// <summary>How many floors a 3D map has above each other; 0 if none overlap.</summary>
        public int Floors { get; private set; }

        internal double MaxRise => 50 + 175.0 / Resolution;

        /// <summary>
        /// The scene position of the ground at a point, such as that of an event. Where there is no ground or it has
        /// not loaded, the height is that of <see cref="Origin"/>.
        /// </summary>
        public ScenePoint ToScene(double x, double y) => ToScene(x, y, double.NegativeInfinity);

        /// <summary>Like <see cref="ToScene(double, double)"/>, on the floor nearest to a y of the scene.</summary>
        public ScenePoint ToScene(double x, double y, double elevation)
        {
            double height = HasHeights ? HeightAt(x * Resolution, y * Resolution, (elevation - Origin.Y) * 100) : 0;
            return new ScenePoint((float)(Origin.X + x), (float)(Origin.Y + height), (float)(Origin.Z + y));
        }

        void ReadScene(Map description)
        {
            if (!(description.Get("scene") is Map scene))
                return;
            var origin = scene.GetList("origin").ConvertAll(number => (float)(double)number);
            Origin = new ScenePoint(origin[0], origin[1], origin[2]);
            Resolution = (int)scene.GetInteger("resolution");
            Floors = (int)(scene.Get("floors") as double? ?? 0);
            HasHeights = true;
        }

        /// <summary>The number of the floor in a tile that is nearest to a level, and the lower one in a tie.</summary>
        internal int NearestFloor(int x, int y, double near)
        {
            int floor = 0;
            while (floor + 1 < Floors && Tile(2 * floor + 2, x, y) > 0
                && 2 * near > Tile(2 * floor, x, y) + Tile(2 * floor + 2, x, y))
                floor++;
            return floor;
        }

        /// <summary>The level of that floor. Until the tile has loaded, it is <paramref name="near"/>.</summary>
        internal double NearestLevel(int x, int y, double near) => Tile(2 * NearestFloor(x, y, near), x, y) ?? near;

        /// <summary>The level at which the ground of a tile continues on one side.</summary>
        internal double LinkedLevel(int x, int y, double level, int right, int down)
        {
            double other = NearestLevel(x + right, y + down, level);
            return Math.Abs(other - level) <= MaxRise && NearestLevel(x, y, other) == level ? other : 0;
        }

        double Beside(int x, int y, double level, int right, int down)
        {
            if (level == 0 || !IsLoaded(x + right, y + down))
                return 0;
            return Floors > 0 ? LinkedLevel(x, y, level, right, down) : NearestLevel(x + right, y + down, 0);
        }

        double HeightAt(double x, double y, double near)
        {
            int column = (int)Math.Floor(x), row = (int)Math.Floor(y);
            double own = IsLoaded(column, row) ? NearestLevel(column, row, near) : 0;
            if (own == 0)
                return 0;
            double u = x - column - 0.5, v = y - row - 0.5;
            int right = Math.Sign(u), down = Math.Sign(v);
            double beside = Beside(column, row, own, right, 0), ahead = Beside(column, row, own, 0, down);
            double diagonal = beside > 0
                ? Beside(column + right, row, beside, 0, down) : Beside(column, row + down, ahead, right, 0);
            u = Math.Abs(u);
            v = Math.Abs(v);
            double weight = Blend(1, Math.Sign(beside), Math.Sign(ahead), Math.Sign(diagonal), u, v);
            return Blend(own, beside, ahead, diagonal, u, v) / weight / 100;
        }

        static double Blend(double own, double beside, double ahead, double diagonal, double u, double v) =>
            (own * (1 - u) + beside * u) * (1 - v) + (ahead * (1 - u) + diagonal * u) * v;
    }
}
