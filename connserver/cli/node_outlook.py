"""What a change of the cluster's nodes means for its partition groups, and why it may be impossible. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from connserver.errors import ClusterError

LIVING: Final = ("alive", "suspect")


@dataclass(frozen=True, slots=True)
class Outlook:
    """`groups`: the present nodes of each group. `holders`: the nodes that may have groups. `living`: those
    nodes that run. `even`: the groups are kept evenly spread."""

    groups: Sequence[tuple[str, ...]]
    holders: Sequence[str]
    living: Collection[str]
    even: bool = True

    def after(self, *, added: str = "", removed: str = "") -> list[str]:
        """What happens if these nodes are added and removed, in sentences; ClusterError if it cannot."""
        from gossip.placement.moves import REPLICAS, all_moves

        holders = [name for name in (*self.holders, added) if name not in ("", removed)]
        if removed and not holders:
            raise ClusterError(
                f"{removed} is the only node with groups: add others first, or stop the cluster with "
                "`cs-cluster down`"
            )
        able = [name for name in holders if name in self.living or name == added]
        final = list(self.groups)
        even = self.even or len(holders) > len(self.holders)
        for group, nodes in all_moves(self.groups, holders, able, even=even):
            self._refuse_without_majority(group)
            final[group] = nodes
        self._refuse_stuck(final, removed, able)
        lines = [self._moves(name, final) for name in holders]
        if len(self.holders) >= REPLICAS > len(holders):
            lines.append(
                f"From then on {final[0][0]} has the only copy of all groups: if its machine fails, nothing "
                "is served until it is back."
            )
        elif added and len(holders) == REPLICAS - 1:
            lines.append(f"{added} serves clients, and gets groups once there are three nodes.")
        return [line for line in lines if line]

    def _moves(self, name: str, final: Sequence[tuple[str, ...]]) -> str:
        new = [group for group, nodes in enumerate(final) if name in nodes and name not in self.groups[group]]
        what = f"group {new[0]}" if len(new) == 1 else f"{len(new)} of {len(final)} groups"
        return f"{name} gets a copy of {what}." if new else ""

    def _refuse_without_majority(self, group: int) -> None:
        nodes = self.groups[group]
        lost = [name for name in nodes if name not in self.living]
        if 2 * len(lost) >= len(nodes):
            raise ClusterError(
                f"group {group} has no majority and cannot move: {' and '.join(lost)} of its nodes "
                f"({', '.join(nodes)}) must run first, or see `cs-cluster recover --help`"
            )

    def _refuse_stuck(self, final: Sequence[tuple[str, ...]], removed: str, able: Collection[str]) -> None:
        stuck = [group for group, nodes in enumerate(final) if removed in nodes]
        if stuck:
            raise ClusterError(
                f"{removed} must keep group {stuck[0]}, because only {' and '.join(able) or 'no node'} could "
                "take it, and three nodes are needed: start the others, or add a node"
            )


def refuse_lost_groups(status: Mapping[str, Any], names: Collection[str]) -> None:
    """ClusterError if groups are on living nodes that are not among these, or most of their nodes are not."""
    living = {row["name"] for row in status["nodes"] if row["state"] in LIVING}
    for row in status["groups"]:
        missing = [name for name in row["replicas"] if name not in names]
        if living.intersection(missing) or 2 * len(missing) > max(1, len(row["replicas"])):
            raise ClusterError(
                f"{missing[0]} has group {row['id']}, and cluster.toml does not name it. Nothing is changed. "
                "If the file is outdated, copy the current one or repeat `cs-cluster node add` here. To "
                f"remove the node, run `cs-cluster node remove {missing[0]}`, which moves its groups first"
            )


def outlook_of(status: Mapping[str, Any], leaving: Collection[str]) -> Outlook:
    """The outlook from an answer of `status`. `leaving`: nodes that give away their groups already."""
    return Outlook(
        groups=[tuple(row["replicas"]) for row in status["groups"]],
        holders=[row["name"] for row in status["nodes"] if row["name"] not in leaving],
        living=[row["name"] for row in status["nodes"] if row["state"] in LIVING],
        even=status["even"],
    )


def current_move(status: Mapping[str, Any]) -> str:
    """Which group moves now, and what that waits for; "" if none does."""
    for row in status["groups"]:
        if row["moving_to"]:
            return f"group {row['id']} moves to {' '.join(row['moving_to'])}: {row['move']}"
    return ""
