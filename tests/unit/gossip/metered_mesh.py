"""A mesh of any size with one group per node and default settings, which meters its gossip processes."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from connserver.cluster.codec import decode, encode
from connserver.cluster.feature_levels import KNOWN
from connserver.config.schema import ReplicationConfig
from gossip.consensus.replica_state import ReplicaTiming
from gossip.workers.log_shell import QUIESCE_AFTER_MS, WAKE_SUBMITS
from tests.unit.gossip.mesh import Mesh
from tests.unit.gossip.mesh_host import Host

STEP_S = 0.05
BOOT_STEPS = 10
"""The nodes start one after the other within this many steps."""


@dataclass
class Usage:
    """What a gossip process has received from the other nodes."""

    messages: float = 0
    size: float = 0


class MeteredMesh(Mesh):
    """Invariants are not checked, because that costs more than the work that is metered."""

    def __init__(self, nodes: int) -> None:
        super().__init__(tuple(f"n{index + 1}" for index in range(nodes)), groups=nodes)
        defaults = ReplicationConfig()
        self.log_timing = ReplicaTiming(
            heartbeat_ms=defaults.beat_ms,
            suspicion_ms=defaults.suspicion_ms,
            quiesce_after_ms=QUIESCE_AFTER_MS,
            wake_submits=WAKE_SUBMITS,
        )
        for host in self.hosts.values():
            host.level = KNOWN
        self._total = Usage()

    def measure(self, scenario: Callable[[], object]) -> Usage:
        """Run a scenario, and return the usage of the average node."""
        total = self._total = Usage()
        scenario()
        count = len(self.names)
        return Usage(total.messages / count, total.size / count)

    # --- scenarios ---

    def boot(self) -> None:
        """The first three seconds of a new cluster, after which all groups are served."""
        for step in range(BOOT_STEPS):
            for name in self.names[step::BOOT_STEPS]:
                self.start(name)
                host = self.hosts[name]
                host.machine.check_invariants = host.log.check_invariants = lambda: None
            self.run(STEP_S)
        self.run(1.5)
        for group in range(self.groups):
            for name in self.route("n1", group).replicas:
                self.attach(name, group, 10_000 + group)
        self.run(1.0)
        assert set(self.route_states("n1")) == {"ready"}

    def quiesce(self) -> None:
        """Wait until the logs have slowed their heartbeats."""
        while not all(host.log.host.quiescent for host in self.hosts.values()):
            self.run(STEP_S)

    def write(self) -> None:
        """One second in which each group commits 20 entries of 1 kB."""
        for _ in range(20):
            for group in range(self.groups):
                self.submit(self.route("n1", group).node, group, bytes(1000))
            self.run(STEP_S)

    # --- metering ---

    def _give(self, host: Host, how: str, sender: Any, message: Any) -> None:
        data = message if isinstance(message, bytes) else encode(message)
        if how != "local":
            self._total.messages += 1
            self._total.size += len(data)
        super()._give(host, how, sender, message if data is message else decode(data))
