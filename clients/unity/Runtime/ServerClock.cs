using System;
using System.Collections.Generic;
using System.Linq;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>
    /// An estimate of the server's clock; see "Clock" in <c>docs/reference/netcode.md</c>. Times are in seconds.
    /// </summary>
    internal sealed class ServerClock
    {
        public double Rtt { get; private set; }
        /// <summary>Unix time minus this clock, which shows world time.</summary>
        public double UnixOffset { get; private set; }

        /// <summary>The round-trip times and clock offsets of the latest samples, oldest first.</summary>
        readonly List<double> rtts = new List<double>(), offsets = new List<double>();
        /// <summary>The server's time minus the local time. It approaches <see cref="target"/>.</summary>
        double offset = double.NaN;
        double target = double.NaN;
        double advancedAt;
        double polledAt = double.NegativeInfinity;
        double pollInterval = ClockFirstPollS;

        /// <summary>Unix time according to this device.</summary>
        public static double DeviceTime() => DateTimeOffset.UtcNow.ToUnixTimeMilliseconds() / 1000.0;

        /// <summary>Adds a sample. <paramref name="sentAt"/> and <paramref name="now"/> are local times.</summary>
        public void Sample(double sentAt, double serverTime, double now, double unixOffset = 0)
        {
            UnixOffset = unixOffset;
            double rtt = now - sentAt, measured = serverTime + rtt / 2 - now;
            Read(now);
            // The round trip cannot explain such a difference: one of the clocks was set, or the device slept.
            bool isNewClock = Math.Abs(measured - target) > ClockStepS + rtt / 2;
            int outdated = isNewClock ? rtts.Count : rtts.Count == ClockSamples ? 1 : 0;
            rtts.RemoveRange(0, outdated);
            offsets.RemoveRange(0, outdated);
            rtts.Add(rtt);
            offsets.Add(measured);

            var recent = rtts.Skip(rtts.Count - ClockRttSamples).ToList();
            recent.Sort();
            Rtt = recent[(recent.Count - 1) / 2];
            target = offsets[rtts.IndexOf(rtts.Min())];
            if (!(Math.Abs(target - offset) <= ClockStepS))
                offset = target;
            advancedAt = now;
        }

        /// <summary>
        /// Takes note of an update's timestamp. One from the future suggests that the server's clock has stepped.
        /// </summary>
        public void Observe(double serverTime, double now)
        {
            if (serverTime - now - target > ClockStepS + Math.Max(0, UnixOffset))
                pollInterval = Math.Min(pollInterval, ClockRecheckS);
        }

        /// <summary>The server's time. Before the first sample, the device's own.</summary>
        public double Read(double now)
        {
            if (double.IsNaN(offset))
                return DeviceTime();
            double limit = ClockSlew * (now - advancedAt);
            offset += Timeline.Clamp(target - offset, -limit, limit);
            advancedAt = now;
            return now + offset;
        }

        /// <summary>Whether another sample is due. If so, the caller must request it.</summary>
        public bool Poll(double now)
        {
            if (rtts.Count < ClockSamples)
                pollInterval = ClockFirstPollS;
            if (now - polledAt < pollInterval)
                return false;
            pollInterval = Math.Min(2 * pollInterval, ClockPollS);
            polledAt = now;
            return true;
        }
    }
}
