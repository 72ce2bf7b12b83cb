"""Reports crashes of workers to their groups' primaries, if the crashes are not in the groups' logs.

That is the case for crashes while no gossip process was running, or after the primary had moved to another
node. A primary must know of a crash before it executes requests, or it would rerun the request that crashed
the other worker. Every node therefore publishes its unreported crashes in its record, and each node reports
them to its own worker together with the grant. A crash is reported until it is acknowledged, and at once to
each new primary; the worker recognises duplicates. No I/O; times are in monotonic seconds.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from connserver.cluster.activity_page import WorkerCrash
from connserver.cluster.messages import NodeRecord, RouteEntry
from connserver.limits import ADMIN_FORWARD_MS
from gossip.routing.table import READY

REPEAT_S = ADMIN_FORWARD_MS / 1000
"""The retry interval for the same primary. By then it has either answered or never will."""


class UnreportedCrashes:
    """`own` are the crashes that this node found on its disk."""

    def __init__(self, node: str, own: Iterable[WorkerCrash]) -> None:
        self._node = node
        self._own = {crash.worker: crash for crash in own}
        self._answered: set[int] = set()
        self._sent: dict[int, tuple[tuple[int, int, int], float]] = {}

    def add(self, crashes: Iterable[WorkerCrash]) -> None:
        """Add further crashes of this node's workers."""
        self._own |= {crash.worker: crash for crash in crashes}

    def all(self) -> list[WorkerCrash]:
        """This node's unreported crashes, for its record."""
        return list(self._own.values())

    def due(
        self, records: Iterable[NodeRecord], routes: Sequence[RouteEntry], now: float
    ) -> list[WorkerCrash]:
        """The crashes to report to their groups' primaries now.

        A crash in a group that this node does not know yet waits until it does.
        """
        shown = {crash.worker: crash for record in records for crash in record.crashes}
        self._answered &= shown.keys()
        known = {
            worker: crash
            for worker, crash in (shown | self._own).items()
            if crash.group < len(routes) and (worker in self._own or routes[crash.group].node == self._node)
        }
        self._sent = {worker: sent for worker, sent in self._sent.items() if worker in known}
        return [
            crash
            for worker, crash in known.items()
            if worker not in self._answered and self._may_send(worker, routes[crash.group], now)
        ]

    def _may_send(self, worker: int, entry: RouteEntry, now: float) -> bool:
        primary = entry.era, entry.view, entry.grant
        before, at = self._sent.get(worker, (None, now))
        if entry.state != READY or (before == primary and now - at < REPEAT_S):
            return False
        self._sent[worker] = primary, now
        return True

    def answered(self, worker: int) -> WorkerCrash | None:
        """Record that a primary has committed a crash. Returns the crash if it is one of this node's."""
        self._answered.add(worker)
        return self._own.pop(worker, None)
