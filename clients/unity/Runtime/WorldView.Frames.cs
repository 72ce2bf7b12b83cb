using System;
using System.Collections.Generic;

namespace ConnServer
{
    // Applies the frames of the avatar's zone; see "Worlds" in docs/reference/protocol.md.
    public sealed partial class WorldView
    {
        readonly List<WorldEntity> changed = new List<WorldEntity>();
        /// <summary>The <c>world</c> of the last full snapshot.</summary>
        Map description;
        /// <summary>The chunks of the current map.</summary>
        Chunks mapChunks;
        Map trackedRows = new Map();
        readonly Dictionary<string, TrackedEntity> tracked = new Dictionary<string, TrackedEntity>();
        long epoch = -1;
        /// <summary>Whether the avatar has teleported since the last prediction.</summary>
        bool hasTeleported;
        readonly Queue<Delayed> delayed = new Queue<Delayed>();

        /// <summary>A removal or an event, and the local time at which the render time reaches its frame.</summary>
        sealed class Delayed
        {
            public double DueAt;
            public WorldEntity Leaving;
            public WorldEvent Event;
        }

        /// <summary>Prepares for a new connection, on which frames of any epoch are accepted.</summary>
        internal void Restart(bool isNewSession)
        {
            epoch = -1;
            inputs.Zone = null;
            chunks.Restart();
            if (isNewSession)
                inputs.Forget();
        }

        /// <summary>Applies a frame. Returns false if it is from a zone that the avatar has left.</summary>
        internal bool Receive(Map frame)
        {
            bool isFull = frame.GetFlag("all"), isNewPlace = false;
            if (isFull ? frame.GetInteger("epoch") < epoch : frame.GetText("room") != inputs.Zone)
                return false;
            inputs.Acknowledge(frame);
            if (isFull)
            {
                isNewPlace = Describe(frame.GetMap("world"));
                epoch = frame.GetInteger("epoch");
                inputs.AnyAngle = frame.GetMap("world").GetFlag("any_angle");
                inputs.Redirect(frame.GetText("room"));
            }
            SetTiles(frame);
            SetWorldWide(frame, isFull);
            AdvanceTime();
            string avatar = isFull ? frame.GetText("avatar") : Me.Id;
            double now = Shares.Clock();
            double dueAt = isNewPlace ? now : now + Math.Min(frame.GetNumber("t") - RenderTime, delay);
            RemoveGone(frame, avatar, dueAt);
            ShowDelayed(now);
            SetRows(frame.GetMap("set"), avatar, isNewPlace);
            foreach (List<object> items in frame.ReadList("events"))
            {
                if ((string)items[1] == avatar)
                    Notify(Notification.EventReceived, new WorldEvent(items));
                else
                    delayed.Enqueue(new Delayed { DueAt = dueAt, Event = new WorldEvent(items) });
                ShowDelayed(now);
            }
            Update();
            if (isFull)
                LoadChunks();
            return true;
        }

        /// <summary>Takes a full snapshot's description. Returns whether the map or instance is another.</summary>
        bool Describe(Map world)
        {
            Map map = world.GetMap("map"), former = description?.GetMap("map");
            Func<string, bool> isSame = name => former != null && Map.IsSame(map.Get(name), former.Get(name));
            description = world;
            bool isNewPlace = !isSame("name") || !isSame("instance");
            if (isNewPlace)
            {
                ShowDelayed(double.PositiveInfinity);
                inputs.Teleported();
            }
            bool keepsTiles = !isNewPlace && isSame("editable") && isSame("layers");
            if (!keepsTiles)
                mapChunks = map.GetFlag("editable") ? new Chunks(client, Name, OnChunkLoaded) : chunks;
            if (!keepsTiles || !isSame("digest"))
                Notify(Notification.MapChanged, CurrentMap = new WorldMap(map, mapChunks));
            return isNewPlace;
        }

        void SetTiles(Map frame)
        {
            if (frame.Get("window") is List<object> window)
                mapChunks.KeepWindow(window.ConvertAll(edge => (double)edge));
            foreach (List<object> patch in frame.ReadList("tiles"))
            {
                var area = new TileArea((int)(double)patch[0], (int)(double)patch[1], (int)(double)patch[2]);
                if (mapChunks.ApplyPatch(area, (List<object>)patch[3], (List<object>)patch[4]))
                    Notify(Notification.ChunkLoaded, area);
            }
        }

