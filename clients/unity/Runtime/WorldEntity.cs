using System;
using System.Collections.Generic;

namespace ConnServer
{
    /// <summary>An entity of a <see cref="WorldView"/>. The object stays the same until it leaves the view.</summary>
    public sealed class WorldEntity
    {
        /// <summary>The entity's ID, which methods accept as a reference.</summary>
        public readonly string Id;
        /// <summary>
        /// Its public fields, and for the player's avatar also the private ones and <c>speed</c>. They are updated in
        /// place.
        /// </summary>
        public readonly Map Fields = new Map();

        /// <summary>The newest route from the server.</summary>
        internal Route Route;
        internal Trajectory Trajectory;
        /// <summary>The delayed removal that will take it out of the view, if any.</summary>
        internal object Departure;

        readonly WorldView world;
        float groundHeight;

        internal WorldEntity(string id, WorldView world)
        {
            Id = id;
            this.world = world;
        }

        /// <summary>The name of its kind.</summary>
        public string Kind { get; internal set; }

        /// <summary>
        /// Where to draw it in this frame, in tiles. The avatar is predicted, and others are slightly delayed.
        /// </summary>
        public double X => Trajectory.Position(DrawnAt).X;
        /// <summary>Like <see cref="X"/>. It points down.</summary>
        public double Y => Trajectory.Position(DrawnAt).Y;
        public bool IsMoving => Trajectory.IsMoving(DrawnAt);
        /// <summary>The direction of its current or last movement, in radians: 0 is right, and π/2 is down.</summary>
        public double Direction => Trajectory.Direction(DrawnAt);

        /// <summary>
        /// Where to draw it in the scene of a 3D map. In Unity, it converts to a <c>Vector3</c>. Over a gap, the
        /// entity keeps its last height.
        /// </summary>
        public ScenePoint ScenePosition
        {
            get
            {
                var at = Trajectory.Position(DrawnAt);
                if (Trajectory.Elevation(DrawnAt) is double elevation)
                    return OnFloor(at, elevation);
                ScenePoint point = world.CurrentMap.ToScene(at.X, at.Y), origin = world.CurrentMap.Origin;
                if (point.Y > origin.Y || !world.CurrentMap.HasHeights)
                    groundHeight = point.Y - origin.Y;
                return new ScenePoint(point.X, origin.Y + groundHeight, point.Z);
            }
        }

        ScenePoint OnFloor(Point at, double elevation)
        {
            var map = world.CurrentMap;
            var ground = map.ToScene(at.X, at.Y, elevation);
            // While a correction fades, the entity can be drawn beyond the edge of its floor.
            bool isThere = ground.Y > map.Origin.Y && Math.Abs(ground.Y - elevation) * 100 <= map.MaxRise;
            return isThere ? ground : new ScenePoint(ground.X, (float)elevation, ground.Z);
        }

        double DrawnAt => this == world.Me ? world.Time : world.RenderTime;

        /// <summary>Takes the values from the index <c>first</c>. Returns whether any has changed.</summary>
        internal bool SetFields(List<object> names, List<object> values, int first)
        {
            bool hasChanged = false;
            for (int index = 0; index < names.Count; index++)
            {
                string name = (string)names[index];
                object value = values[first + index];
                hasChanged |= !Fields.TryGetValue(name, out object old) || !Map.IsSame(old, value);
                Fields[name] = value;
            }
            return hasChanged;
        }
    }
}
