"""Predicts how a change of the nodes moves the partition groups, or why it is impossible. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from connserver.admin.status import live_nodes
from connserver.cluster.admin_api.status import Status
from connserver.errors import ClusterError
lazy from gossip.interface import REPLICAS, all_moves


@dataclass(frozen=True, slots=True)
class Forecast:
    """The placement before a change. `groups` has the nodes of each group, and `holders` the nodes that may
    have groups. With `even`, the groups are kept evenly spread."""

    groups: Sequence[tuple[str, ...]]
    holders: Sequence[str]
    live: Collection[str]
    even: bool = True

    def after(self, *, added: str = "", removed: str = "") -> list[str]:
        """Describe the effects of adding and removing these nodes. Raises ClusterError if impossible."""
        holders = [name for name in (*self.holders, added) if name not in ("", removed)]
        if removed and not holders:
            raise ClusterError(
                f"{removed} is the only node with groups: add others first, or stop the cluster with "
                "`cs-cluster down`"
            )
        available = [name for name in holders if name in self.live or name == added]
        final = list(self.groups)
        even = self.even or len(holders) > len(self.holders)
        for group, nodes in all_moves(self.groups, holders, available, even=even):
            self._refuse_without_majority(group)
            final[group] = nodes
        self._refuse_stuck(final, removed, available)
        lines = [self._describe_moves(name, final) for name in holders]
        if len(self.holders) >= REPLICAS > len(holders):
            lines.append(
                f"From then on {final[0][0]} has the only replica of all groups: if its machine fails, "
                "nothing is served until it is back."
            )
        elif added and len(holders) == REPLICAS - 1:
            lines.append(f"{added} serves clients, and gets groups once there are three nodes.")
        return [line for line in lines if line]

    def _describe_moves(self, name: str, final: Sequence[tuple[str, ...]]) -> str:
        new = [group for group, nodes in enumerate(final) if name in nodes and name not in self.groups[group]]
        what = f"group {new[0]}" if len(new) == 1 else f"{len(new)} of {len(final)} groups"
        return f"{name} gets a replica of {what}." if new else ""

    def _refuse_without_majority(self, group: int) -> None:
        nodes = self.groups[group]
        lost = [name for name in nodes if name not in self.live]
        if 2 * len(lost) >= len(nodes):
            raise ClusterError(
                f"group {group} has no majority and cannot move: {' and '.join(lost)} of its nodes "
                f"({', '.join(nodes)}) must be started first, or see `cs-cluster recover --help`"
            )

    def _refuse_stuck(
        self, final: Sequence[tuple[str, ...]], removed: str, available: Collection[str]
    ) -> None:
        stuck = [group for group, nodes in enumerate(final) if removed in nodes]
        if stuck:
            raise ClusterError(
                f"{removed} must keep group {stuck[0]}, because only {' and '.join(available) or 'no node'} "
                "could take it, and three nodes are needed: start the others, or add a node"
            )


def forecast_from(status: Status, leaving: Collection[str]) -> Forecast:
    """Start a forecast from the current placement. The nodes in `leaving` are already being drained."""
    return Forecast(
        groups=[tuple(group.replicas) for group in status.groups],
        holders=[node.name for node in status.nodes if node.name not in leaving],
        live=live_nodes(status),
        even=status.even,
    )