        /// <summary>Takes <c>state</c> and <c>tracked</c>, which are empty if a full snapshot lacks them.</summary>
        void SetWorldWide(Map frame, bool isFull)
        {
            if ((isFull || frame.ContainsKey("state")) && !Map.IsSame(frame.GetMap("state"), State))
                Notify(Notification.StateChanged, State = frame.GetMap("state"));
            if (!(isFull || frame.ContainsKey("tracked")) || Map.IsSame(frame.GetMap("tracked"), trackedRows))
                return;
            trackedRows = frame.GetMap("tracked");
            tracked.Clear();
            foreach (var row in trackedRows)
                tracked[row.Key] = new TrackedEntity((List<object>)row.Value);
            Notify(Notification.TrackedChanged, null);
        }

        void RemoveGone(Map frame, string avatar, double dueAt)
        {
            foreach (List<object> path in frame.ReadList("gone"))
                Remove((string)path[1], avatar, dueAt);
            if (!frame.GetFlag("all"))
                return;
            var rows = frame.GetMap("set").GetMap("near");
            foreach (string id in entities.Keys)
            {
                if (!rows.ContainsKey(id))
                    Remove(id, avatar, dueAt);
            }
        }

        void Remove(string id, string avatar, double dueAt)
        {
            var entity = Find(id);
            if (id == avatar || entity == null || entity.Departure != null)
                return;
            var removal = new Delayed { DueAt = dueAt, Leaving = entity };
            entity.Departure = removal;
            delayed.Enqueue(removal);
        }

        /// <summary>Shows the removals and events that are due at this local time.</summary>
        void ShowDelayed(double now)
        {
            while (delayed.Count > 0 && delayed.Peek().DueAt <= now)
            {
                var due = delayed.Dequeue();
                if (due.Leaving == null)
                    Notify(Notification.EventReceived, due.Event);
                else if (due.Leaving.Departure == due && entities.Remove(due.Leaving.Id))  // unless it has returned
                    Notify(Notification.EntityLeft, due.Leaving);
            }
        }

        void SetRows(Map values, string avatar, bool isNewPlace)
        {
            var previous = Me;
            double? speed = Me?.Fields.GetNumber("speed");
            changed.Clear();
            foreach (var row in values.GetMap("near"))
            {
                if (row.Key != avatar)
                    SetRow(row.Key, (List<object>)row.Value, false, isNewPlace);
            }
            if (values.Get("self") is List<object> self)
                SetRow(avatar, self, true, isNewPlace);
            Me = entities[avatar];
            if (values.Get("own") is List<object> own && Me.SetFields(description.ReadList("own"), own, 0)
                && Me == previous && !changed.Contains(Me))
                changed.Add(Me);
            if (Me.Fields.GetNumber("speed") != speed)
                inputs.SteerAgain();
            foreach (var entity in changed)
                Notify(Notification.EntityChanged, entity);
        }

        void SetRow(string id, List<object> row, bool isAvatar, bool isNewPlace)
        {
            bool isKnown = entities.TryGetValue(id, out var entity), isPlaced = isNewPlace || !isKnown;
            entity = entity ?? new WorldEntity(id, this);
            var kind = (Map)description.ReadList("kinds")[(int)(double)row[0]];
            entity.Kind = kind.GetText("name");
            entity.Departure = null;
            bool isNewRoute = isPlaced || !Map.IsSame(row[1], entity.Route.Numbers);
            if (isNewRoute)
                SetRoute(entity, new Route((List<object>)row[1]), isAvatar, isPlaced);
            bool hasNewFields = entity.SetFields(kind.ReadList("fields"), row, 2);
            if (!isKnown)
                Notify(Notification.EntityEntered, entities[id] = entity);
            else if (isNewRoute || hasNewFields)
                changed.Add(entity);
        }

        /// <param name="isPlaced">The entity's earlier routes, if any, were on another map.</param>
        void SetRoute(WorldEntity entity, Route route, bool isAvatar, bool isPlaced)
        {
            bool isTeleport = !isPlaced && route.IsTeleportFrom(entity.Route);
            entity.Route = route;
            if (isPlaced)
            {
                entity.Trajectory = new Trajectory(route);
            }
            else if (!isAvatar)
            {
                entity.Trajectory.Add(route, Math.Max(route.Start, RenderTime), RenderTime, isTeleport);
            }
            else if (isTeleport)
            {
                hasTeleported = true;
                inputs.Teleported();
            }
        }
    }
}
