"""The stored ring of a room's or session's last events."""

import pytest

from partition.kernel.event_log import EventLog
from partition.kernel.system_objects import SystemObjects
from partition.kernel.turn import TurnBuilder
from partition.objects.store import Store


@pytest.mark.parametrize("count", [0, 1, 3, 4, 5, 9])
def test_a_new_primary_replays_the_same_events_and_reads_the_ring_only_then(count):
    objects = SystemObjects(Store(), TurnBuilder())
    place = objects, "cs.event", objects.allocate(1, 4), 4
    written = EventLog(*place, number="n", is_new=True)
    for number in range(count):
        written.add(b"%d" % number)
    for seen in range(-1, count + 6):
        loaded = EventLog(*place, number="n", is_new=False)
        assert loaded.since(seen) == written.since(seen)
        assert loaded._unread == (seen >= count)
