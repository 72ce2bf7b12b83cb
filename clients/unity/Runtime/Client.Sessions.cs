using System;
using System.Collections.Generic;
using System.Text;
using System.Threading.Tasks;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    // Logs in, sends the calls, and receives the messages.
    public sealed partial class Client
    {
        const long RenewAgainMs = 30000;

        Map login;
        /// <summary>Supplies the token for the next login; null if there is none.</summary>
        Func<Task<string>> token;
        bool renews;
        /// <summary>The unfinished calls of <c>token</c>. The first to finish counts.</summary>
        readonly List<Task<string>> tokenRequests = new List<Task<string>>();
        Action<string> withToken;
        /// <summary>A login whose token came too late for its connection. It is sent at most once.</summary>
        Map lateLogin;
        long lateLoginUntil;
        /// <summary>When to renew the login, on the clock of <c>ticks</c>.</summary>
        long renewAt = Calls.Never;
        bool hasHadSession;
        /// <summary>Whether the gateway has sent <c>login.waiting</c> for the pending login or resume.</summary>
        bool isInLine;
        /// <summary>Like the place in the waiting line itself, this outlasts a connection.</summary>
        int? reportedPlace;
        /// <summary>Whether this gateway accepts <c>next</c> in a logout.</summary>
        bool passesSlots;

        /// <summary>The gateway's limit on the size of a message.</summary>
        internal long MaxBytes { get; private set; } = 65536;
        /// <summary>Whether the cluster runs under <c>cs-cluster dev</c>.</summary>
        internal bool IsDev { get; private set; }

        void SendLogin()
        {
            foreach (var world in session.Worlds.Values)
                world.Restart(session.Token == null);
            long askedAt = Ticks();
            bool hasLateLogin = askedAt < lateLoginUntil;
            lateLoginUntil = 0;
            if (session.Token != null)
                connection.Send(session.Resume());
            else if (hasLateLogin)
                connection.Send(lateLogin);
            else
                AskToken(text => SendToken(text == null ? login : login.With("token", text), askedAt));
        }

        /// <summary>A slow token is sent on a new connection, because the gateway waits only a few seconds.</summary>
        void SendToken(Map message, long askedAt)
        {
            if (State == ClientState.Entering && Ticks() - askedAt < SlowTokenMs)
            {
                connection.Send(message);
                return;
            }
            lateLogin = message;
            lateLoginUntil = Ticks() + TokenWaitMs;
            Disconnect();
            Connect();
        }

        /// <summary>Asks the application for a token, which may take a while.</summary>
        void AskToken(Action<string> then)
        {
            withToken = then;
            if (token == null)
            {
                then(null);
                return;
            }
            try
            {
                tokenRequests.Add(token() ?? Task.FromResult<string>(null));
            }
            catch (Exception error)
            {
                tokenRequests.Add(Task.FromException<string>(error));
            }
        }

        void UseToken()
        {
            var task = tokenRequests.Find(request => request.IsCompleted);
            if (task == null)
                return;
            tokenRequests.Clear();
            if (task.Status == TaskStatus.RanToCompletion)
            {
                withToken(task.Result);
                return;
            }
            var error = task.IsCanceled ? new TaskCanceledException(task) : task.Exception.GetBaseException();
            if (State == ClientState.Ready)
                ScheduleRenewal(0, RenewAgainMs);
            else
                End(error);
        }

        void HelloReply(Map reply)
        {
            keepaliveMs = reply.GetInteger("keepalive_ms", keepaliveMs);
            MaxBytes = reply.GetMap("limits").GetInteger("message_bytes", MaxBytes);
            if (double.IsNaN(helloAt))  // it answers a later hello, which only lists the open calls
                return;
            IsDev = reply.GetFlag("dev");
            passesSlots = reply.GetFlag("line");
            connection.EnablePadding(reply.GetInteger("wake_bytes"));
            if (reply.Get("time_ms") is double timeMs)
                SampleClock(helloAt, timeMs / 1000, reply);
            helloAt = double.NaN;
        }

        /// <summary>Handles a new place in the waiting line, or a heartbeat, which has none.</summary>
        void WaitInLine(Map message)
        {
            if (State != ClientState.Entering)
                return;
            isInLine = true;
            RestartOpenTimeout();
            int place = (int)message.GetInteger("place", reportedPlace ?? 0);
            if (place != reportedPlace)
                Deferred.Enqueue(() => Waiting?.Invoke(place));
            reportedPlace = place;
        }

        void LoginReply(Map reply)
        {
            isInLine = false;
            string error = reply.GetText("error"), reason = reply.GetText("reason");
            if (reply.GetNumber("status", 1) == 0)
            {
                SessionReady(reply);
            }
            else if (reply.GetFlag("gate"))
            {
                TurnAway(reply);
            }
            else if (Session.IsRetryable(error))
            {
                Lose(reason, 0, reply.GetInteger("retry_after_ms"));
            }
            else if (session.Token == null)
            {
                End(CallError.Of(reply));
            }
            else if (!LoginAgain)
            {
                End(new SessionOver("expired", reason));
            }
            else
            {
                session.Expired(reason);
                SendLogin();
            }
        }

        /// <summary>Handles a refusal by the game's gate. The server has added jitter to the delay.</summary>
        void TurnAway(Map refusal)
        {
            string reason = refusal.GetText("reason");
            long waitMs = refusal.GetInteger("retry_after_ms");
            var report = new TurnedAway(refusal.GetText("code"), reason, hasHadSession && waitMs > 0);
            reportedPlace = null;
            Deferred.Enqueue(() => TurnedAway?.Invoke(report));
            if (report.Retries)
                Lose(reason, 0, waitMs);
            else if (hasHadSession)
                End(new SessionOver("kicked", reason));
            else
                End(CallError.Of(refusal));
        }

        void SessionReady(Map reply)
        {
            bool isNew = hasHadSession && session.Token == null;
            User = reply.GetText("user");
            if (Keep != null)
                IsKept = Kept.Write(Keep, new Map { ["token"] = login["token"], ["user"] = User });
            session.Token = reply.GetText("resume");
            hasHadSession = true;
            readySince = now;
            reportedPlace = null;
            ScheduleRenewal(reply.GetNumber("login_again_s", -1), 0);
            SetState(ClientState.Ready);
            if (isNew)
                Deferred.Enqueue(() => LoggedInAgain?.Invoke());
            if (opening != null)
            {
                var opened = opening;
                opening = null;
                Deferred.Enqueue(() => opened.TrySetResult(true));
            }
            session.Resumed();
        }

        /// <summary>
        /// Schedules the renewal of a login that expires in this many seconds, or never if that is negative.
        /// </summary>
        void ScheduleRenewal(double remainingS, long minDelayMs)
        {
            renewAt = remainingS < 0 || !renews
                ? Calls.Never
                : ticks + Math.Max(minDelayMs, (long)(remainingS * 1000 * (0.7 + 0.1 * random.NextDouble())));
        }

        /// <summary>Renews the login without leaving the session, which takes on the new token's roles.</summary>
        void Renew()
        {
            renewAt = Calls.Never;
            AskToken(async text =>
            {
                var fields = login.With("user", User);
                if (text != null)
                    fields["token"] = text;
                try
                {
                    var reply = await Call("login", fields);
                    ScheduleRenewal(reply.GetNumber("login_again_s", -1), RenewAgainMs);
                }
                catch (CallError error)
                {
                    Log.Warn("login refresh failed: " + error.Message);
                    ScheduleRenewal(0, RenewAgainMs);
                }
                catch (ConnServerError)  // reported through `Ended`
                {
                }
            });
        }

        // --- calls ---

        Call Begin(string method, Map fields)
        {
            var message = (Map)Map.Copy(Map.Arguments(fields, method).With("msg", method));
            var call = new Call(message, now + (long)(PatienceS * 1000));
            if (Encoding.UTF8.GetByteCount(call.Text) > MaxBytes)
            {
                session.Fail(call, new CallError("too_large", method + ": the message is too long"));
                return call;
            }
            if (session.Calls.All.Count == 0)
                checkAt = Math.Min(checkAt, now + CurrentSilenceMs() / Checks);
            session.Begin(call);
            SendDue();
            return call;
        }

        void SendDue()
        {
            if (State != ClientState.Ready)
                return;
            foreach (var call in session.Calls.Begin(now))
            {
                // the server caches recent replies, and older ones only for ids reported as pending
                if (call.Sends == 0 && call.Id % SayOpenEveryIds == 0)
                {
                    var open = session.Calls.InFlight().ConvertAll(pending => (object)(double)pending.Id);
                    connection.Send(new Map { ["msg"] = "hello", ["open"] = open });
                }
                call.Sends++;
                call.Due = Calls.Never;
                connection.Send(call.Text);
            }
            connection.Flush();
        }

        // --- received messages ---

        void Receive(Map message)
        {
            string name = message.GetText("msg");
            if (name == "room.shared" || name == "room.state")
                serverClock.Observe(message.GetNumber("t"), Clock());
            if (message.ContainsKey("status"))
                ReceiveReply(name, message);
            else if (name == "session.gap")
                session.Events.Skip(message.GetInteger("from"), message.GetInteger("to"), "gone");
            else if (name == "session.shared")
                Change(message);
            else if (name == "room.rejected")
                WarnRejected(message.GetText("room"), message.GetText("method"), message);
            else if (name.StartsWith("room.", StringComparison.Ordinal) && message.ContainsKey("room"))
                session.RoomEvent(message);
            else if (name != "keepalive")
                ReceiveEvent(name, message);
            if (name != "keepalive" && name != "ping")
                lastTrafficAt = now;
            bool hasCaughtUp = name == "ping" || name == "room.shared" && !message.GetFlag("all");
            if (hasCaughtUp && session.Calls.All.Count == 0)
                silentGateways = 0;
            if (roundTrip.NeedsPing(Clock()))
                Ping();
        }

        void ReceiveEvent(string name, Map message)
        {
            long number = message.GetInteger("n");
            var received = new DirectEvent(name, message.Without("msg", "n"), number);
            Action tell = () => EventReceived?.Invoke(received);
            if (number > 0)
                session.Events.Add(number, tell);
            else if (name == "session.state")
                GameState(message.GetText("state")).Change(message);
            else if (name == "session.refused")
                TurnAway(message);
            else if (name == "login.waiting")
                WaitInLine(message);
            else
                session.Events.Add(tell);
        }

        void ReceiveReply(string name, Map reply)
        {
            if (connection.AnswerRequest(reply))
                return;
            var call = reply.Get("id") is double id ? session.Calls.WithId(id) : null;
            if (call != null)
            {
                if (State != ClientState.Ready)
                    return;
                silentGateways = 0;
                session.Answered(call, reply, now);
            }
            else if (name == "ping" && roundTrip.Pings.Count > 0)
            {
                roundTrip.Measure(roundTrip.Pings.Dequeue(), Clock());
            }
            else if (name == "hello")
            {
                HelloReply(reply);
            }
            else if ((name == "login" || name == "session.resume") && State == ClientState.Entering)
            {
                LoginReply(reply);
            }
            else if (name == "error")
            {
                failure = reply.GetText("reason");
            }
        }
    }
}
