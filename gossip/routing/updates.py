"""Decides which changed routes to publish, and when. No I/O; times are in seconds.

Each publication wakes every process of the cluster, so with many groups their number matters:

* The first change after a quiet period is published at once. While changes continue, as when a node fails or
  a cluster starts, each publication waits a little longer to collect more of them.
* All gossip processes notice a change, but only one publishes it at once: the one on the primary's node or,
  if that is down, the first live node. The others include it in their periodic table.
* A group becoming unavailable is not published at once, because its clients can only wait.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from connserver.cluster.messages import RouteEntry
from connserver.cluster.states import LIVING, NodeStateName
from connserver.util.backoff import Backoff
from gossip.routing.table import READY
from gossip.routing.throttle import Throttle

INTERVAL_S = Backoff(0.005, 0.08)
"""Shortest and longest time between two publications."""


def published_by(
    node: str, entries: Iterable[RouteEntry], states: Mapping[str, NodeStateName]
) -> list[RouteEntry]:
    """The entries that this node publishes at once. `states`: by node in the order of the file."""
    first = next((name for name, state in states.items() if state in LIVING), node)
    publishers = {name: name if state in LIVING else first for name, state in states.items()}
    return [entry for entry in entries if publishers.get(entry.node, first) == node]


def _service(entry: RouteEntry) -> object:
    """The fields that change when a different worker serves the group."""
    return entry.era, entry.view, entry.grant, entry.endpoint


class RouteUpdates:
    """Remembers what was published last."""

    def __init__(self) -> None:
        self._sent: dict[int, object] = {}
        self._throttle = Throttle(INTERVAL_S)

    @property
    def due(self) -> float:
        """When to call `take` again for delayed changes, or inf."""
        return self._throttle.due

    def take(self, entries: Iterable[RouteEntry], now: float) -> list[RouteEntry]:
        """Select the entries that must be published now, and record them as sent."""
        served = [entry for entry in entries if entry.state == READY]
        changed = [entry for entry in served if self._sent.get(entry.group) != _service(entry)]
        if not changed:
            self._throttle.cancel()
        elif self._throttle.may_run(now):
            self._set_sent(changed)
        else:
            return []
        return changed

    def all_sent(self, entries: Iterable[RouteEntry], now: float) -> None:
        """Record that the whole table was published."""
        self._throttle.ran(now)
        self._set_sent(entries)

    def _set_sent(self, entries: Iterable[RouteEntry]) -> None:
        self._sent.update({entry.group: _service(entry) for entry in entries})

    def check_invariants(self) -> None:
        """No change is delayed for longer than it may be."""
        self._throttle.check_invariants()
