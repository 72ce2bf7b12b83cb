"""The latest periodic reports from this node's gateways and from its host's supervisor and notifier.

Invariant: a report that is not repeated expires. No I/O; times are in monotonic seconds.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from msgspec import Struct, field

from connserver.cluster.messages import (
    GatewayReport,
    NotifierReport,
    OperationRecord,
    ProcessRecord,
    ProcessTable,
)
from connserver.limits import GATEWAYS_PER_NODE, REPORT_TIMEOUT_MS
from gossip.membership.membership import Membership, NodeState
from gossip.workers.worker_processes import Urgency

HOST_REPORTERS = 3
"""The number of nodes of a host that publish its whole process table."""
STUCK_S = 15.0
"""A gateway that is silent for this long is not expected to recover."""
NOTIFIER_TIMEOUT_S = 45.0
"""Longer than a notifier waits for its requests, so that no other takes over in the middle of one."""


class LocalReports(Struct):
    """`gateway` and `table` process the reports, and raise ValueError for an invalid one."""

    names: Collection[str]
    processes: list[ProcessRecord] = field(default_factory=list)
    storage: dict[str, Any] = field(default_factory=dict)
    low_disk: str = ""
    low_memory: str = ""
    replaced_library: str = ""
    outdated: Collection[str] = ()
    """Nodes that must restart for changed settings of this host."""
    task: OperationRecord | None = None
    notifier: NotifierReport | None = None
    _notifier_at: float = 0.0
    _gateways: dict[str, tuple[float, GatewayReport]] = field(default_factory=dict)
    _silent: dict[str, GatewayReport] = field(default_factory=dict)
    """The last reports of gateways that have fallen silent and may still run."""
    _silent_since: dict[str, float] = field(default_factory=dict)
    _supervisor_at: float | None = None

    def gateway(self, report: GatewayReport, now: float) -> Urgency:
        """Store a gateway's report."""
        known = self._gateways.get(report.name)
        if known is None and len(self._gateways) >= GATEWAYS_PER_NODE:
            raise ValueError(f"more than {GATEWAYS_PER_NODE} gateways")
        self._gateways[report.name] = now, report
        self._silent.pop(report.name, None)
        if known is None or _state(known[1]) != _state(report):
            return Urgency.STATE
        return Urgency.NONE if known[1] == report else Urgency.NUMBERS

    def table(self, report: ProcessTable, now: float) -> Urgency:
        """Store the supervisor's report, without nodes of other clusters."""
        rows = [row for row in report.processes if row.node in self.names]
        shortages = report.low_disk, report.low_memory
        is_changed = rows != self.processes or report.storage != self.storage
        is_changed |= shortages != (self.low_disk, self.low_memory)
        is_changed |= report.task != self.task
        self.low_disk, self.low_memory = shortages
        self.task = report.task
        self.replaced_library = report.replaced_library
        self.processes, self.storage, self.outdated = rows, report.storage, report.outdated
        self._supervisor_at = now
        self._silent = {row.name: row for row in self.hung_gateways()}
        return Urgency.STATE if is_changed else Urgency.NONE

    def store_notifier(self, report: NotifierReport, now: float) -> Urgency:
        """Store the notifier's report."""
        before, self.notifier, self._notifier_at = self.notifier, report, now
        return Urgency.NONE if report == before else Urgency.AT_ONCE

    @property
    def host_node(self) -> str:
        """The node that represents the host in alerts, so that all nodes of a host raise identical ones."""
        return next((row.node for row in self.processes if row.role == "supervisor"), "")

    def published_processes(self, membership: Membership) -> list[ProcessRecord]:
        """The rows for this node's record: all on the host's first live nodes, otherwise only its own.

        If all nodes of a host published all rows, each process that starts would change all their records.
        """
        earlier = {row.node for row in self.processes if row.node < membership.node}
        if sum(membership.state(name) is NodeState.ALIVE for name in earlier) < HOST_REPORTERS:
            return self.processes
        return [row for row in self.processes if row.node == membership.node]

    def gateways(self) -> list[GatewayReport]:
        """The gateways that report, by name."""
        return [self._gateways[name][1] for name in sorted(self._gateways)]

    def tick(self, now: float) -> bool:
        """Expire the reports that were not repeated in time. Returns whether there were any."""
        limit_s = REPORT_TIMEOUT_MS / 1000
        silent = [name for name, (at, _) in self._gateways.items() if now - at >= limit_s]
        for name in silent:
            self._silent_since[name], self._silent[name] = self._gateways.pop(name)
        if self.supervisor_silent(now) and self.processes:
            self.processes, self.storage, self.task = [], {}, None
            self.low_disk = self.low_memory = self.replaced_library = ""
            return True
        if self.notifier and now - self._notifier_at >= NOTIFIER_TIMEOUT_S:
            self.notifier = None
            return True
        return bool(silent)

    def hung_gateways(self) -> list[GatewayReport]:
        """Gateways that have fallen silent although their supervisor reports that they run."""
        running = {(row.name, row.pid) for row in self.processes if row.state == "ready"}
        return [row for name, row in sorted(self._silent.items()) if (name, row.pid) in running]

    def take_stuck_gateways(self, now: float) -> list[GatewayReport]:
        """Gateways that have hung for STUCK_S. Each is returned again only after another STUCK_S."""
        if not self._silent:
            return []
        stuck = [row for row in self.hung_gateways() if now - self._silent_since[row.name] >= STUCK_S]
        self._silent_since.update((row.name, now) for row in stuck)
        return stuck

    def supervisor_silent(self, now: float) -> bool:
        """Whether the supervisor has reported before and does not any more."""
        at = self._supervisor_at
        return at is not None and now - at >= REPORT_TIMEOUT_MS / 1000

    def discount_pause(self, late_s: float) -> None:
        """Discount `late_s` seconds for which this process was blocked, so they do not count as silence."""
        self._gateways = {name: (at + late_s, row) for name, (at, row) in self._gateways.items()}
        self._silent_since = {name: at + late_s for name, at in self._silent_since.items()}
        if self._supervisor_at is not None:
            self._supervisor_at += late_s


def _state(row: GatewayReport) -> tuple[object, ...]:
    return row.pid, row.endpoint, row.problem, row.advice, row.is_busy
