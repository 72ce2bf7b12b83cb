using System.Collections.Generic;
using ConnServer;
using UnityEngine;

/// <summary>What the manual's C# examples take from earlier examples, or from the reader's game.</summary>
public class Context
{
    protected const double Speed = 1;

    protected Client client;
    protected Room room;
    protected WorldView world;
    protected WorldEntity entity;
    protected Vector2 stick;
    protected RaycastHit hit;
    protected GameObject figure, camera;
    protected Dictionary<string, GameObject> sprites, prefabs;

    protected void Draw(string key, double x) { }
    protected void Destroy(GameObject target) { }
    protected GameObject Instantiate(GameObject prefab) => prefab;
}

// The parts of Unity that only these examples need.
namespace UnityEngine
{
    public class GameObject
    {
        public Transform transform;
    }

    public class Transform
    {
        public Vector3 position, eulerAngles;
    }

    public struct RaycastHit
    {
        public Vector3 point;
    }

    public struct Quaternion
    {
        public static Quaternion Euler(float x, float y, float z) => new Quaternion();
        public static Vector3 operator *(Quaternion rotation, Vector3 point) => point;
    }
}

namespace UnityEngine.AI
{
    public struct NavMeshTriangulation
    {
        public Vector3[] vertices;
        public int[] indices;
    }

    public static class NavMesh
    {
        public static NavMeshTriangulation CalculateTriangulation() => new NavMeshTriangulation();
    }
}
