using System;
using System.Collections.Generic;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>An event queue. Numbered events are delivered once and in order, or reported as missing.</summary>
    /// <remarks>Events are buffered until a handler is added, so none is lost right after a join.</remarks>
    internal sealed class Events
    {
        /// <summary>The highest number queued or reported as missing.</summary>
        public long Last;

        readonly Queue<Action> deferred;
        readonly Func<bool> hasHandler;
        readonly Action<EventsLost> missed;
        readonly LinkedList<BufferedEvent> buffered = new LinkedList<BufferedEvent>();

        sealed class BufferedEvent
        {
            public long First, Last;
            public Action Deliver;
        }

        public Events(Queue<Action> deferred, Func<bool> hasHandler, Action<EventsLost> missed, long last = 0)
        {
            this.deferred = deferred;
            this.hasHandler = hasHandler;
            this.missed = missed;
            Last = last;
        }

        /// <summary>Queues a numbered event unless it is a duplicate, first reporting any gap before it.</summary>
        public void Add(long number, Action deliver)
        {
            if (number <= Last)
                return;
            Skip(0, number - 1, "skipped");
            Last = number;
            Buffer(number, number, deliver);
        }

        /// <summary>Queues an unnumbered event.</summary>
        public void Add(Action deliver) => Buffer(0, 0, deliver);

        /// <summary>Reports a range of events as missing, except those already queued.</summary>
        public void Skip(long first, long last, string cause)
        {
            first = Math.Max(first, Last + 1);
            if (first > last)
                return;
            Last = last;
            Buffer(first, last, () => missed(new EventsLost(first, last, cause)));
        }

        /// <summary>Schedules delivery of the buffered events, if there is a handler.</summary>
        public void ScheduleDelivery()
        {
            if (buffered.Count > 0 && hasHandler())
                deferred.Enqueue(Deliver);
        }

        void Buffer(long first, long last, Action deliver)
        {
            buffered.AddLast(new BufferedEvent { First = first, Last = last, Deliver = deliver });
            if (buffered.Count > UnreadEvents)
            {
                BufferedEvent lost = Take(), also = Take();
                long from = lost.First > 0 ? lost.First : also.First, to = also.Last;
                Action report = () => missed(new EventsLost(from, to, "overflow"));
                buffered.AddFirst(new BufferedEvent { First = from, Last = to, Deliver = report });
            }
            deferred.Enqueue(Deliver);
        }

        BufferedEvent Take()
        {
            var first = buffered.First.Value;
            buffered.RemoveFirst();
            return first;
        }

        /// <summary>Delivers the buffered events now, if there is a handler.</summary>
        public void Deliver()
        {
            while (buffered.Count > 0 && hasHandler())
                Take().Deliver();
        }
    }
}
