using System;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>
    /// How often one field changes, and how far behind the room's render time it must therefore be drawn; see "Slow
    /// fields" in <c>docs/reference/netcode.md</c>. Times are in seconds.
    /// </summary>
    internal sealed class Cadence
    {
        readonly double[] gaps = new double[CadenceGaps], sorted = new double[CadenceGaps];
        int oldest;
        double interval, changedAt;
        double delay, target, easedAt;

        public double Delay(double now)
        {
            delay = Timeline.Ease(delay, target, now - easedAt);
            easedAt = now;
            return delay;
        }

        /// <summary>A message with this <c>t</c>, or 0, has given an existing entry a new value.</summary>
        public void Changed(double time)
        {
            if (time == 0)
                return;
            double gap = time - changedAt;
            changedAt = time;
            if (gap <= 0 || gap >= PauseS)
                return;
            gaps[oldest] = gap;
            oldest = (oldest + 1) % CadenceGaps;
            gaps.CopyTo(sorted, 0);
            Array.Sort(sorted);
            interval = sorted[CadenceGaps / 2];
        }

        /// <summary>The timing of a message as it applies to this field.</summary>
        public Timing Adjust(Timing timing)
        {
            timing.Before -= Delay(timing.Now);
            bool isSlow = interval > SlowSteps * timing.Step;
            target = isSlow ? interval - timing.Step : 0;
            if (delay - target > ResyncS)
            {
                delay = target;
                timing.Jumped = true;
            }
            timing.RenderTime -= delay;
            if (isSlow)
            {
                double gap = timing.Time - changedAt;
                bool follows = gap > 0 && gap < TimelySteps * interval;
                timing.IsTimely = follows && !timing.IsReset;
                timing.Start = follows ? changedAt : timing.Time - interval;
            }
            if (!timing.IsExact)
                timing.Start = timing.RenderTime;
            return timing;
        }
    }
}
