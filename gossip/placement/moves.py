"""Rebalancing: finds the next partition group to move after the cluster's nodes have changed. No I/O.

The result depends only on the active list of nodes and the current placement. It is stored nowhere, all
gossip processes choose the same group, and an interrupted move resumes by itself.

* A group has three replicas. If fewer than three nodes can hold groups, one node holds them all.
* Groups are spread evenly, with as little copying as possible. In a cluster that is not kept `even`, they
  stay where they are for as long as their nodes can hold them.
* A node that is offline keeps its replicas and gets no new ones.
* One group moves at a time, because a move costs its clients a handoff and the nodes a copy of the log.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from math import ceil

from gossip.consensus.protocol import ReplicaNodes

REPLICAS = 3
"""Replicas of a group: if one node fails, the other two are still a majority."""

Move = tuple[int, ReplicaNodes]
"""A group and its target nodes, the intended primary first."""


def next_move(
    groups: Sequence[ReplicaNodes], nodes: Sequence[str], able: Collection[str], *, even: bool = True
) -> Move | None:
    """The group to move now, or None if all are where they belong.

    `groups` has each group's current nodes. `nodes` are those that may hold groups, in the order of
    cluster.toml, and `able` those that can take one now.
    """
    held = Counter(dict.fromkeys(nodes, 0))
    held.update(name for present in groups for name in present if name in held)
    move = _repair(groups, nodes, able, held)
    if move is None and even:
        move = _spread(groups, nodes, able, held)
    if move is None:
        return None
    group, targets = move
    return group, _with_primary_first(groups, group, targets, nodes)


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
    allowed = {*preferred}
    for group, present in enumerate(groups):
        staying = [name for name in present if name in allowed]
        if len(staying) == len(present) == count:
            continue
        candidates = [name for name in preferred if name in able and name not in staying]
        chosen = (*staying, *candidates)[:count]
        if len(chosen) == count:
            return group, chosen
    return None


def _spread(
    groups: Sequence[ReplicaNodes], nodes: Sequence[str], able: Collection[str], held: Counter[str]
) -> Move | None:
    """Move a group from the node with the most to the node with the fewest, if they differ by two or more."""
    recipients = [name for name in nodes if name in able]
    if len(nodes) < REPLICAS or not recipients:
        return None
    recipient = min(recipients, key=held.__getitem__)
    donor = max(nodes, key=held.__getitem__)
    if held[donor] - held[recipient] < 2:
        return None
    for group, present in enumerate(groups):
        if donor in present and recipient not in present and len(present) == REPLICAS:
            return group, (*(name for name in present if name != donor), recipient)
    return None


def _with_primary_first(
    groups: Sequence[ReplicaNodes], group: int, chosen: ReplicaNodes, nodes: Sequence[str]
) -> ReplicaNodes:
    """Order the chosen nodes so that the first, the primary, does not lead more than its share of groups."""
    leads = Counter(present[0] for other, present in enumerate(groups) if other != group)
    fair_share = ceil(len(groups) / len(nodes))
    keeps_primary = chosen[0] == groups[group][0]
    if keeps_primary and leads[chosen[0]] < fair_share:
        return chosen
    leader = min(chosen, key=leads.__getitem__)
    return (leader, *(name for name in chosen if name != leader))
