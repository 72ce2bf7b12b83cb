using System;
using System.Collections.Generic;
using System.Runtime.ExceptionServices;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>An input that has not been acknowledged, and that a prediction may replay.</summary>
    internal sealed class PendingInput
    {
        public readonly NetValue Args = new NetValue();
        public long Number;
        public string Method;
        public double SentAt;
        /// <summary>False if it was sent while acknowledgements had stopped.</summary>
        public bool IsPredicted;
    }

    /// <summary>
    /// The numbered inputs of one room; see "Inputs" in <c>docs/reference/netcode.md</c>. Times are in seconds.
    /// </summary>
    internal sealed class Inputs
    {
        public readonly List<PendingInput> Pending = new List<PendingInput>();
        public readonly List<Prediction> Predictions = new List<Prediction>();

        /// <summary>The number of the last input that the server has acknowledged.</summary>
        public long Ack { get; private set; }

        readonly Room room;
        readonly Client client;
        readonly InputWriter writer;
        readonly List<PendingInput> acked = new List<PendingInput>();
        /// <summary>The connection on which the whole state arrived last.</summary>
        Connection connection;
        /// <summary>The methods that accept inputs. Any other is sent as a call.</summary>
        List<object> methods;
        int callsInFlight;
        long lastNumber;
        double ackedAt;

        public Inputs(Room room, Client client)
        {
            this.room = room;
            this.client = client;
            writer = new InputWriter(client);
        }

        bool CanSend => room.IsMember && client.State == ClientState.Ready && client.Connection == connection;

        /// <summary>Returns the input's number, or 0 if it was dropped.</summary>
        public long Send(string method, Map args)
        {
            if (!CanSend)
                return 0;
            bool isStream = methods.Contains(method);
            if (!isStream && callsInFlight >= FallbackInFlight)
                return 0;
            var values = (Map)Map.Copy(Map.Arguments(args, method, room.Name));
            double now = Shares.Clock();
            // When updates are late, the screen shows the newest state rather than the one at the render time.
            double time = room.Time > 0 ? Math.Round(Math.Min(room.Timeline.Read(now), room.Time), 3) : 0;
            string text = writer.Checked(writer.Frame(room.Name, lastNumber + 1, method, values, time), method);
            long number = ++lastNumber;
            if (isStream)
                connection.SendInput(text);
            else
                SendAsCall(number, method, values);
            Predict(number, method, values, now);
            return number;
        }

        /// <summary>
        /// Whether acknowledgements have stopped, as in a failover. Further movement would be taken back.
        /// </summary>
        public bool IsStalled(double now) =>
            !CanSend || (Pending.Count > 0 && now - Math.Max(Pending[0].SentAt, ackedAt) > StallS + room.Timeline.Step);

        /// <summary>Forgets the inputs that must have been lost.</summary>
        public void Expire(double now)
        {
            if (!DropLost(now))
                return;
            foreach (var prediction in Predictions)
                prediction.Reconcile(now);
        }

        /// <summary>A <c>room.shared</c> has been applied.</summary>
        public void StateReceived(Map message, Timing timing)
        {
            bool isFull = message.GetFlag("all"), hasAck = message.Get("ack") is double;
            if (isFull)
            {
                if (connection != client.Connection)
                    callsInFlight = 0;
                connection = client.Connection;
                methods = message.GetList("inputs");
            }
            if (isFull || hasAck)
                ackedAt = timing.Now;
            acked.Clear();
            if (hasAck)
            {
                Ack = message.GetInteger("ack");
                lastNumber = Math.Max(lastNumber, Ack);  // the session was in this room before
                while (acked.Count < Pending.Count && Pending[acked.Count].Number <= Ack)
                    acked.Add(Pending[acked.Count]);
            }
            Pending.RemoveRange(0, isFull && !hasAck ? Pending.Count : acked.Count);
            DropLost(timing.Now);
            try
            {
                foreach (var prediction in Predictions)
                    prediction.Reconcile(timing.Now, timing, acked);
            }
            catch (Exception error)  // from the game's Step, and not to be mistaken for a malformed message
            {
                client.Deferred.Enqueue(ExceptionDispatchInfo.Capture(error).Throw);
            }
        }

        void SendAsCall(long number, string method, Map args)
        {
            callsInFlight++;
            connection.Request(new Map(args) { ["msg"] = method, ["room"] = room.Name }, reply =>
            {
                callsInFlight--;
                // The reply says nothing about earlier inputs that were streamed, so only this one is removed.
                Pending.RemoveAll(input => input.Number == number);
                Ack = Math.Max(Ack, number);
                ackedAt = Shares.Clock();
                string error = reply.GetText("error");
                if (error == "rate_limited" || (error != "" && !Session.IsRetryable(error)))  // not just an outage
                    client.WarnRejected(room.Name, method, reply);
            });
        }

        void Predict(long number, string method, Map args, double now)
        {
            bool hasPrediction = false;
            foreach (var prediction in Predictions)
                hasPrediction |= prediction.Method == method;
            if (!hasPrediction)
                return;
            Expire(now);
            var input = new PendingInput { Number = number, Method = method, SentAt = now };
            input.IsPredicted = !IsStalled(now);
            input.Args.LoadEntry(args);
            Pending.Add(input);
            if (!input.IsPredicted)
                return;
            foreach (var prediction in Predictions)
                prediction.Apply(input);
        }

        bool DropLost(double now)
        {
            int lost = 0;
            while (lost < Pending.Count && now - Pending[lost].SentAt > PendingS)
                lost++;
            Pending.RemoveRange(0, lost);
            return lost > 0;
        }
    }
}
