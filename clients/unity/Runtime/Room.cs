using System;
using System.Collections.Generic;
using System.Threading.Tasks;

namespace ConnServer
{
    /// <summary>A room that this client is in, returned by <see cref="Client.Join"/>.</summary>
    /// <remarks>
    /// In a room without a state, <see cref="Shares.Shared"/> has the values of <see cref="Update"/>: key → name of
    /// the sender → value.
    /// </remarks>
    public sealed class Room : Shares
    {
        const int MaxEarlyEvents = 1024;

        /// <summary>
        /// A member has sent a message to the room. Messages arrive once and in order, including those sent while this
        /// client was disconnected. They are buffered until there is a handler.
        /// </summary>
        public event Action<RoomMessage> MessageReceived;
        /// <summary>A range of messages was lost.</summary>
        public event Action<EventsLost> EventsMissed;
        /// <summary>
        /// The membership has ended. The reason is <c>closed</c> or <c>removed</c> (by a plugin), <c>left</c> (by the
        /// application) or <c>lost</c> (with the session).
        /// </summary>
        public event Action<string> Left;

        public readonly string Name;

        /// <summary>A member, with the full state if the room has one.</summary>
        internal bool IsMember;
        /// <summary>A join has returned it to the application.</summary>
        internal bool WasReturned;
        /// <summary>Why the membership has ended; null if it has not.</summary>
        internal string EndReason;
        /// <summary>The join request, for rejoining after a new login; null if a plugin added the user.</summary>
        internal Map Join;
        internal bool IsLive;
        /// <summary>When to warn if the user is still not a member, as the name may be misspelt.</summary>
        internal long CheckAt = Calls.Never;
        internal readonly Events Events;
        internal readonly Inputs Inputs;
        /// <summary>Events received on this connection before the join reply.</summary>
        internal readonly List<Map> EarlyEvents = new List<Map>();

        readonly Client client;
        /// <summary>The fields of <see cref="Shares.Shared"/> that hold volatile values.</summary>
        readonly HashSet<string> volatileKeys = new HashSet<string>();
        /// <summary>The seq when the membership began; earlier events are not a gap.</summary>
        long startSeq = Calls.Never;
        bool hasState;
        bool hasToldEnd;

        internal Room(string name, Client client) : base(client.Deferred)
        {
            Name = name;
            this.client = client;
            Events = new Events(Deferred, () => MessageReceived != null, lost => EventsMissed?.Invoke(lost), -1);
            Inputs = new Inputs(this, client);
        }

        /// <summary>
        /// The key of this user's entries in the maps of <see cref="Shares.Shared"/>; empty in a room without a
        /// state.
        /// </summary>
        public string Key { get; private set; } = "";

        /// <summary>The sequence number of the newest message.</summary>
        public long Seq => Math.Max(0, Events.Last);

        /// <summary>The number of the last input that the state includes, or that the server has dropped.</summary>
        public long Ack => Inputs.Ack;

        /// <summary>The room's time at which interpolated fields are drawn now; 0 before the first update.</summary>
        public double RenderTime => Time > 0 ? Timeline.Read(Clock()) : 0;

        /// <summary>The rate of the room's fastest tick; 0 if it has none, or the server does not say.</summary>
        public double TickHz { get; private set; }

        /// <summary>How often the room sends changes of fast fields; 0 if the server does not say.</summary>
        public double SendHz { get; private set; }

        /// <summary>
        /// Sends player input to a fast method of the room. It has no reply, and is dropped while the client is
        /// disconnected.
        /// </summary>
        /// <returns>The number of this input, to compare with <see cref="Ack"/>; 0 if it was dropped.</returns>
        /// <exception cref="ArgumentException">The arguments are not valid JSON values, or too large.</exception>
        public long Input(string method, Map args = null) => Inputs.Send(method, args);

        /// <summary>Predicts this player's entry in a fast field, so that it responds to input at once.</summary>
        /// <exception cref="ArgumentException">A required option is missing.</exception>
        public Prediction Predict(string field, PredictionOptions options) =>
            new Prediction(this, field, options, client.IsDev);

        /// <summary>Calls a room method. It runs exactly once, even if connections drop in the meantime.</summary>
        public async Task<Map> Call(string method, Map fields = null)
        {
            try
            {
                return await client.Call(method, Map.Arguments(fields, method, Name).With("room", Name));
            }
            catch (CallError error) when (error.Error == "forbidden" && EndReason != null)
            {
                throw new CallError(error.Error, NoMember);
            }
        }

        /// <summary>Broadcasts a message in a room without shared state.</summary>
        /// <returns>The message's sequence number.</returns>
        public async Task<long> Send(Map fields) => (await Call("room.send", fields)).GetInteger("seq");

        /// <summary>
        /// Sets a volatile value, such as a position, in a room without shared state. Members receive only the latest
        /// value; null removes it.
        /// </summary>
        public Task Update(string key, object value) =>
            Call("room.update", new Map { ["key"] = key, ["value"] = value });

        /// <summary>The names of all members.</summary>
        public async Task<List<string>> Who()
        {
            var members = new List<string>();
            while (true)
            {
                var after = members.Count == 0 ? null : new Map { ["after"] = members[members.Count - 1] };
                var page = await Call("room.who", after);
                foreach (object member in page.GetList("members"))
                    members.Add((string)member);
                if (!page.GetFlag("more") || page.GetList("members").Count == 0)
                    return members;
            }
        }

        public async Task Leave()
        {
            if (EndReason != null)  // don't end a newer membership of the same room
                throw new CallError("not_found", NoMember);
            await Call("room.leave");
        }

