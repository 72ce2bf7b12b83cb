using System;
using System.Text;
using System.Threading.Tasks;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    // Connects to the gateways in turn, and fails over when one is silent.
    public sealed partial class Client
    {
        const string Name = "connserver-unity/1";
        const long PatientMs = 10000;
        /// <summary>Silent checks before failing over; the earlier ones send a ping.</summary>
        const int Checks = 3;
        const long OpenMs = 5000;

        /// <summary>Connects to an address. Tests replace it.</summary>
        internal Func<string, int, ISocket> OpenSocket = Connection.OpenSocket;

        readonly Random random = new Random();
        readonly RoundTrip roundTrip = new RoundTrip();
        Connection connection;
        TaskCompletionSource<bool> opening;
        long openUntil;
        string failure = "no answer";
        long keepaliveMs = 30000;
        int address;
        int failures;
        long readySince;
        /// <summary>When the first <c>hello</c> of this connection was sent; NaN once it has been answered.</summary>
        double helloAt;
        long connectAt;
        long checkAt;
        /// <summary>Silent checks since the last message.</summary>
        int checks;
        /// <summary>Gateways abandoned for silence since the client last caught up with one.</summary>
        int silentGateways;
        /// <summary>When the last message other than a heartbeat arrived.</summary>
        long lastTrafficAt;

        void Step()
        {
            if (isInLine)
                RestartOpenTimeout();
            if (opening != null && now >= openUntil)
            {
                End(new Unreachable("no session at " + string.Join(", ", gateways) + ": " + failure));
                return;
            }
            if (tokenRequests.Count > 0)
                UseToken();
            if (connection == null)
            {
                if (State != ClientState.Closed && now >= connectAt)
                    Connect();
                return;
            }
            var current = connection;
            if (State == ClientState.Connecting && current.IsOpen)
                Enter();
            while (current == connection)
            {
                var message = current.Receive();
                if (message == null)
                    break;
                try
                {
                    Receive(message);
                }
                catch (Exception error)  // a value of the wrong type; resuming resends the full state
                {
                    current.Fail("invalid message: " + error.Message);
                    Log.Warn(Gateway + " has sent " + current.Failure);
                }
                RunDeferred();
            }
            if (current != connection)
                return;
            if (current.HasHeard())
                RecordActivity();
            if (current.Failure != null)
                Lose(current.Failure, current.CloseCode);
            else if (now >= checkAt)
                CheckSilence();
            if (State == ClientState.Ready && ticks >= renewAt)
                Renew();
            SendDue();
        }

        Task Begin(string user, Func<Task<string>> token)
        {
            if (State != ClientState.Closed)
                throw new InvalidOperationException("the client is already open");
            if (Keep != null && token != null)
                throw new ArgumentException("Keep generates its own token: omit the token");
            this.token = token;
            login = (Keep == null ? new Map() : Kept.Login(Keep)).With("msg", "login");
            if (!string.IsNullOrEmpty(user))
                login["user"] = user;
            tokenRequests.Clear();
            lateLoginUntil = 0;
            hasHadSession = false;
            session.Over = null;
            session.Events.Last = 0;
            failures = silentGateways = 0;
            reportedPlace = null;
            RestartOpenTimeout();
            opening = new TaskCompletionSource<bool>();
            var opened = opening.Task;
            Connect();
            return opened;
        }

        void RestartOpenTimeout() =>
            openUntil = now + (OpenS > 0 ? (long)(OpenS * 1000) : OpenMs * Math.Max(2, gateways.Length));

        string Gateway => gateways[address % gateways.Length];

        /// <summary>The current connection; null if there is none.</summary>
        internal Connection Connection => connection;

        void Connect()
        {
            SetState(ClientState.Connecting);
            RecordActivity();
            roundTrip.Pings.Clear();
            connection = new Connection(OpenSocket(Gateway, address / gateways.Length), LastTimeOf);
        }

        void Enter()
        {
            SetState(ClientState.Entering);
            RecordActivity();
            helloAt = Clock();
            var hello = new Map
            {
                ["msg"] = "hello", ["protocol"] = 1.0, ["client"] = Name, ["waiting_ms"] = 1000.0,
                ["numbers"] = true, ["unread_bytes"] = (double)Connection.UnreadBytes, ["padding"] = true,
                ["compact"] = Compact, ["build"] = (double)Build
            };
            if (Waiting != null)
                hello["line"] = true;
            connection.Send(hello);
            SendLogin();
        }

        /// <summary>Handles a lost or abandoned connection: backs off, then tries the next gateway.</summary>
        void Lose(string reason, int closeCode = 0, long waitMs = 0)
        {
            failure = Gateway + ": " + reason;
            if (State == ClientState.Ready)
            {
                if (closeCode == CloseKicked)
                {
                    End(new SessionOver("kicked", "an operator or a plugin has ended the session"));
                    return;
                }
                if (closeCode == CloseReplaced && failures < 2)
                {
                    End(new SessionOver("replaced", "another connection has resumed the session"));
                    return;
                }
                if (now - readySince >= LongestPauseMs)
                    failures = 0;
            }
            Disconnect();
            if (session.Token == null && tokenRequests.Count > 0)
            {
                failure = "the token has not arrived";
                waitMs = TokenWaitMs;
            }
            else
            {
                tokenRequests.Clear();  // a resumed session schedules its renewal again
                address++;
            }
            // A timeout has been pause enough.
            int rounds = checks < Checks && (failures + 1) % gateways.Length == 0 ? failures / gateways.Length : 0;
            double pause = Math.Min(LongestPauseMs, FirstPauseMs * Math.Pow(2, rounds)) * random.NextDouble();
            connectAt = now + Math.Max(waitMs, (long)pause);
            failures++;
            SetState(ClientState.Waiting);
        }

        void Disconnect()
        {
            connection?.Flush();
            connection?.Close();
            connection = null;
        }

        /// <summary>
        /// The silence timeout. It is raised once every gateway has timed out, as the network may be slow.
        /// </summary>
        long CurrentSilenceMs()
        {
            if (isInLine)
                return LineSilenceMs;
            if (silentGateways >= gateways.Length)
                return PatientMs;
            // On a slow line, each check waits for a round trip, or no ping could be answered in time.
            long slowLineMs = (long)(Checks * roundTrip.Seconds * 1000);
            return Math.Max(IsLive() ? LiveSilenceMs : SilenceMs, slowLineMs);
        }

        bool IsLive()
        {
            foreach (var room in session.ByName.Values)
            {
                if (room.IsLive)
                    return true;
            }
            return false;
        }

        /// <summary>
        /// Records activity, and schedules the next silence check. An idle client delays it by the time it has been
        /// idle, up to the keepalive interval.
        /// </summary>
        void RecordActivity()
        {
            bool isIdle = State == ClientState.Ready && !IsLive() && session.Calls.All.Count == 0;
            checks = 0;
            checkAt = now + CurrentSilenceMs() / Checks
                + (isIdle ? Math.Min(SilenceMs + now - lastTrafficAt, keepaliveMs) : 0);
        }

        /// <summary>
        /// Counts a silent check, and pings or abandons the gateway. Checks are counted instead of elapsed time,
        /// because the application may have been paused.
        /// </summary>
        void CheckSilence()
        {
            long stepMs = CurrentSilenceMs() / Checks;
            checkAt = now + stepMs;
            checks++;
            int uploadSteps = checks - (Checks - 1);
            if (uploadSteps <= 0 || MayBeUploading(uploadSteps * stepMs))
            {
                Ping();
                return;
            }
            silentGateways++;
            Lose("no answer for " + Math.Round(checks * stepMs / 1000.0, 1) + " s");
        }

        /// <summary>
        /// Whether a slow line could need more time until the gateway sees a part of an unanswered call.
        /// </summary>
        bool MayBeUploading(long waitedMs)
        {
            if (State != ClientState.Ready)
                return false;
            foreach (var call in session.Calls.InFlight())
            {
                int size = Encoding.UTF8.GetByteCount(call.Text);
                if (call.Sends < 2)  // only a failed attempt suggests a proxy that holds back whole messages
                    size = Math.Min(size, TlsRecordBytes);
                if (size > waitedMs * UploadBytesPerS / 1000)
                    return true;
            }
            return false;
        }

        void Ping()
        {
            if (State != ClientState.Ready)
                return;
            roundTrip.Pings.Enqueue(Clock());
            connection.Send(new Map { ["msg"] = "ping" });
        }

        void End(Exception error)
        {
            if (State == ClientState.Closed)
                return;
            Disconnect();
            SetState(ClientState.Closed);
            session.End(error);
            if (opening != null)
            {
                var opened = opening;
                opening = null;
                Deferred.Enqueue(() => opened.TrySetException(error));
            }
            Deferred.Enqueue(() => Ended?.Invoke(error));
        }
    }
}
