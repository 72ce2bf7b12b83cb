"""Describes this node's machine for its record: its CPU cores, and whether one is free. No I/O."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from connserver.cluster.messages import MachineRecord
from connserver.runtime.utilization import CALM_AFTER_S, Threshold
from gossip.membership.cluster_state import ClusterState

INTERVAL_S: Final = 2.0
FULL_BELOW_CORES: Final = 0.5
FREE_FROM_CORES: Final = 0.8
FULL_AFTER_S: Final = 8.0
"""Less than a process needs to count as busy, so that its alert begins with the right remedy."""


class Machine:
    """Keeps `record` up to date. `idle_cpu_s()` sums the idle time of all cores, or is 0 if unknown."""

    def __init__(self, cores: int, idle_cpu_s: Callable[[], float], now: float) -> None:
        self.record: MachineRecord | None = None
        self._cores = cores
        self._idle_cpu_s = idle_cpu_s
        self._idle_s = idle_cpu_s()
        self._sampled_at = now
        self._full = Threshold(
            high=cores - FULL_BELOW_CORES,
            low=cores - FREE_FROM_CORES,
            rise_s=FULL_AFTER_S,
            fall_s=CALM_AFTER_S,
        )

    def update(self, cluster: ClusterState, name: str, now: float) -> bool:
        """Return whether the record has changed. `name` is "" while the supervisor does not report."""
        if not (name and self._cores):
            return False
        if now - self._sampled_at >= INTERVAL_S:
            self._sample(cluster, name, now)
        before = self.record
        self.record = MachineRecord(name=name, cores=self._cores, is_full=self._full.is_exceeded)
        return self.record != before

    def _sample(self, cluster: ClusterState, name: str, now: float) -> None:
        elapsed_s = now - self._sampled_at
        # A container sees the idle cores of its host, even if its own processes have used up its quota.
        used_cores = _busy_percent(cluster, name) / 100
        if idle_s := self._idle_cpu_s():
            used_cores = max(used_cores, self._cores - (idle_s - self._idle_s) / elapsed_s)
        self._full.update(used_cores, elapsed_s)
        self._idle_s = idle_s
        self._sampled_at = now


def _busy_percent(cluster: ClusterState, machine: str) -> int:
    """The total utilization of a machine's primaries and gateways."""
    total = 0
    for record in cluster.alive.values():
        if record.machine is not None and record.machine.name == machine:
            total += sum(row.busy_percent or 0 for row in record.workers if row.state == "serving")
            # Standalone gateways report to this node too, but run elsewhere.
            local = {row.name for row in record.processes}
            total += sum(row.busy_percent or 0 for row in record.gateways if row.name in local)
    return total