        internal string NoMember => "no longer a member of " + Name + ": " + EndReason;

        /// <summary>
        /// Applies a join reply. <paramref name="isFresh"/>: the join was sent only once, so buffered events predate
        /// it.
        /// </summary>
        internal void Joined(Map join, Map reply, bool isFresh)
        {
            Begin(reply.GetInteger("seq"), join.GetInteger("history"));
            if (reply.GetText("key") != "")  // shared state: the membership starts with the full state
            {
                Key = reply.GetText("key");
                return;
            }
            IsMember = true;
            var held = EarlyEvents.ToArray();
            EarlyEvents.Clear();
            foreach (var message in held)
            {
                if (!isFresh)
                    Receive(message);
            }
        }

        internal void Hold(Map message)
        {
            EarlyEvents.Add(message);
            if (EarlyEvents.Count > MaxEarlyEvents)
                EarlyEvents.RemoveAt(0);
        }

        /// <param name="history">The largest that a pending join of this room has requested.</param>
        internal void Receive(Map message, long history = 0)
        {
            long seq = message.GetInteger("seq");
            switch (message.GetText("msg"))
            {
                case "room.shared":
                    if (message.GetFlag("all"))
                        BeginState(message, seq, history);
                    else if (!IsMember)
                        return;
                    Inputs.StateReceived(message, Change(message));
                    break;
                case "room.message":
                    if (seq > Math.Max(0, Events.Last))
                        ReceiveMessage(message, seq);
                    break;
                case "room.gap":
                    if (message.GetFlag("hidden") && message.GetInteger("to") > Events.Last)
                    {
                        Events.Skip(startSeq + 1, message.GetInteger("from") - 1, "skipped");
                        startSeq = Math.Min(message.GetInteger("from"), startSeq);
                        Events.Last = message.GetInteger("to");  // silently, because the events are for other members
                    }
                    else if (Events.Last >= 0)
                        Events.Skip(message.GetInteger("from"), message.GetInteger("to"), "gone");
                    break;
                case "room.anew":
                    Events.Last = Math.Min(Events.Last, seq);
                    break;
                case "room.state":
                    SetValues(message.GetList("changes"), message.GetNumber("t"), message.GetFlag("all"));
                    break;
                case "room.left":
                    End(message.GetText("reason"));
                    return;
            }
            IsMember = true;
        }

        /// <summary>Handles the arrival of the room's full state.</summary>
        void BeginState(Map message, long seq, long history)
        {
            if (seq < Events.Last)
                Events.Last = -1;  // the room was recreated
            Begin(seq, history);
            EarlyEvents.Clear();
            Key = message.Get("key") as string ?? Key;
            TickHz = message.GetNumber("tick_hz");
            IsLive = message.GetFlag("live") || TickHz >= ProtocolConstants.LiveTickHz;
            SendHz = message.GetNumber("send_hz");
            if (SendHz > 0)
                Timeline.SetRates(SendHz, TickHz);
            hasState = true;
        }

        void ReceiveMessage(Map message, long seq)
        {
            Events.Last = Math.Max(Events.Last, Math.Min(seq - 1, startSeq));
            startSeq = Math.Min(seq, startSeq);
            var received = new RoomMessage(
                message.GetText("from"), message.Without("msg", "room", "seq", "from"), seq);
            Events.Add(seq, () => MessageReceived?.Invoke(received));
        }

        internal void End(string why)
        {
            IsMember = false;
            if (EndReason == null)
                EndReason = why == "" ? "removed" : why;
        }

        /// <summary>
        /// Resets the room after the session has expired. It is rejoined if the application had joined it.
        /// </summary>
        internal void ForgetSession()
        {
            IsMember = false;
            EarlyEvents.Clear();
            if (!hasState)
                SetValues(new List<object>(), 0, true);
            if (Join != null)
                return;
            startSeq = Calls.Never;  // a plugin may add the user again later
            if (!hasState)  // otherwise the full state reveals a recreated room
                Events.Last = -1;
        }

        internal void RaiseLeft()
        {
            if (hasToldEnd)
                return;
            hasToldEnd = true;
            Deferred.Enqueue(() => Left?.Invoke(EndReason));
        }

        /// <summary>
        /// Positions the stream at the start of a membership, allowing for up to <paramref name="history"/> replayed
        /// events.
        /// </summary>
        void Begin(long seq, long history)
        {
            if (Events.Last < 0 || (seq < Events.Last && !IsMember))  // a lower seq means a recreated room
            {
                Events.Last = Math.Max(0, seq - history);
                startSeq = seq;
            }
        }

        /// <summary>
        /// Applies changes to volatile values. With <paramref name="isFull"/>, values that are not listed are removed.
        /// </summary>
        void SetValues(List<object> changes, double sent, bool isFull)
        {
            var updated = new Map();
            var gone = new List<object>();
            if (isFull)
            {
                foreach (string key in volatileKeys)
                {
                    foreach (string sender in Shared.GetMap(key).Keys)
                        gone.Add(new List<object> { key, sender });
                }
            }
            foreach (object item in changes)
            {
                var change = (Map)item;
                string key = change.GetText("key"), sender = change.GetText("from");
                gone.Add(new List<object> { key, sender });
                if (change.Get("value") == null)
                    continue;
                if (!(updated.Get(key) is Map values))
                    updated[key] = values = new Map();
                values[sender] = change["value"];
                volatileKeys.Add(key);
            }
            Change(new Map { ["gone"] = gone, ["set"] = updated, ["t"] = sent }, isVolatile: true);
        }
    }
}
