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

    // See "Scene positions" in docs/reference/netcode.md.
    public sealed partial class WorldMap
    {
        internal bool HasHeights;

        /// <summary>Tiles per unit of position: 1, except on a 3D map.</summary>
        public int Resolution { get; private set; } = 1;

        /// <summary>The scene position of a 3D map's corner, below all its ground.</summary>
        public ScenePoint Origin { get; private set; }

        /// <summary>
        /// The scene position of the ground at a point, such as that of an event. Where there is no ground or it has
        /// not loaded, the height is that of <see cref="Origin"/>.
        /// </summary>
        public ScenePoint ToScene(double x, double y)
        {
            double height = HasHeights ? HeightAt(x * Resolution, y * Resolution) : 0;
            return new ScenePoint((float)(Origin.X + x), (float)(Origin.Y + height), (float)(Origin.Z + y));
        }

        void ReadScene(Map description)
        {
            if (!(description.Get("scene") is Map scene))
                return;
            var origin = scene.GetList("origin").ConvertAll(number => (float)(double)number);
            Origin = new ScenePoint(origin[0], origin[1], origin[2]);
            Resolution = (int)scene.GetInteger("resolution");
            HasHeights = true;
        }

        double HeightAt(double x, double y)
        {
            int column = (int)Math.Floor(x), row = (int)Math.Floor(y);
            double own = Tile(0, column, row) ?? 0, u = x - column - 0.5, v = y - row - 0.5;
            if (own == 0)
                return 0;
            int nextColumn = column + Math.Sign(u), nextRow = row + Math.Sign(v);
            double beside = Tile(0, nextColumn, row) ?? 0, ahead = Tile(0, column, nextRow) ?? 0;
            double diagonal = beside + ahead > 0 ? Tile(0, nextColumn, nextRow) ?? 0 : 0;
            u = Math.Abs(u);
            v = Math.Abs(v);
            double weight = Blend(1, Math.Sign(beside), Math.Sign(ahead), Math.Sign(diagonal), u, v);
            return Blend(own, beside, ahead, diagonal, u, v) / weight / 100;
        }

        static double Blend(double own, double beside, double ahead, double diagonal, double u, double v) =>
            (own * (1 - u) + beside * u) * (1 - v) + (ahead * (1 - u) + diagonal * u) * v;
    }
}
