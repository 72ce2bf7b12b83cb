using System;
using System.Collections.Generic;
using System.Threading.Tasks;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>An application's call, or an automatic rejoin after a new login.</summary>
    internal sealed class Call
    {
        public readonly Map Message;
        public readonly string Room;
        public readonly TaskCompletionSource<Map> Done = new TaskCompletionSource<Map>();
        public bool IsOwn;
        /// <summary>Stable across connections, for deduplication; 0 until first sent.</summary>
        public long Id;
        public int Sends;
        /// <summary>How many connections have ended while it was in flight.</summary>
        public int Connections;
        /// <summary>When to start or resend it.</summary>
        public long Due;
        /// <summary>The deadline for retries.</summary>
        public long RetryUntil;
        /// <summary>The room that a join resolved to, or that a leave applies to.</summary>
        public Room Target;
        /// <summary>The rooms whose events have preceded a join's reply. They may have ended since.</summary>
        public List<Room> Candidates;
        /// <summary>A join's reply, held until the room's state arrives.</summary>
        public Map Reply;

        readonly string text;

        /// <param name="message">The caller must not modify it afterwards.</param>
        public Call(Map message, long until)
        {
            Message = message;
            Room = message.GetText("room");
            RetryUntil = until;
            text = Json.Write(message);
        }

        public bool IsJoin => Message.GetText("msg") == "room.join";
        public bool IsLeave => Message.GetText("msg") == "room.leave";
        public bool IsMove => IsJoin || IsLeave;
        public string Text => text.Substring(0, text.Length - 1) + ",\"id\":" + Id + "}";

        /// <summary>Whether the call addresses this room, by its name or by its kind.</summary>
        public bool Covers(string name) => name == Room || name.StartsWith(Room + ":", StringComparison.Ordinal);

        public bool MayLeadTo(Room room) => Candidates != null && Candidates.Contains(room);

        public bool LeadsTo(string name) => Target != null && Target.Name == name;

        /// <summary>Whether the call must wait for the reply to this earlier join or leave.</summary>
        public bool WaitsFor(Call earlier) =>
            IsMove ? Covers(earlier.Room) || earlier.Covers(Room) : Room == earlier.Room;
    }

    /// <summary>The pending calls.</summary>
    /// <remarks>
    /// Joins and leaves of a room are serialized: each waits for the reply to the previous one, and other calls to that
    /// room wait behind them. Times are in milliseconds.
    /// </remarks>
    internal sealed class Calls
    {
        public const long Never = long.MaxValue / 2;
        /// <summary>Only this many calls are scanned and started.</summary>
        const int First = 2 * CallsInFlight;

        /// <summary>In the order in which they were made.</summary>
        public readonly List<Call> All = new List<Call>();

        readonly List<Call> due = new List<Call>();
        readonly List<Call> moves = new List<Call>();
        long nextId = 1;

        /// <summary>The calls that have been assigned an id.</summary>
        public List<Call> InFlight() => All.GetRange(0, Math.Min(First, All.Count)).FindAll(call => call.Id > 0);

        public Call WithId(double id) => All.Find(call => call.Id == id && id > 0);

        /// <summary>Removes and returns all calls, reset so that they can be queued again.</summary>
        public Call[] TakeAll()
        {
            var all = All.ToArray();
            All.Clear();
            foreach (var call in all)
            {
                call.Id = call.Due = 0;
                call.Reply = null;
            }
            return all;
        }

        /// <summary>
        /// Returns the calls to send now, in order. New ones are assigned increasing ids. The list is reused by the
        /// next call of this method.
        /// </summary>
        public List<Call> Begin(long now)
        {
            due.Clear();
            moves.Clear();
            int free = CallsInFlight;
            for (int index = 0; index < All.Count && index < First; index++)
                free -= All[index].Id > 0 ? 1 : 0;
            for (int index = 0; index < All.Count && index < First; index++)
            {
                var call = All[index];
                if (call.Due <= now && call.Id > 0)
                {
                    due.Add(call);
                }
                else if (call.Due <= now && free > 0 && !MustWait(call))
                {
                    free--;
                    call.Id = nextId++;
                    call.Sends = 0;
                    call.Connections = 0;
                    due.Add(call);
                }
                if (call.IsMove)
                    moves.Add(call);
            }
            return due;
        }

        bool MustWait(Call call)
        {
            foreach (var move in moves)
            {
                if (call.WaitsFor(move))
                    return true;
            }
            return false;
        }
    }
}
