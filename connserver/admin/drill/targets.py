"""Selects the processes that a drill kills, and the rooms and gateways that its sessions use. No I/O."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

from connserver.cluster.admin_api.status import Status
from connserver.errors import ClusterError
from connserver.protocol.ids import Groups, named_id
from connserver.protocol.names import DRILL_ROOM_PREFIX

KillTarget: TypeAlias = Literal["worker", "gossip", "node", "gateway"]
NODE_ROLES: Final = ("gossip", "worker", "gateway")
"""Roles of processes that belong to one node; the others serve the whole host."""


@dataclass(frozen=True, slots=True)
class Victim:
    """The processes to kill, as (name, pid), and the partition groups whose rooms the drill uses."""

    node: str
    processes: tuple[tuple[str, int], ...]
    groups: tuple[int, ...]
    gateway: str = ""
    """The endpoint, if only a gateway is killed."""

    @property
    def names(self) -> list[str]:
        """The names of the processes."""
        return [name for name, _ in self.processes]


def health_problem(status: Status) -> str | None:
    """Return why the cluster might not survive a drill, or None."""
    for node in status.nodes:
        if node.state != "alive":
            return f"node {node.name} is {node.state}"
    for group in status.groups:
        if group.state != "ready":
            return f"group {group.id} is {group.state}: {group.reason}"
        for member in group.members:
            if member.status != "normal" or not member.ready:
                return f"the replica of group {group.id} on {member.node} is not ready to take over"
    for row in status.processes:
        if row.state != "ready":
            return f"{row.name} is in state {row.state}"
    return None


def choose_victim(status: Status, kill: KillTarget, group: int | None) -> Victim:
    """Select the processes to kill, on the node that is primary of a group."""
    groups = {row.id: row for row in status.groups}
    target_group = min(groups) if group is None else group
    if target_group not in groups:
        raise ClusterError(f"there is no partition group {target_group}; the groups are 0 to {max(groups)}")
    node = groups[target_group].primary
    led_groups = tuple(number for number, row in groups.items() if row.primary == node)
    rows = [row for row in status.processes if row.node == node and row.role in NODE_ROLES]
    gateways = [row for row in rows if row.role == "gateway"]
    if kill == "gateway" and not gateways:
        gateways = [row for row in status.processes if row.role == "gateway"]
    killed = {
        "worker": [row for row in rows if row.name == f"w-{node}-{target_group}"],
        "gossip": [row for row in rows if row.role == "gossip"],
        "gateway": gateways[:1],
        "node": rows,
    }[kill]
    if not killed:
        raise ClusterError(f"there is no {kill} to kill on {node}; see `cs-cluster status`")
    return Victim(
        node=killed[0].node,
        processes=tuple((row.name, row.pid) for row in killed),
        groups=(target_group,) if kill == "worker" else led_groups,
        gateway=killed[0].endpoint if kill == "gateway" else "",
    )


def gateways_of(status: Status, victim: Victim) -> tuple[list[str], list[str]]:
    """Return the gateways for senders, and those for witnesses, which must survive the kill.

    If only a gateway is killed, all senders connect to it first; otherwise they use all gateways.
    """
    rows = [(row.node, row.endpoint) for row in status.gateways]
    if not rows:
        raise ClusterError("no gateway has reported; see `cs-cluster status`")
    dying = {victim.gateway} if victim.gateway else set()
    if any(name.startswith("gw-") for name, _ in victim.processes):
        dying |= {endpoint for node, endpoint in rows if node == victim.node and not victim.gateway}
    endpoints = [endpoint for _, endpoint in rows]
    surviving = [endpoint for endpoint in endpoints if endpoint not in dying]
    if not surviving:
        raise ClusterError("the cluster has no other gateway where clients could resume; add a second one")
    first = [victim.gateway] if victim.gateway else endpoints
    return first, surviving


def room_names(run_id: str, count: int, affected: Sequence[int], groups: Groups) -> list[str]:
    """Return the names of `count` rooms that belong to the `affected` groups, in round-robin order."""
    candidates = (f"{DRILL_ROOM_PREFIX}{run_id}-{number}" for number in itertools.count())
    return [
        next(name for name in candidates if groups.of(named_id("room", name)) == group)
        for group in itertools.islice(itertools.cycle(affected), count)
    ]
