using System;
using System.Collections.Generic;

namespace ConnServer
{
    /// <summary>An event queue. Numbered events are delivered once and in order, or reported as missing.</summary>
    /// <remarks>Events are buffered until a handler is added, so none is lost right after a join.</remarks>
    internal sealed class Events
    {
        const int UnreadEvents = 1024;

        /// <summary>The highest number queued or reported as missing.</summary>
        public long Last;

        readonly Queue<Action> told;
        readonly Func<bool> hasHandler;
        readonly Action<EventsLost> missed;
        readonly LinkedList<Kept> kept = new LinkedList<Kept>();

        sealed class Kept
        {
            public long First, Last;
            public Action Tell;
        }

        public Events(Queue<Action> told, Func<bool> hasHandler, Action<EventsLost> missed, long last = 0)
        {
            this.told = told;
            this.hasHandler = hasHandler;
            this.missed = missed;
            Last = last;
        }

        /// <summary>Queues a numbered event unless it is a duplicate, first reporting any gap before it.</summary>
        public void Add(long number, Action tell)
        {
            if (number <= Last)
                return;
            Skip(0, number - 1, "skipped");
            Last = number;
            Keep(number, number, tell);
        }

        /// <summary>Queues an unnumbered event.</summary>
        public void Add(Action tell) => Keep(0, 0, tell);

        /// <summary>Reports a range of events as missing, except those already queued.</summary>
        public void Skip(long first, long last, string cause)
        {
            first = Math.Max(first, Last + 1);
            if (first > last)
                return;
            Last = last;
            Keep(first, last, () => missed(new EventsLost(first, last, cause)));
        }

        /// <summary>Schedules delivery of the buffered events, if there is a handler.</summary>
        public void PassOn()
        {
            if (kept.Count > 0 && hasHandler())
                told.Enqueue(Tell);
        }

        void Keep(long first, long last, Action tell)
        {
            kept.AddLast(new Kept { First = first, Last = last, Tell = tell });
            if (kept.Count > UnreadEvents)
            {
                Kept lost = Take(), also = Take();
                long from = lost.First > 0 ? lost.First : also.First, to = also.Last;
                Action report = () => missed(new EventsLost(from, to, "overflow"));
                kept.AddFirst(new Kept { First = from, Last = to, Tell = report });
            }
            told.Enqueue(Tell);
        }

        Kept Take()
        {
            var first = kept.First.Value;
            kept.RemoveFirst();
            return first;
        }

        void Tell()
        {
            while (kept.Count > 0 && hasHandler())
                Take().Tell();
        }
    }
}
