using System;
using System.Collections.Generic;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>
    /// The round trip that the silence timeout allows for; see "Slow lines" in docs/reference/protocol.md.
    /// </summary>
    internal sealed class RoundTrip
    {
        /// <summary>When the unanswered pings of this connection were sent.</summary>
        public readonly Queue<double> Pings = new Queue<double>();

        double measuredAt;

        /// <summary>It rises at once and falls slowly, because a congested line is fast now and then.</summary>
        public double Seconds { get; private set; }

        public void Measure(double sentAt, double now)
        {
            double decayed = Seconds - RttDecay * (now - measuredAt);
            Seconds = Math.Min(Math.Max(now - sentAt, decayed), MaxRttS);
            measuredAt = now;
        }

        /// <summary>Whether to find out if a slow line has recovered. In a busy room, no silence causes a ping.</summary>
        public bool NeedsPing(double now) => Seconds > SlowRttS && Pings.Count == 0 && now - measuredAt >= RemeasureS;
    }
}
