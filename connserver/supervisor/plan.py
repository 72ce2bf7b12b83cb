"""Lists the processes of a host and their start dependencies. Pure.

A node runs a worker for each partition group that it hosts or is about to receive, as reported by the gossip
processes. With one or three nodes every node hosts every group, so workers can start without waiting for the
placement.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct

from connserver.cluster.states import (
    BACKUP,
    CERTIFICATES,
    CONSOLE,
    FORK_SERVER,
    METRICS,
    NOTIFIER,
    SQL,
    STORAGE,
    WORKER,
)
lazy from connserver.config import ClusterConfig
lazy from connserver.supervisor.interface.added_gateways import AddedGateway

GroupNodes = Mapping[int, frozenset[str]]
"""The nodes that need a worker for each group."""

FULL_PLACEMENT_NODES: Final = (1, 3)
"""Cluster sizes at which every node hosts every group."""


STOP_RANKS: Final = {
    FORK_SERVER: 0,
    METRICS: 1,
    CONSOLE: 1,
    STORAGE: 1,
    "gossip": 1,
    CERTIFICATES: 1,
    SQL: 2,
    WORKER: 2,
    BACKUP: 3,  # its last step needs a snapshot, which only running workers complete
    "gateway": 4,
    NOTIFIER: 4,
}
"""The shutdown order: the highest rank stops first, and the next one when all its processes have exited."""


class ProcessSpec(Struct, frozen=True, kw_only=True):
    """One process to run.

    It starts only after each process in `after` has been ready once, and each process with the role
    `after_role` has either been ready or exited.
    """

    name: str
    role: str
    node: str
    group: int = -1
    listen: str = ""
    after: tuple[str, ...] = ()
    after_role: str = ""

    @property
    def rank(self) -> int:
        """The position in the shutdown order."""
        return STOP_RANKS[self.role]


def default_placement(config: ClusterConfig) -> GroupNodes:
    """The placement, if it follows from the number of nodes; else empty."""
    names = frozenset(node.name for node in config.nodes)
    if len(names) not in FULL_PLACEMENT_NODES or any(node.leaving for node in config.nodes):
        return {}
    return dict.fromkeys(range(config.cluster.partition_groups), names)


def plan(
    config: ClusterConfig, placement: GroupNodes, added: Sequence[AddedGateway] = (), console: str = ""
) -> tuple[ProcessSpec, ...]:
    """Return this host's processes in start order. `console` is the console's address, or "" for none."""
    here = config.host_nodes
    specs = [
        ProcessSpec(name=FORK_SERVER, role=FORK_SERVER, node=here[0].name),
        ProcessSpec(name=STORAGE, role=STORAGE, node=here[0].name),
    ]
    specs += [ProcessSpec(name=f"g-{node.name}", role="gossip", node=node.name) for node in here]
    specs += [
        ProcessSpec(
            name=f"w-{node.name}-{group}",
            role=WORKER,
            node=node.name,
            group=group,
            after=(STORAGE, f"g-{node.name}"),
        )
        for group in sorted(placement)
        for node in here
        if node.name in placement[group]
    ]
    gateways = [
        (f"gw-{node.name}-{index}", node.name, str(endpoint))
        for node in here
        for index, endpoint in enumerate(node.gateways)
    ]
    names = {node.name for node in here}
    gateways += [(gateway.name, gateway.node, gateway.listen) for gateway in added if gateway.node in names]
    specs += [
        ProcessSpec(
            name=name, role="gateway", node=node, listen=listen, after=(f"g-{node}",), after_role=WORKER
        )
        for name, node, listen in gateways
    ]
    if config.metrics.listen:
        specs.append(ProcessSpec(name=METRICS, role=METRICS, node=here[0].name, listen=config.metrics.listen))
    if config.storage.sql_views:
        specs.append(ProcessSpec(name=SQL, role=SQL, node=here[0].name, after=(STORAGE,)))
    if config.obtains_certificate:
        specs.append(ProcessSpec(name=CERTIFICATES, role=CERTIFICATES, node=here[0].name))
    if config.backup.every_hours:
        specs.append(
            ProcessSpec(name=BACKUP, role=BACKUP, node=here[0].name, after=(STORAGE,), after_role="gateway")
        )
    if config.alerts.files:
        specs.append(ProcessSpec(name=NOTIFIER, role=NOTIFIER, node=here[0].name))
    if console:
        specs.append(ProcessSpec(name=CONSOLE, role=CONSOLE, node=here[0].name, listen=console))
    return tuple(specs)
