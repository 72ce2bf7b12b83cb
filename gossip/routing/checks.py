"""Tests what a primary on this node would need, for `partial_outages`. No I/O; times are in seconds.

A primary's trouble does not show that another node would do better. So when a process anywhere reports
trouble, every node runs the matching test and publishes its result, and repeats it until no node fails it.
A healthy cluster opens no connection for this.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from math import inf

from msgspec import Struct

from connserver.cluster.admin_api.recovery import ArchiveFailed, GroupArchive, Pending
from connserver.cluster.messages import CheckResults, RouteEntry
from connserver.cluster.states import CpuStateName
from gossip.membership.cluster_state import ClusterState
from gossip.routing.table import READY, SERVING

INTERVAL_S = 1.0
MAX_PROBED_GROUPS = 64
"""Each port takes a thread. Further groups are tested once these have moved."""
CPU_SAMPLES = 6
STARVED_SHARE = 0.75
"""A worker is starved if it is kept from running for this share of the time. Time in which it computes or
blocks does not count, because its plugins would do the same on any node."""
RECOVERED_SHARE = 0.5
"""It remains starved down to this share, so that noise in the samples does not postpone a handoff."""
SPARE_CORES = 0.5
"""The idle CPU that a machine needs to relieve a starved worker."""


class Probes(Struct, frozen=True):
    """The I/O behind the tests: `PortProbe.problem`, functions of `connserver.system`, and `LogShell`'s."""

    port: Callable[[str], str | None] = lambda endpoint: ""
    cpu_wait: Callable[[int], tuple[float, bool]] = lambda pid: (0.0, False)
    idle_cpu_s: Callable[[], float] = lambda: 0.0
    cores: int = 0
    """The CPU cores that this node may use; 0 if unknown."""
    stalled_groups: Callable[[], list[int]] = list


NO_PROBES = Probes()


class _CpuSample(Struct, frozen=True):
    at: float
    idle_s: float
    waits: dict[int, tuple[float, bool]]
    """By pid: the total seconds that a worker has waited for a CPU, and whether it is suspended."""


class Checks:
    """Keeps `results` up to date for this node's record."""

    def __init__(
        self, read_archive: Callable[[int], GroupArchive | Pending | ArchiveFailed], probes: Probes
    ) -> None:
        self.results = CheckResults()
        self.disconnected: set[int] = set()
        """Served groups whose primary is missed by a gateway or worker, or misses another primary."""
        self.starved: dict[int, bool] = {}
        """The groups whose worker on this node is starved, and whether that is because it is suspended."""
        self._read_archive = read_archive
        self._probes = probes
        self._samples: deque[_CpuSample] = deque(maxlen=CPU_SAMPLES)
        self._checked_at = -inf

    def update(
        self, cluster: ClusterState, routes: Sequence[RouteEntry], now: float, *, offers_cpu: bool
    ) -> bool:
        """Run the tests if they are due. Returns whether they were."""
        if now - self._checked_at < INTERVAL_S or len(cluster.states) == 1:
            return False
        self._checked_at, self.disconnected = now, _disconnected(cluster, routes)
        self.results = CheckResults(
            reaches_storage=self._check_storage(cluster),
            blocked=self._check_ports(cluster, routes),
            cpu=self._check_cpu(cluster, now, offers_cpu),
            stalled=self._probes.stalled_groups(),
        )
        return True

    def _check_storage(self, cluster: ClusterState) -> bool | None:
        """Whether this node reaches the archive. None if no test is needed, or the first is pending."""
        workers = (row for record in cluster.alive.values() for row in record.workers)
        is_down = any(row.storage == "down" and row.state == SERVING for row in workers)
        # An archiver that gets no answer lags for ten seconds before it gives up.
        is_down |= any(
            row.storage == "lagging" and row.state == SERVING for row in cluster.records[cluster.node].workers
        )
        if not is_down and all(each.reaches_storage is not False for each in cluster.checks.values()):
            return None
        state = self._read_archive(0)
        if isinstance(state, Pending):
            return self.results.reaches_storage
        return isinstance(state, GroupArchive) and not state.is_foreign

    def _check_ports(self, cluster: ClusterState, routes: Sequence[RouteEntry]) -> list[tuple[int, str]]:
        failed = {group for each in cluster.checks.values() for group, _ in each.blocked}
        # A group that may move for another reason must not end up behind a blocked port.
        impaired = {
            name
            for name, each in cluster.checks.items()
            if each.reaches_storage is False or each.cpu == "starved"
        }
        movable = [entry.group for entry in routes if entry.node in impaired]
        groups = {*[*sorted(self.disconnected), *movable, *sorted(failed)][:MAX_PROBED_GROUPS]}
        peers = cluster.alive.keys() - {cluster.node, *cluster.cut_from.get(cluster.node, ())}
        return [
            (entry.group, name)
            for entry in routes
            if entry.group in groups
            for name in entry.replicas
            if name in peers and self._is_blocked(cluster, entry.group, name)
        ]

    def _is_blocked(self, cluster: ClusterState, group: int, node: str) -> bool:
        """The kernel accepts connections however busy a worker is, so overload does not fail this test."""
        worker = cluster.worker(node, group)
        if worker is None or worker.state == "gone" or not worker.endpoint.startswith("tcp://"):
            return False
        problem = self._probes.port(worker.endpoint)
        # None means that the probe has no result yet, so the previous one stands.
        return (group, node) in self.results.blocked if problem is None else bool(problem)

    def _check_cpu(self, cluster: ClusterState, now: float, offers_cpu: bool) -> CpuStateName:
        """Update `starved`, and return this node's CPU state. It is empty unless the node is starved, or
        `offers_cpu` while a worker in the cluster is."""
        is_needed = cluster.has_starved_worker
        groups = {
            row.pid: row.group
            for row in cluster.records[cluster.node].workers
            if row.state == SERVING or (is_needed and row.state == "ready")
        }
        last = _CpuSample(now, self._probes.idle_cpu_s(), {pid: self._probes.cpu_wait(pid) for pid in groups})
        self._samples.append(last)
        first = self._samples[0]
        before = self.starved
        self.starved = {}
        for pid, group in groups.items():
            waits = [sample.waits[pid] for sample in self._samples if pid in sample.waits]
            if len(waits) == CPU_SAMPLES:
                waiting = (waits[-1][0] - waits[0][0]) / (now - first.at)
                suspended = sum(is_suspended for _, is_suspended in waits) / CPU_SAMPLES
                threshold = RECOVERED_SHARE if group in before else STARVED_SHARE
                if waiting + suspended >= threshold:
                    self.starved[group] = suspended > waiting
        if self.starved:
            return "starved"
        if not (is_needed and offers_cpu):
            return ""
        return "spare" if last.idle_s - first.idle_s > SPARE_CORES * (now - first.at) else "busy"


def _disconnected(cluster: ClusterState, routes: Sequence[RouteEntry]) -> set[int]:
    groups: set[int] = set()
    for record in cluster.alive.values():
        groups.update(*(row.missing for row in record.gateways))
        groups.update(
            *([row.group, *row.missing] for row in record.workers if row.missing and row.state == SERVING)
        )
    return {entry.group for entry in routes if entry.group in groups and entry.state == READY}
