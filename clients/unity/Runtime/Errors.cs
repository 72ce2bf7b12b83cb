using System;

namespace ConnServer
{
    /// <summary>The base class of the client's errors.</summary>
    public abstract class ConnServerError : Exception
    {
        /// <summary>A human-readable explanation.</summary>
        public readonly string Reason;

        internal ConnServerError(string message, string reason) : base(message)
        {
            Reason = reason;
        }
    }

    /// <summary>A call failed. <c>docs/reference/protocol.md</c> lists the error codes.</summary>
    public class CallError : ConnServerError
    {
        /// <summary>The protocol error code, such as <c>forbidden</c>.</summary>
        public readonly string Error;

        /// <summary>
        /// A code chosen by the plugin, such as <c>banned</c>, if it rejected the call or login; otherwise empty.
        /// </summary>
        public string Code { get; private set; } = "";

        /// <summary>How long to wait before it can succeed, for example until a ban ends; 0 if unknown.</summary>
        public long RetryAfterMs { get; private set; }

        /// <summary>True if the call may have been executed, in which case it is not safe to repeat.</summary>
        public readonly bool MayHaveRun;

        internal CallError(string error, string reason, bool mayHaveRun = false)
            : base(error + ": " + reason, reason)
        {
            Error = error;
            MayHaveRun = mayHaveRun;
        }

        internal static CallError Of(Map reply, bool mayHaveRun = false)
        {
            string error = reply.GetText("error"), reason = reply.GetText("reason");
            mayHaveRun |= reply.GetText("code") == "parked";
            CallError result = error == "refused" ? new Refused(reason) : new CallError(error, reason, mayHaveRun);
            result.Code = reply.GetText("code");
            result.RetryAfterMs = reply.GetInteger("retry_after_ms");
            return result;
        }
    }

    /// <summary>The game logic rejected the call.</summary>
    public sealed class Refused : CallError
    {
        internal Refused(string reason) : base("refused", reason)
        {
        }
    }

    /// <summary>No gateway accepted the client in time.</summary>
    public sealed class Unreachable : ConnServerError
    {
        internal Unreachable(string reason) : base(reason, reason)
        {
        }
    }

    /// <summary>The session has ended.</summary>
    public sealed class SessionOver : ConnServerError
    {
        /// <summary><c>expired</c>, <c>replaced</c>, <c>kicked</c> or <c>closed</c>.</summary>
        public readonly string Why;

        /// <summary>True if the call was sent but not answered, and so may have been executed.</summary>
        public readonly bool MayHaveRun;

        internal SessionOver(string why, string reason, bool mayHaveRun = false)
            : base(reason + (mayHaveRun ? "; the call may have run" : ""), reason)
        {
            Why = why;
            MayHaveRun = mayHaveRun;
        }
    }
}
