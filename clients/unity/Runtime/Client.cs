using System;
using System.Collections.Generic;
using System.Diagnostics;
using System.Runtime.ExceptionServices;
using System.Threading.Tasks;

namespace ConnServer
{
    public enum ClientState
    {
        /// <summary>Not opened yet, or ended.</summary>
        Closed,
        Connecting,
        /// <summary>Connected, and logging in or resuming.</summary>
        Entering,
        Ready,
        /// <summary>The connection was lost, and the next gateway is tried soon.</summary>
        Waiting,
    }

    /// <summary>A player's session with a ConnServer cluster, through any of its gateways.</summary>
    /// <remarks>
    /// Call <see cref="Update"/> on every frame: all handlers and <c>await</c> continuations run inside it. Use the
    /// client on that thread only. The session outlives connections: the client fails over to the next gateway
    /// automatically, and each call runs exactly once.
    /// </remarks>
    public sealed partial class Client : Shares
    {
        const long LongestFrameMs = 250;
        const long AbsentMs = 5000;

        /// <summary>The state of the connection has changed.</summary>
        public event Action<ClientState> StateChanged;
        /// <summary>
        /// The session has ended, with a <see cref="SessionOver"/> or the error that prevented the login.
        /// </summary>
        public event Action<Exception> Ended;
        /// <summary>An event sent to this user only. Events are buffered until a handler is added.</summary>
        public event Action<DirectEvent> EventReceived;
        /// <summary>A range of the user's direct events was lost.</summary>
        public event Action<EventsLost> EventsMissed;
        /// <summary>The session expired, so the client logged in again and is rejoining its rooms.</summary>
        public event Action LoggedInAgain;
        /// <summary>The game's gate has turned the client away, for example during maintenance.</summary>
        public event Action<TurnedAway> TurnedAway;
        /// <summary>
        /// The login has a new place in the waiting line, counted from 1, or 0 while it is unknown. The client waits
        /// for a full game only if you add a handler before opening it. <see cref="OpenS"/> is suspended meanwhile,
        /// and <see cref="Close"/> leaves the line.
        /// </summary>
        public event Action<int> Waiting;

        /// <summary>
        /// A <c>PlayerPrefs</c> key under which to store a persistent guest account. The device then logs in as the
        /// same player every time, without a name or token. Set it before opening the client.
        /// </summary>
        public string Keep { get; set; }
        /// <summary>
        /// After a login with <see cref="Keep"/>: whether the guest account is stored. If false, storage is blocked or
        /// full, and the account may be lost when the game ends.
        /// </summary>
        public bool IsKept { get; private set; }
        /// <summary>The version of your game, which plugins read as <c>ctx.build</c>.</summary>
        public long Build { get; set; }
        /// <summary>When the session expires, log in again and rejoin its rooms.</summary>
        public bool LoginAgain { get; set; }
        /// <summary>
        /// How long to retry a call while the server is unavailable, overloaded or rate limiting, in seconds.
        /// </summary>
        public double PatienceS { get; set; }
        /// <summary>The timeout of the first login, in seconds. 0 means 5 per gateway, and at least 10.</summary>
        public double OpenS { get; set; }
        /// <summary>Receives changes of fast fields in the compact binary form, with 32-bit floats.</summary>
        public bool Compact { get; set; } = true;
        public ClientState State { get; private set; }
        /// <summary>The name of the logged-in user. The cluster assigns names to guests.</summary>
        public string User { get; private set; } = "";

        readonly string[] gateways;
        readonly Session session;
        readonly Dictionary<string, Shares> gameStates = new Dictionary<string, Shares>();
        long ticks = Ticks();
        /// <summary>In milliseconds, excluding time spent paused.</summary>
        long now;
        /// <summary>The first exception from a handler in this frame.</summary>
        ExceptionDispatchInfo handlerError;

