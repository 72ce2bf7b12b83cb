"""Reports crashes of workers to the primaries of their groups, if these do not have them in their logs.

These are crashes while no gossip process was running, or after the group had moved to another node. A
primary must know of a crash before it executes requests, or it would run the one that crashed the other
workers. So all nodes have the unreported crashes of all others in their node records, and each reports them
to its own worker together with the grant. A crash is reported until it is answered, and to each new primary
at once; the worker recognises a repetition. Pure; times in monotonic seconds.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from connserver.cluster.activity_page import WorkerCrash
from connserver.cluster.messages import NodeRecord, RouteEntry
from connserver.limits import ADMIN_FORWARD_MS
from gossip.routing.table import READY

REPEAT_S = ADMIN_FORWARD_MS / 1000
"""Until the same primary gets a report again. By then it has answered, or will not."""


class UnreportedCrashes:
    """`own`: those that this node found on its disk."""

    def __init__(self, node: str, own: Iterable[WorkerCrash]) -> None:
        self._node = node
        self._own = {crash.worker: crash for crash in own}
        self._answered: set[int] = set()
        self._sent: dict[int, tuple[tuple[int, int, int], float]] = {}

    def add(self, crashes: Iterable[WorkerCrash]) -> None:
        """Further ones of this node."""
        self._own |= {crash.worker: crash for crash in crashes}

    def all(self) -> list[WorkerCrash]:
        """For this node's record."""
        return list(self._own.values())

    def due(
        self, records: Iterable[NodeRecord], routes: Sequence[RouteEntry], now: float
    ) -> list[WorkerCrash]:
        """The crashes to report to the primaries of their groups now.

        Those in a group that this node does not know yet wait until it does.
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
        """A primary has committed this crash. Returns it if it is one of this node's."""
        self._answered.add(worker)
        return self._own.pop(worker, None)
