using System;
using System.Diagnostics;

/// <summary>As much of Unity as the sample and the README need. Nothing is drawn; the mouse is in the middle of the window.</summary>
namespace UnityEngine
{
    public class MonoBehaviour
    {
    }

    public static class Application
    {
        public static bool runInBackground;
        public static string companyName = "", productName = "", persistentDataPath = "";
    }

    public static class Debug
    {
        public static void Log(object message) => Console.WriteLine(message);
        public static void LogWarning(object message) => Console.Error.WriteLine(message);
    }

    public static class PlayerPrefs
    {
        static readonly System.Collections.Generic.Dictionary<string, string> Kept =
            new System.Collections.Generic.Dictionary<string, string>();

        public static string GetString(string key, string otherwise) =>
            Kept.TryGetValue(key, out string value) ? value : otherwise;

        public static void SetString(string key, string value) => Kept[key] = value;

        public static void Save()
        {
        }
    }

    public struct Vector2
    {
        public float x, y;

        public Vector2(float x, float y)
        {
            this.x = x;
            this.y = y;
        }

        public static Vector2 zero => new Vector2(0, 0);
        public static Vector2 operator -(Vector2 one, Vector2 other) => new Vector2(one.x - other.x, one.y - other.y);
        public static Vector2 operator /(Vector2 one, float part) => new Vector2(one.x / part, one.y / part);
        public static bool operator ==(Vector2 one, Vector2 other) => one.x == other.x && one.y == other.y;
        public static bool operator !=(Vector2 one, Vector2 other) => !(one == other);
        public override bool Equals(object other) => other is Vector2 vector && this == vector;
        public override int GetHashCode() => 0;
    }

    public struct Vector3
    {
        public float x, y, z;

        public Vector3(float x, float y, float z = 0)
        {
            this.x = x;
            this.y = y;
            this.z = z;
        }

        public static implicit operator Vector2(Vector3 from) => new Vector2(from.x, from.y);
    }

    public struct Color
    {
        public Color(float r, float g, float b)
        {
        }

        public static Color white => new Color(1, 1, 1);
    }

    public struct Rect
    {
        public Rect(float x, float y, float width, float height)
        {
            if (!(width > 0 && height > 0))
                throw new ArgumentException("an empty rectangle");
        }
    }

    public static class Mathf
    {
        public static float Min(float one, float other) => Math.Min(one, other);
    }

    public static class Screen
    {
        public static int width => 800;
        public static int height => 800;
    }

    public static class Input
    {
        public static Vector3 mousePosition => new Vector3 { x = 400, y = 400 };
    }

    public static class Time
    {
        static readonly Stopwatch Watch = Stopwatch.StartNew();

        public static float time => (float)Watch.Elapsed.TotalSeconds;
    }

    public static class Random
    {
        public static int Range(int from, int to) => new System.Random().Next(from, to);
    }

    public class Texture
    {
    }

    public sealed class Texture2D : Texture
    {
        public static Texture2D whiteTexture { get; } = new Texture2D();
    }

    public enum ScaleMode
    {
        StretchToFill,
    }

    public sealed class GUIContent
    {
        public readonly string text;

        public GUIContent(string text)
        {
            this.text = text;
        }
    }

    public sealed class GUIStyle
    {
        public Vector2 CalcSize(GUIContent content) => new Vector2(8 * content.text.Length + 1, 16);
    }

    public sealed class GUISkin
    {
        public GUIStyle label { get; } = new GUIStyle();
    }

    public static class GUI
    {
        public static GUISkin skin { get; } = new GUISkin();

        public static void DrawTexture(
            Rect position, Texture image, ScaleMode scaleMode, bool alphaBlend, float imageAspect, Color color,
            float borderWidth, float borderRadius)
        {
        }

        public static void Label(Rect position, GUIContent content)
        {
        }
    }
}
