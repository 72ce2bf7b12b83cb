using System.Collections.Generic;

namespace ConnServer
{
    // The server's clock, and what the inputs of all rooms have in common.
    public sealed partial class Client
    {
        readonly ServerClock serverClock = new ServerClock();
        readonly HashSet<string> warnedRejections = new HashSet<string>();

        /// <summary>The round-trip time to the gateway, in seconds.</summary>
        public double Rtt
        {
            get
            {
                PollClock();
                return serverClock.Rtt;
            }
        }

        /// <summary>The server's clock, in Unix seconds. Small corrections never make it go back.</summary>
        public double Now() => WorldTime() + serverClock.UnixOffset;

        internal double WorldTime()
        {
            PollClock();
            return serverClock.Read(Clock());
        }

        /// <summary>Warns about a rejected input, once for each method and error.</summary>
        internal void WarnRejected(string room, string method, Map rejection)
        {
            string error = rejection.GetText("error");
            if (warnedRejections.Add(method + " " + error))
                Log.Warn($"room {room}: input {method} was rejected: {error}: {rejection.GetText("reason")}");
        }

        /// <summary>
        /// The clock is sampled only while the program reads it, so that an idle client sends nothing.
        /// </summary>
        void PollClock()
        {
            if (State == ClientState.Ready && serverClock.Poll(Clock()))
                RequestTime(Clock());
        }

        void RequestTime(double sentAt) => connection.Request(new Map { ["msg"] = "time" }, reply =>
        {
            if (reply.Get("time") is double time)
                SampleClock(sentAt, time, reply);
        });

        void SampleClock(double sentAt, double serverTime, Map reply)
        {
            roundTrip.Measure(sentAt, Clock());
            serverClock.Sample(sentAt, serverTime, Clock(), reply.GetNumber("unix_offset"));
        }

        /// <summary>A recent server time, for expanding the short timestamps of a room's compact updates.</summary>
        double LastTimeOf(string name) =>
            session.ByName.TryGetValue(name, out var room) && room.Time > 0
                ? room.Time : serverClock.Read(Clock()) + serverClock.UnixOffset;
    }
}
