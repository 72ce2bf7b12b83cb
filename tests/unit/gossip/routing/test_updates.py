"""Changed routes are published at once after a quiet time, and together while changes continue."""

from __future__ import annotations

from itertools import pairwise
from math import inf

from connserver.cluster.messages import RouteEntry
from connserver.protocol.records import replace
from gossip.routing.updates import INTERVAL_S, RouteUpdates, published_by

SHORTEST_S, MAX_INTERVAL_S = INTERVAL_S
ENTRIES = [RouteEntry(group, 0, 1, 1, 0, 7, "n1", "ipc://x", ["n1"], "ready", "") for group in range(3)]


def changed(group: int, grant: int) -> list[RouteEntry]:
    """The table with another grant of one group."""
    return [replace(entry, grant=grant) if entry.group == group else entry for entry in ENTRIES]


def quiet() -> RouteUpdates:
    """The whole table was published a while ago."""
    updates = RouteUpdates()
    updates.all_sent(ENTRIES, 0.0)
    return updates


def test_after_a_quiet_time_changes_are_published_at_once() -> None:
    updates = quiet()
    assert updates.take(changed(1, 8), 1.0) == [changed(1, 8)[1]]
    assert updates.due == inf
    assert updates.take(changed(1, 8), 2.0) == [], "it was published already"
    updates.check_invariants()


def test_the_next_change_is_delayed() -> None:
    updates = quiet()
    updates.take(changed(1, 8), 1.0)
    assert updates.take(changed(1, 9), 1.0 + SHORTEST_S / 2) == []
    assert updates.due == 1.0 + SHORTEST_S
    assert updates.take(changed(1, 9), updates.due) == [changed(1, 9)[1]]
    assert updates.due == inf
    updates.check_invariants()


def test_while_changes_continue_the_interval_grows_up_to_a_limit() -> None:
    updates = quiet()
    published, now = [], 1.0
    for step in range(4_000):
        now = 1.0 + step / 4_000
        if updates.take(changed(1, 8 + step), now):
            published.append(now)
        updates.check_invariants()
    intervals = [later - earlier for earlier, later in pairwise(published)]
    assert intervals[0] < 1.1 * SHORTEST_S and max(intervals) < 1.1 * MAX_INTERVAL_S
    assert intervals == sorted(intervals[:5]) + intervals[5:] and len(published) < 20
    updates.take(changed(1, 9_000), now + 0.5)
    assert updates.take(changed(2, 1), now + 1), "at once again after a quiet time"
    assert updates.take(changed(2, 2), now + 1 + 1.1 * SHORTEST_S)


def test_a_change_that_was_undone_is_not_published() -> None:
    updates = quiet()
    updates.take(changed(1, 8), 1.0)
    updates.take(changed(2, 8), 1.001)
    assert updates.due < inf
    assert updates.take(changed(1, 8), 1.002) == [] and updates.due == inf


def test_the_whole_table_includes_delayed_changes() -> None:
    updates = quiet()
    updates.take(changed(1, 8), 1.0)
    updates.take(changed(1, 9), 1.001)
    updates.all_sent(changed(1, 9), 1.002)
    assert updates.due == inf and updates.take(changed(1, 9), 2.0) == []


def test_one_node_publishes_the_changes_of_a_group() -> None:
    routes = [replace(entry, node=f"n{1 + entry.group}") for entry in ENTRIES]
    states = {"n1": "alive", "n2": "dead", "n3": "suspect"}
    published = {name: [entry.group for entry in published_by(name, routes, states)] for name in states}
    assert published == {"n1": [0, 1], "n2": [], "n3": [2]}, (
        "n1 is the first living node, so it publishes for n2"
    )


def test_the_first_live_node_publishes_for_groups_without_a_primary() -> None:
    routes = [replace(entry, node="") for entry in ENTRIES]
    states = {"n1": "dead", "n2": "alive", "n3": "alive"}
    assert published_by("n2", routes, states) == routes and published_by("n3", routes, states) == []


def test_that_a_group_is_not_served_is_not_published_at_once() -> None:
    updates = quiet()
    gone = replace(ENTRIES[0], state="starting", view=2, endpoint="", reason="it has not attached yet")
    assert updates.take([gone, *ENTRIES[1:]], 1.0) == []
    back = replace(ENTRIES[0], view=2, grant=9)
    assert updates.take([back, *ENTRIES[1:]], 1.001) == [back]
