using System;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>How the changes in one message are placed on the timeline. Times are in seconds.</summary>
    internal struct Timing
    {
        /// <summary>The local time at which the message arrived.</summary>
        public double Now;
        /// <summary>The message's <c>t</c> or 0, and the usual time between the room's updates.</summary>
        public double Time, Step;
        /// <summary>The message replaces the state or whole fields, as after a failover.</summary>
        public bool IsReset;
        /// <summary>The render time before and after the message. They differ if <see cref="Jumped"/>.</summary>
        public double Before, RenderTime;
        public bool Jumped;
        /// <summary>The values are those of the room's time <see cref="End"/>.</summary>
        public bool IsExact;
        /// <summary>The message followed the previous one without a pause.</summary>
        public bool IsTimely;
        /// <summary>The room's times between which the values change.</summary>
        public double Start, End;
    }

    /// <summary>
    /// The render time of a room; see "Timeline" in <c>docs/reference/netcode.md</c>. Times are in seconds.
    /// </summary>
    internal sealed class Timeline
    {
        /// <summary>The usual time between updates.</summary>
        public double Step { get; private set; } = FirstStepS;
        /// <summary>The newest <c>t</c>.</summary>
        public double Time { get; private set; }

        /// <summary>The local time minus <c>t</c>, for an update that was not delayed.</summary>
        double offset = double.NaN;
        double jitter;
        double minStep;
        /// <summary>The last <c>t</c> of fast fields, and that of volatile values.</summary>
        readonly double[] previous = new double[2];
        /// <summary>The local time minus the render time. It approaches <see cref="target"/>.</summary>
        double behind = BehindSteps * FirstStepS;
        double target = BehindSteps * FirstStepS;
        double advancedAt;

        public void SetRates(double sendHz, double tickHz)
        {
            minStep = 1 / sendHz;
            Step = Math.Max(minStep, tickHz > 0 ? Math.Min(1 / tickHz, FirstStepS) : 0);
        }

        /// <summary>The room's time to draw at the local time <paramref name="now"/>.</summary>
        public double Read(double now)
        {
            behind = Ease(behind, target, now - advancedAt);
            advancedAt = now;
            return now - behind;
        }

        /// <summary>Takes note of a message. <paramref name="time"/> is its <c>t</c>, or 0 if it has none.</summary>
        public Timing Receive(double time, double now, bool isFull, bool isVolatile, bool replacesFields)
        {
            int source = isVolatile ? 1 : 0;
            double last = previous[source], gap = time - last;
            bool follows = gap > 0 && gap < TimelySteps * Step, isReset = isFull || replacesFields;
            var timing = new Timing
            {
                Now = now, Before = Read(now), IsExact = time != 0 && !isFull && !isVolatile,
                Time = time, IsReset = isReset, IsTimely = follows && !isReset,
            };
            if (time != 0)
            {
                double sample = now - time;
                bool isNewClock = !(Math.Abs(sample - offset) <= PauseS);
                if (isNewClock)
                    offset = sample;
                else if (gap > 0)
                    Measure(sample, isFull ? double.PositiveInfinity : gap);
                target = offset + BehindSteps * Step + JitterFactor * jitter;
                timing.Jumped = isNewClock || behind - target > ResyncS;
                if (timing.Jumped)
                    behind = target;
                Time = isNewClock ? time : Math.Max(Time, time);
                previous[source] = time;
            }
            double renderTime = timing.RenderTime = now - behind;
            timing.Start = !timing.IsExact ? renderTime : follows ? last : time - Step;
            timing.Step = Step;
            timing.End = timing.IsExact ? time
                : time != 0 ? Math.Max(time, renderTime + Step / 2)
                : renderTime + BehindSteps * Step;
            return timing;
        }

        /// <summary>Approaches a target at a rate that is proportional to the distance, up to a limit.</summary>
        public static double Ease(double value, double target, double elapsed)
        {
            elapsed = Math.Max(0, elapsed);
            return value + Clamp((target - value) * (1 - Math.Exp(-elapsed / EaseS)), -Slew * elapsed, Slew * elapsed);
        }

        public static double Clamp(double value, double low, double high) => Math.Max(low, Math.Min(value, high));

        void Measure(double sample, double gap)
        {
            if (gap < PauseS)
                Step += Weight * (Clamp(gap, minStep, TimelySteps * Step) - Step);
            offset = Math.Min(sample, offset + Weight * (sample - offset));
            jitter += Weight * (Math.Min(sample - offset, MaxJitterS) - jitter);
        }
    }
}
