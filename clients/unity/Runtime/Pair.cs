using System;

namespace ConnServer
{
    /// <summary>Two integers: a direction, a tile, or a point in hundredths of a tile.</summary>
    internal readonly struct Pair
    {
        public readonly int X, Y;

        public Pair(int x, int y)
        {
            X = x;
            Y = y;
        }

        public int this[int axis] => axis == 0 ? X : Y;
        public Pair Signs => new Pair(Math.Sign(X), Math.Sign(Y));
        public Pair Sizes => new Pair(Math.Abs(X), Math.Abs(Y));
        public int Longer => Math.Max(Math.Abs(X), Math.Abs(Y));
        public int Manhattan => Math.Abs(X) + Math.Abs(Y);
        public long Dot(Pair other) => (long)X * other.X + (long)Y * other.Y;
        public long Cross(Pair other) => (long)X * other.Y - (long)Y * other.X;
        public bool Is(Pair other) => X == other.X && Y == other.Y;
        public Pair With(int axis, int value) => axis == 0 ? new Pair(value, Y) : new Pair(X, value);

        public static Pair operator +(Pair a, Pair b) => new Pair(a.X + b.X, a.Y + b.Y);
        public static Pair operator -(Pair a, Pair b) => new Pair(a.X - b.X, a.Y - b.Y);
        public static Pair operator *(Pair a, int factor) => new Pair(a.X * factor, a.Y * factor);
        public static Pair operator /(Pair a, int divisor) => new Pair(a.X / divisor, a.Y / divisor);
    }
}
