"""How many partition groups suit a cluster's machines, and which nodes should lead them. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

CORES_PER_GROUP: Final = 2
"""One for its primary, and one for its share of the backups, gateways, gossip processes and PostgreSQL."""
MAX_SUGGESTED_GROUPS: Final = 64


def suggested_groups(initial: int, cores: Sequence[int]) -> int:
    """The number of groups for machines with these `cores`, in a cluster that began with `initial` groups.

    Splits halve, so only a doubling makes the largest group smaller. Every machine leads as many groups as
    the smallest one.
    """
    usable = min(min(cores) * len(cores) // CORES_PER_GROUP, MAX_SUGGESTED_GROUPS)
    count = initial
    while 2 * count <= usable:
        count *= 2
    return count


def primaries_in_turn(groups: Sequence[Sequence[str]]) -> list[str]:
    """For each group, the first of its nodes that leads the fewest of the groups before it."""
    leads = Counter[str]()
    primaries = []
    for nodes in groups:
        primaries.append(min(nodes, key=leads.__getitem__, default=""))
        leads[primaries[-1]] += 1
    return primaries


def preferred_primaries(groups: Sequence[Sequence[str]]) -> list[str]:
    """For each group, the node that should lead it: its first, unless that would lead too many.

    Both halves of a split have the same first node. The result depends only on the placement, so it is the
    same after any restart or failover.
    """
    primaries = [nodes[0] if nodes else "" for nodes in groups]
    while move := better_primary(groups, primaries):
        group, node = move
        primaries[group] = node
    return primaries


def better_primary(groups: Sequence[Sequence[str]], primaries: Sequence[str]) -> tuple[int, str] | None:
    """A group, and one of its nodes that leads at least two groups fewer than its primary's; else None."""
    leads = Counter(primaries)
    for group in reversed(range(len(groups))):
        idlest = min(groups[group], key=leads.__getitem__, default=primaries[group])
        if leads[primaries[group]] - leads[idlest] > 1:
            return group, idlest
    return None
