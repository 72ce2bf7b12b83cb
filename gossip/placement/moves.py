"""Finds the partition group that must move next, after the nodes of the cluster have changed. Pure.

This follows from the nodes in force and from those that hold the groups now. So it is stored nowhere, all
gossip processes find the same group, and a move that was interrupted goes on by itself.

* A group has three nodes. If fewer than three can hold groups, one of them has all groups.
* Groups are spread evenly, and no more copies are made than that needs. In a cluster that is not kept `even`,
  they stay where they are as long as these nodes can hold them.
* A node that is away keeps what it has, and gets nothing.
* One group moves at a time, because a move costs its clients a handoff, and the nodes a copy.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence

from gossip.consensus.protocol import ReplicaNodes

REPLICAS = 3
"""Replicas of a group: if one node fails, the other two are still a majority."""

Move = tuple[int, ReplicaNodes]
"""A group and its next nodes. The first one leads it."""


def next_move(
    groups: Sequence[ReplicaNodes], nodes: Sequence[str], able: Collection[str], *, even: bool = True
) -> Move | None:
    """The group that moves now, or None if all are where they should be.

    `groups`: the present nodes of each group. `nodes`: those that may hold groups, in the order of the file.
    `able`: those that can take one now.
    """
    held = Counter(dict.fromkeys(nodes, 0))
    held.update(name for present in groups for name in present if name in held)
    found = _repair(groups, nodes, able, held) or (_spread(groups, nodes, able, held) if even else None)
    return found and (found[0], _led(groups, found[0], found[1], nodes))


def all_moves(
    groups: Sequence[ReplicaNodes], nodes: Sequence[str], able: Collection[str], *, even: bool = True
) -> Iterator[Move]:
    """The moves until all groups are where they should be, one after the other."""
    placed = list(groups)
    while move := next_move(placed, nodes, able, even=even):
        yield move
        placed[move[0]] = move[1]


def _repair(
    groups: Sequence[ReplicaNodes], nodes: Sequence[str], able: Collection[str], held: Counter[str]
) -> Move | None:
    """The first group that has too few or too many nodes, or one that must not hold groups."""
    count = REPLICAS if len(nodes) >= REPLICAS else 1
    preferred = sorted(nodes, key=held.__getitem__)
    if count == 1:  # the same one for all groups
        preferred = sorted(nodes, key=lambda name: (-held[name], name not in able))[:1]
    for group, present in enumerate(groups):
        kept = [name for name in present if name in preferred]
        if len(kept) == len(present) == count:
            continue
        taking = [name for name in preferred if name in able and name not in kept]
        chosen = (*kept, *taking)[:count]
        if len(chosen) == count:
            return group, chosen
    return None


def _spread(
    groups: Sequence[ReplicaNodes], nodes: Sequence[str], able: Collection[str], held: Counter[str]
) -> Move | None:
    """A group of the node with the most groups, for the one with the fewest, if they differ by two."""
    takers = [name for name in nodes if name in able]
    if len(nodes) < REPLICAS or not takers:
        return None
    taker, giver = min(takers, key=held.__getitem__), max(nodes, key=held.__getitem__)
    if held[giver] - held[taker] < 2:
        return None
    for group, present in enumerate(groups):
        if giver in present and taker not in present and len(present) == REPLICAS:
            return group, (*(name for name in present if name != giver), taker)
    return None


def _led(
    groups: Sequence[ReplicaNodes], group: int, chosen: ReplicaNodes, nodes: Sequence[str]
) -> ReplicaNodes:
    """The chosen nodes, with one in front that does not lead more groups than the others."""
    leads = Counter(present[0] for other, present in enumerate(groups) if other != group)
    if chosen[0] == groups[group][0] and leads[chosen[0]] < -(-len(groups) // len(nodes)):
        return chosen
    leader = min(chosen, key=leads.__getitem__)
    return (leader, *(name for name in chosen if name != leader))
