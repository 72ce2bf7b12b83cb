using System;
using System.Collections.Generic;
using System.Threading.Tasks;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>The client's view of a world, returned by <see cref="Client.JoinWorld"/>.</summary>
    /// <remarks>
    /// It survives border crossings, reconnects and failovers. Positions are in tiles, and y points down. Add handlers
    /// before your next <c>await</c>: <see cref="MapChanged"/> and <see cref="EntityEntered"/> then also report the
    /// map and the entities that are there already.
    /// </remarks>
    public sealed partial class WorldView
    {
        /// <summary>
        /// The avatar is on another map or instance, or a reload has edited the map. Chunks that were loaded earlier
        /// are not reported again; see <see cref="WorldMap.IsLoaded"/>.
        /// </summary>
        public event Action<WorldMap> MapChanged;
        /// <summary>These tiles of the current map have loaded or changed: a chunk, or a single tile.</summary>
        public event Action<TileArea> ChunkLoaded;
        /// <summary><see cref="State"/> has changed. After the join, it is raised unless that is empty.</summary>
        public event Action<Map> StateChanged;
        /// <summary><see cref="Tracked"/> has changed. After the join, it is raised unless that is empty.</summary>
        public event Action<IReadOnlyDictionary<string, TrackedEntity>> TrackedChanged;
        /// <summary>An entity has come into view.</summary>
        public event Action<WorldEntity> EntityEntered;
        /// <summary>An entity has a new route or new field values.</summary>
        public event Action<WorldEntity> EntityChanged;
        /// <summary>An entity has left the view, or was removed. It is delayed like its movement.</summary>
        public event Action<WorldEntity> EntityLeft;
        /// <summary>An entity has emitted an event. It is delayed like that entity's movement.</summary>
        public event Action<WorldEvent> EventReceived;
        /// <summary>
        /// The player is no longer in the world. The reason is <c>replaced</c> if another device has taken the avatar
        /// over, and otherwise one of <see cref="Room.Left"/>.
        /// </summary>
        public event Action<string> Left;

        public readonly string Name;

        internal Task<WorldView> Joining;
        /// <summary>The local time of the next periodic update.</summary>
        internal double UpkeepAt;

        readonly Client client;
        readonly AvatarInputs inputs;
        readonly Chunks chunks;
        readonly bool loadsChunks;
        readonly Dictionary<string, WorldEntity> entities = new Dictionary<string, WorldEntity>();
        /// <summary>Stands for the membership; null until the join has returned.</summary>
        Room room;
        double delay = double.NaN;
        double easedAt;

        internal WorldView(string name, Client client, bool loadsChunks)
        {
            Name = name;
            this.client = client;
            this.loadsChunks = loadsChunks;
            inputs = new AvatarInputs(client);
            chunks = new Chunks(client, name, OnChunkLoaded);
        }

        /// <summary>The player's avatar, which is also in <see cref="Entities"/>.</summary>
        public WorldEntity Me { get; private set; }

        /// <summary>The entities in view. <c>foreach</c> over them does not allocate.</summary>
        public Dictionary<string, WorldEntity>.ValueCollection Entities => entities.Values;

        /// <summary>The map that the avatar is on.</summary>
        public WorldMap CurrentMap { get; private set; }

        /// <summary>The fields of the world-wide state, such as the time of day.</summary>
        public Map State { get; private set; } = new Map();

        /// <summary>The entities that the avatar tracks at any distance, by ID.</summary>
        public IReadOnlyDictionary<string, TrackedEntity> Tracked => tracked;

        /// <summary>The server time at which other entities are drawn: about two ticks and a round trip ago.</summary>
        public double RenderTime => Time - delay;

        /// <summary>
        /// The server time at which the avatar is drawn. It advances once per frame, so that the camera and the
        /// sprites agree about where an entity is.
        /// </summary>
        internal double Time { get; private set; }

        internal bool HasEnded => room?.EndReason != null;

        /// <summary>The entity with this ID; null if it is not in view.</summary>
        public WorldEntity Find(string id) => entities.TryGetValue(id, out var entity) ? entity : null;

        /// <summary>Walks in the direction of a vector until the next call, at full speed; (0, 0) stops.</summary>
        /// <remarks>
        /// The movement is predicted. Only changes are sent, and slight ones less often, so you can call it on
        /// every frame.
        /// </remarks>
        public void Steer(double dx, double dy)
        {
            if (inputs.Hold(dx, dy))
                Update();
        }

        /// <summary>Walks to a point along a path that the server finds.</summary>
        /// <returns>The input's number.</returns>
        public long WalkTo(double x, double y) => Walk(new Map { ["x"] = x, ["y"] = y });

        /// <summary>Walks to a position in the scene of a 3D map, such as the hit of a click's ray.</summary>
        /// <returns>The input's number.</returns>
        public long WalkTo(ScenePoint point)
        {
            double x = point.X - CurrentMap.Origin.X, y = point.Z - CurrentMap.Origin.Z;
            return CurrentMap.Floors == 0
                ? WalkTo(x, y) : Walk(new Map { ["x"] = x, ["y"] = y, ["elevation"] = (double)point.Y });
        }

        long Walk(Map goal)
        {
            inputs.Release(stops: false);
            return Input(AvatarInputs.Walk, goal);
        }

        /// <summary>Stops the avatar, whether it is steered or walking to a point.</summary>
        public void Stop()
        {
            inputs.Release(stops: true);
            Update();
        }

        /// <summary>Sends an input to a fast method of the avatar. It has no reply.</summary>
        /// <returns>The number of this input; 0 if it was dropped, as while the client is disconnected.</returns>
        /// <exception cref="ArgumentException">The arguments are not valid JSON values, or too large.</exception>
        public long Input(string method, Map args = null) => HasEnded ? 0 : inputs.Send(method, args, RenderTime);

        /// <summary>Calls a method of the avatar. It runs exactly once, even if connections drop meanwhile.</summary>
        public Task<Map> Call(string method, Map fields = null) => room.Call(method, fields);

        public Task Leave() => room.Leave();

        // --- for the client ---

        /// <summary>Joins the room that stands for the membership.</summary>
        internal Task<Room> JoinRoom() => client.Join(Name, new Map { ["chunks"] = loadsChunks, ["floors"] = true });

        /// <summary>Takes over the room that stands for the membership.</summary>
        internal void Attach(Room joined)
        {
            room = joined;
            room.Left += why =>
            {
                ShowDelayed(double.PositiveInfinity);
                client.Deferred.Enqueue(() => Left?.Invoke(why));
            };
            if (HasEnded)
            {
                delayed.Clear();
                return;
            }
            Notify(Notification.MapChanged, CurrentMap);
            if (State.Count > 0)
                Notify(Notification.StateChanged, State);
            if (Tracked.Count > 0)
                Notify(Notification.TrackedChanged, null);
            foreach (var entity in Entities)
                Notify(Notification.EntityEntered, entity);
        }

        /// <summary>Called on every frame.</summary>
        internal void Step()
        {
            if (Me == null || HasEnded)
                return;
            AdvanceTime();
            ShowDelayed(Shares.Clock());
            if (Shares.Clock() < UpkeepAt)
                return;
            UpkeepAt = Shares.Clock() + UpkeepS;
            if (inputs.Flush(Time))  // predicting allocates, and the result would otherwise be the same
                Predict();
            LoadChunks();
        }

        void AdvanceTime()
        {
            double now = Shares.Clock(), oneWay = client.Rtt / 2;
            double goal = oneWay + Math.Min(oneWay, MaxSteerDelayS) + DelayTicks / description.GetNumber("hz");
            delay = double.IsNaN(delay) ? goal : Timeline.Ease(delay, goal, now - easedAt);
            easedAt = now;
            Time = client.WorldTime();
        }

        /// <summary>Sends the inputs that are due, and predicts the avatar.</summary>
        void Update()
        {
            if (HasEnded)
                return;
            AdvanceTime();
            inputs.Flush(Time);
            Predict();
        }

        void Predict()
        {
            var route = inputs.Predict(Me.Route, Me.Fields.GetNumber("speed"), CurrentMap);
            if (hasTeleported || !Map.IsSame(route.Numbers, Me.Trajectory.Route.Numbers))
                Me.Trajectory.Add(route, Time, Time, hasTeleported);
            hasTeleported = false;
        }

        void LoadChunks()
        {
            if (loadsChunks && !CurrentMap.IsEditable && !HasEnded && client.State == ClientState.Ready)
                chunks.LoadAround(CurrentMap, Me.Trajectory.Route.Position(Time), description.GetNumber("sight"));
        }

        void OnChunkLoaded(WorldMap map, TileArea area)
        {
            if (map.Digest == CurrentMap.Digest && !HasEnded)
                Notify(Notification.ChunkLoaded, area);
            Update();
            LoadChunks();
        }

        enum Notification
        {
            MapChanged, ChunkLoaded, StateChanged, TrackedChanged,
            EntityEntered, EntityChanged, EntityLeft, EventReceived
        }

        /// <summary>
        /// Raises an event once the whole frame has been applied. Before the join returns, there are no handlers.
        /// </summary>
        void Notify(Notification notification, object argument)
        {
            if (room != null)
                client.Deferred.Enqueue(() => Raise(notification, argument));
        }

        void Raise(Notification notification, object argument)
        {
            switch (notification)
            {
                case Notification.MapChanged: MapChanged?.Invoke((WorldMap)argument); break;
                case Notification.ChunkLoaded: ChunkLoaded?.Invoke((TileArea)argument); break;
                case Notification.StateChanged: StateChanged?.Invoke((Map)argument); break;
                case Notification.TrackedChanged: TrackedChanged?.Invoke(Tracked); break;
                case Notification.EntityEntered: EntityEntered?.Invoke((WorldEntity)argument); break;
                case Notification.EntityChanged: EntityChanged?.Invoke((WorldEntity)argument); break;
                case Notification.EntityLeft: EntityLeft?.Invoke((WorldEntity)argument); break;
                case Notification.EventReceived: EventReceived?.Invoke((WorldEvent)argument); break;
            }
        }
    }
}