        /// <param name="gateways">
        /// Addresses such as <c>127.0.0.1:9000</c> or <c>wss://play.example.com/game/</c>, tried in this order.
        /// </param>
        public Client(params string[] gateways) : base(new Queue<Action>())
        {
            if (gateways.Length == 0)
                throw new ArgumentException("a client needs the address of a gateway");
            this.gateways = (string[])gateways.Clone();
            session = new Session(
                this, new Events(Deferred, () => EventReceived != null, lost => EventsMissed?.Invoke(lost)));
        }

        // --- for the application ---

        /// <summary>Logs in.</summary>
        /// <param name="user">Can be left out for a guest.</param>
        public Task Open(string user = null, string token = null)
        {
            renews = token == null;
            return Begin(user, token == null ? (Func<Task<string>>)null : () => Task.FromResult(token));
        }

        /// <summary>Logs in with a token provider, which is called at each login.</summary>
        /// <remarks>
        /// The client also renews its login before the token expires, so that the user keeps their roles.
        /// </remarks>
        public Task Open(string user, Func<Task<string>> token)
        {
            renews = true;
            return Begin(user, token);
        }

        /// <summary>Calls a method. It runs exactly once, even if connections drop in the meantime.</summary>
        /// <returns>The fields of the result.</returns>
        /// <exception cref="CallError">The call failed.</exception>
        /// <exception cref="SessionOver">The session has ended.</exception>
        public Task<Map> Call(string method, Map fields = null) => Begin(method, fields).Done.Task;

        /// <summary>
        /// Calls a method that returns <c>user</c>, such as <c>account.connect</c>. If that is another player, the
        /// client leaves its rooms and logs in as them, which <see cref="Keep"/> remembers.
        /// </summary>
        public async Task<Map> SignIn(string method, Map fields = null)
        {
            var result = await Call(method, fields);
            string player = result.GetText("user");
            if (player == "" || player == User)
                return result;
            if (State == ClientState.Closed)
                throw session.Over;
            var logout = new Map { ["msg"] = "logout" };
            if (passesSlots)
                logout["next"] = player;
            if (State == ClientState.Ready)
                connection.Send(logout);
            Disconnect();
            State = ClientState.Closed;  // without events, because the client does not end
            session.End(new SessionOver("closed", "the client has signed in as another player"));
            await Begin(player, token);
            return result;
        }

        /// <summary>Joins a room by name, or by kind through matchmaking.</summary>
        /// <param name="fields">
        /// Passed to the plugin, except <c>history</c>, the number of past messages to replay.
        /// </param>
        public async Task<Room> Join(string room, Map fields = null)
        {
            while (true)
            {
                var call = Begin("room.join", Map.Arguments(fields, "room.join", room).With("room", room));
                await call.Done.Task;
                var target = call.Target;
                // If an earlier join returned the room and it was left since, that leave ended the earlier membership.
                // This join needs a new one.
                if (target.EndReason == "left" && target.WasReturned)
                    continue;
                target.WasReturned = target.EndReason == null;
                return target;
            }
        }

        /// <summary>Watches an object, and returns a read-only room with its shared fields.</summary>
        /// <param name="target"><c>KIND:NAME</c>, or the object's ID.</param>
        public Task<Room> Watch(string target) => Join("cs.watch:" + target);

        /// <summary>Joins a world, and completes once the avatar and its surroundings have arrived.</summary>
        /// <param name="loadsChunks">
        /// False for a bot that needs neither the map's tiles nor exact prediction at walls.
        /// </param>
        public Task<WorldView> JoinWorld(string name, bool loadsChunks = true)
        {
            if (!session.Worlds.TryGetValue(name, out var world) || world.HasEnded)
            {
                world = session.Worlds[name] = new WorldView(name, this, loadsChunks);
                world.Joining = CompleteJoin(world);
            }
            return world.Joining;
        }

