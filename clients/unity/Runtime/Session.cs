using System;
using System.Collections.Generic;
using System.Text;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>Client state that outlives a connection: pending calls, rooms and the user's direct events.</summary>
    /// <remarks>
    /// A call runs exactly once: it is resent with the same id until it is answered. A leave ends the membership that
    /// earlier joins returned, and a later join starts a new one. Times are in milliseconds.
    /// </remarks>
    internal sealed class Session
    {
        static readonly string[] Retryable = { "unavailable", "overloaded", "rate_limited", "timeout" };
        const long RetryMs = 100;
        const long PatientMs = 10000;
        const int History = 256;
        const int ResumeBytes = 3072;

        /// <summary>The resume token; null if there is no session.</summary>
        public string Token;
        /// <summary>Why the session ended; null while it is alive.</summary>
        public Exception Over = new SessionOver("closed", "Open has not been called");
        public readonly Dictionary<string, Room> ByName = new Dictionary<string, Room>();
        /// <summary>By name. A world that has ended stays, to absorb its late frames.</summary>
        public readonly Dictionary<string, WorldView> Worlds = new Dictionary<string, WorldView>();
        public readonly Calls Calls = new Calls();
        public readonly Events Events;

        readonly Client client;

        public Session(Client client, Events events)
        {
            this.client = client;
            Events = events;
        }

        public static bool IsRetryable(string error) => Array.IndexOf(Retryable, error) >= 0;

        // --- connections ---

        /// <summary>Builds the request that resumes the session on a new connection.</summary>
        public Map Resume()
        {
            var listed = new List<object>();
            int size = 0;
            foreach (var room in ByName.Values)
            {
                room.EarlyEvents.Clear();
                if (!room.IsMember || room.Events.Last < 0)
                    continue;
                size += Encoding.UTF8.GetByteCount(room.Name) + 40;
                if (size <= ResumeBytes)  // unlisted rooms are replayed from the join
                    listed.Add(new Map { ["room"] = room.Name, ["seq"] = (double)room.Events.Last });
            }
            return new Map
            {
                ["msg"] = "session.resume", ["resume"] = Token, ["n"] = (double)Events.Last, ["rooms"] = listed
            };
        }

        /// <summary>Resends the calls in flight.</summary>
        public void Resumed()
        {
            foreach (var call in Calls.InFlight())
            {
                if (call.Sends == 0)
                    continue;
                call.Due = 0;
                if (++call.Connections < ConnectionsPerCall)
                    continue;
                Calls.All.Remove(call);
                string method = call.Message.GetText("msg");
                Fail(call, new CallError("timeout", method + ": no reply after many reconnects; it may have run", true));
            }
        }

        /// <summary>
        /// Prepares for a new session. Calls that were sent fail: they may have run, and the new session cannot
        /// deduplicate them. Joins and unsent calls carry over, queued behind the rejoins of the application's rooms.
        /// </summary>
        public void Expired(string reason)
        {
            Token = null;
            Events.Last = 0;
            var unanswered = Calls.TakeAll();
            foreach (var room in ByName.Values)
            {
                room.ForgetSession();
                if (room.Join == null)
                    continue;
                var join = room.Join.With("room", room.Name).With("history", (double)History);
                Calls.All.Add(new Call(join, Calls.Never) { IsOwn = true });
            }
            foreach (var call in unanswered)
            {
                ReleaseCandidates(call);
                if (call.IsJoin)
                    call.Target = null;  // its rejoin may fail, which ends that room
                if (call.Sends > 0 && !call.IsJoin)
                    Fail(call, new SessionOver("expired", reason));
                else if (!call.IsOwn)
                    Calls.All.Add(call);
            }
        }

        public void End(Exception error)
        {
            Over = error;
            Token = null;
            foreach (var call in Calls.TakeAll())
            {
                ReleaseCandidates(call);
                if (!call.IsOwn)
                    Fail(call, error);
            }
            foreach (var room in ByName.Values)
            {
                room.End("lost");
                room.RaiseLeft();
            }
            ByName.Clear();
        }

        // --- calls ---

        public void Begin(Call call)
        {
            if (Over != null)
            {
                Fail(call, Over);
                return;
            }
            if (call.IsLeave)
                Leave(call);
            Calls.All.Add(call);
        }

        public void Fail(Call call, Exception error)
        {
            ReleaseCandidates(call);
            if (call.IsOwn)
            {
                if (ByName.TryGetValue(call.Room, out var lost))
                {
                    lost.End("lost");
                    CompleteJoins(lost);
                }
                return;
            }
            if (call.Sends > 0 && error is SessionOver over)
                error = new SessionOver(over.Why, over.Reason, true);
            client.Deferred.Enqueue(() => call.Done.TrySetException(error));
        }

        public void Answered(Call call, Map reply, long now)
        {
            string error = reply.GetNumber("status", 1) == 0 ? null : reply.GetText("error");
            if (error != null && IsRetryable(error))
            {
                long at = now + Math.Max(RetryMs, reply.GetInteger("retry_after_ms"));
                if (call.Sends == 1 && (error == "overloaded" || error == "rate_limited"))
                    call.Sends = 0;  // the only attempt was rejected
                if (at <= call.RetryUntil)
                {
                    call.Due = at;  // with the same id
                    return;
                }
            }
            if (error == null && call.IsJoin)
            {
                Joined(call, reply, now);
                return;
            }
            Calls.All.Remove(call);
            if (error == null)
                Succeed(call, reply);
            else
                Fail(call, CallError.Of(reply, call.Sends > 0 && (IsRetryable(error) || error == "id_expired")));
        }

        void Succeed(Call call, Map reply)
        {
            var result = reply.GetText("code") == "nested" ? reply.GetMap("result") : reply.Without("msg", "id", "status");
            if (!call.IsOwn)
                client.Deferred.Enqueue(() => call.Done.TrySetResult(result));
        }

        // --- rooms ---

        public Room Room(string name)
        {
            if (!ByName.TryGetValue(name, out var room))
                room = ByName[name] = new Room(name, client);
            return room;
        }

        /// <summary>
        /// Handles a successful join reply. The join completes once the room's initial state has arrived.
        /// </summary>
        void Joined(Call call, Map reply, long now)
        {
            string name = reply.Get("room") as string ?? call.Room;
            Call leave = Calls.All.FindLast(
                one => one.IsLeave && (one.Room == call.Room || one.LeadsTo(name)));
            var target = leave?.Target ?? call.Candidates?.FindLast(room => room.Name == name) ?? call.Target;
            if (target == null || target.Name != name)
                target = Room(name);
            if (leave != null && target.EndReason == null)  // the kind was left before matchmaking chose this room
            {
                target.End("left");
                leave.Target = target;
            }
            if (call.Target != null && call.Target != target && call.Reply != null)
                call.Target.Join = null;  // removed from the room of an earlier reply
            call.Target = target;
            call.Reply = reply;
            target.Join = reply.Get("claim") is double claim ? call.Message.With("claim", claim) : call.Message;
            if (reply.GetText("key") != "" && call.Sends > 1 && !target.IsMember && target.EndReason == null)
            {
                // This may be a cached reply from an earlier connection, and a plugin may have removed the user since.
                // Join again if the state does not arrive.
                call.Id = 0;
                call.Due = now + PatientMs;
            }
            else if (target.EndReason == null)
            {
                target.Joined(call.Message, reply, call.Sends == 1);
            }
            ReleaseCandidates(call);
            CompleteJoins(target);
        }

        /// <summary>Reports the ends of rooms that have waited for this join's reply.</summary>
        void ReleaseCandidates(Call call)
        {
            var candidates = call.Candidates;
            call.Candidates = null;
            candidates?.ForEach(CompleteJoins);
        }

        /// <summary>
        /// Ends the membership of a room, addressed by its name or by the kind that was joined. Pending joins resolve
        /// to the ended room, and are not retried.
        /// </summary>
        void Leave(Call leave)
        {
            foreach (var room in ByName.Values)
            {
                if (room.Join != null && room.Join.GetText("room") == leave.Room)
                    leave.Target = room;
            }
            if (leave.Target == null)
                leave.Target = Room(leave.Room);
            leave.Target.End("left");
            foreach (var call in Calls.All)
            {
                if (call.IsJoin && call.Covers(leave.Room))
                    call.RetryUntil = 0;
            }
            CompleteJoins(leave.Target);
        }

        public void RoomEvent(Map message)
        {
            string name = message.GetText("room");
            bool isKnown = ByName.TryGetValue(name, out var room);
            if (isKnown && room.IsMember)
            {
                room.Receive(message);
                if (room.EndReason != null)
                    CompleteJoins(room);
            }
            else if (IsWorldFrame(message))
            {
                WorldFrame(KindOf(name), message);
            }
            else if (isKnown || ByName.Count < Rooms)
            {
                EventBeforeMembership(name, message);
            }
        }

        void EventBeforeMembership(string name, Map message)
        {
            if (IsLeaving(name))
                return;  // a late event of the membership that is being left
            var room = Room(name);
            var joins = Calls.All.FindAll(
                call => call.IsJoin && (call.Id > 0 || call.Target != null) && call.Covers(name));
            // A world can remove the player between the join's reply and its first frame.
            bool isEnd = message.GetText("msg") == "room.left" && joins.Exists(call => call.Reply != null);
            if (!isEnd && message.GetText("msg") != "room.shared" && joins.Exists(call => call.Room == name))
            {
                room.Hold(message);
                return;
            }
            long history = 0;
            foreach (var call in joins)
                history = Math.Max(history, call.Message.GetInteger("history"));
            room.Receive(message, history);
            foreach (var call in joins)  // any of these may have resolved to this room
            {
                if (call.Reply != null || call.MayLeadTo(room))
                    continue;
                call.Candidates = call.Candidates ?? new List<Room>();
                call.Candidates.Add(room);
            }
            if (joins.Count > 0 || room.EndReason != null)
                CompleteJoins(room);
        }

        bool IsLeaving(string name) => Calls.All.Exists(call => call.IsLeave && call.LeadsTo(name));

        /// <summary>The part of a room's name before the colon. For a zone, that is the name of its world.</summary>
        static string KindOf(string name) => name.Split(':')[0];

        /// <summary>Only the whole state of an ordinary room has a <c>key</c>.</summary>
        bool IsWorldFrame(Map message) =>
            message.GetText("msg") == "room.shared" && !message.ContainsKey("key")
            && (message.ContainsKey("world") || Worlds.ContainsKey(KindOf(message.GetText("room"))));

        /// <summary>
        /// Handles a frame from a zone. To the session, a world is a room whose state is a full snapshot.
        /// </summary>
        void WorldFrame(string name, Map frame)
        {
            bool isFull = frame.GetFlag("all");
            if (isFull && IsLeaving(name))
                return;
            if (!Worlds.TryGetValue(name, out var world) || world.HasEnded)
            {
                if (isFull)
                    RefuseJoins(name);
            }
            else if (world.Receive(frame) && isFull)
            {
                RoomEvent(new Map
                {
                    ["msg"] = "room.shared", ["room"] = name, ["all"] = true, ["key"] = world.Me.Id, ["live"] = true
                });
            }
        }

        /// <summary>Fails the joins that have taken a world for a room.</summary>
        void RefuseJoins(string name)
        {
            foreach (var call in Calls.InFlight().FindAll(call => call.IsJoin && call.Room == name))
            {
                Calls.All.Remove(call);
                Fail(call, new CallError("bad_argument", $"{name} is a world: use JoinWorld(\"{name}\"), not Join"));
                Begin(new Call(new Map { ["msg"] = "room.leave", ["room"] = name }, 0));
            }
        }

        /// <summary>
        /// Completes the joins that resolved to a room, if its state has arrived or the membership has ended.
        /// </summary>
        void CompleteJoins(Room room)
        {
            if (room.EndReason != null && ByName.TryGetValue(room.Name, out var known) && known == room)
                ByName.Remove(room.Name);
            if (!room.IsMember && room.EndReason == null)
                return;
            foreach (var call in Calls.All.FindAll(call => call.Reply != null && call.Target == room))
            {
                Calls.All.Remove(call);
                Succeed(call, call.Reply);
            }
            if (room.EndReason == null || Calls.All.Exists(call => call.MayLeadTo(room)))
                return;
            client.Deferred.Enqueue(room.Events.Deliver);  // handlers are attached once the join returns
            room.RaiseLeft();
        }
    }
}