        /// <summary>Returns a room that the client is in, or that a plugin is about to add the user to.</summary>
        public Room Room(string name)
        {
            var room = session.Room(name);
            if (!room.IsMember && room.CheckAt == Calls.Never)
                room.CheckAt = now + AbsentMs;
            return room;
        }

        /// <summary>
        /// The shared fields of one of the game's states. They are empty before the login, and if there is no such state.
        /// </summary>
        public Shares GameState(string name)
        {
            if (!gameStates.TryGetValue(name, out var state))
                state = gameStates[name] = new Shares(Deferred);
            return state;
        }

        /// <summary>
        /// Logs out and ends immediately. Call it in <c>OnDisable</c>, or the connection stays open in the editor.
        /// </summary>
        public void Close()
        {
            if (State == ClientState.Ready)
                connection.Send(new Map { ["msg"] = "logout" });
            End(new SessionOver("closed", "the client was closed"));
        }

        /// <summary>Receives messages, and calls the handlers. Call it in each frame.</summary>
        public void Update()
        {
            long passed = Ticks() - ticks;
            ticks += passed;
            now += Math.Min(passed, LongestFrameMs);
            if (passed > LongestFrameMs)  // the connection may be dead
                checkAt = Math.Min(checkAt, now + CurrentSilenceMs() / Checks);
            if (State != ClientState.Closed)
                Step();
            foreach (var world in session.Worlds.Values)
                world.Step();
            session.Events.ScheduleDelivery();
            foreach (var room in session.ByName.Values)
            {
                room.Events.ScheduleDelivery();
                if (now >= room.CheckAt)
                {
                    room.CheckAt = Calls.Never - 1;
                    WarnIfAbsent(room);
                }
            }
            RunDeferred();
            var error = handlerError;
            handlerError = null;
            error?.Throw();
        }

        async Task<WorldView> CompleteJoin(WorldView world)
        {
            bool wasMember = session.ByName.ContainsKey(world.Name) && session.ByName[world.Name].IsMember;
            try
            {
                var room = await world.JoinRoom();
                if (world.Me != null)
                {
                    world.Attach(room);
                    return world;
                }
                if (room.EndReason != null)
                    throw new CallError("forbidden", room.NoMember);
                if (!wasMember)
                    await room.Leave();
                throw new CallError("not_found", world.Name + " is a room, not a world: use Join, or check the name");
            }
            catch (Exception)
            {
                session.Worlds.Remove(world.Name);
                throw;
            }
        }

        /// <summary>A monotonic clock, in milliseconds. Tests replace it.</summary>
        internal static Func<long> Ticks = () => Stopwatch.GetTimestamp() / (Stopwatch.Frequency / 1000);

        /// <summary>
        /// Runs the deferred handler calls. Handlers may call any method. An exception waits for the end of the
        /// frame, so that a handler that always throws cannot hold up the connection.
        /// </summary>
        void RunDeferred()
        {
            while (Deferred.Count > 0)
            {
                try
                {
                    Deferred.Dequeue()();
                }
                catch (Exception error)
                {
                    if (handlerError == null)
                        handlerError = ExceptionDispatchInfo.Capture(error);
                    else
                        Log.Warn("a handler failed: " + error);
                }
            }
        }

        void SetState(ClientState to)
        {
            State = to;
            isInLine = false;
            Deferred.Enqueue(() => StateChanged?.Invoke(to));
        }

        async void WarnIfAbsent(Room room)
        {
            if (State != ClientState.Ready || room.IsMember || room.EndReason != null)
                return;
            try
            {
                await Call("room.who", new Map { ["room"] = room.Name, ["limit"] = 1 });
            }
            catch (CallError error) when (error.Error == "forbidden")
            {
                Log.Warn(
                    "room " + room.Name + ": this client has not joined it, and no plugin has put its user there");
            }
            catch (ConnServerError)  // membership is unknown, so don't warn
            {
            }
        }
    }
}
