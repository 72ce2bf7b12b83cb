"""Which nodes hold replicas of each partition group, and the id of their cluster.

One node computes the initial placement at the cluster's first start (see `gossip.bootstrap`). From then on
the replicas are the authority on their configuration, and each gossip process tracks what they report. Its
stored placement applies to groups whose replicas it cannot hear.

Invariant: the cluster id is random and permanent, so it distinguishes two clusters with the same
cluster.toml.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from hashlib import blake2b
from typing import Final

from msgspec import Struct

from connserver.cluster.messages import GroupPosition
from connserver.cluster.states import ABLE
from connserver.protocol.ids import Groups, object_id
from gossip.consensus.protocol import FIRST_CONFIG, ConfigId, ReplicaNodes, config_number
from gossip.placement.moves import REPLICAS, all_moves

CLUSTER_ID = re.compile("[0-9a-f]{16}")
LOST: Final = "recovering"


@dataclass(frozen=True)
class Placement:
    """The nodes that hold each group's replicas.

    * `cluster` is the cluster's name, and `cluster_id` has 16 hex digits.
    * `since` identifies the configuration that each entry of `groups` describes.
    * `digest` is a hash of the initial placement in 32 hex digits: equal on all nodes, different for each
      cluster.
    * `even` means that groups are kept evenly spread. A cluster created by an earlier release starts doing so
      after `cs-cluster balance`, or when it gets more nodes.
    * `divided` is the number of groups created by splits. They come last.
    """

    cluster: str
    cluster_id: str
    groups: tuple[ReplicaNodes, ...]
    since: tuple[ConfigId, ...]
    digest: str
    even: bool
    divided: int = 0

    def replicas(self, group: int) -> tuple[str, ...]:
        """The nodes that have replicas of a group."""
        return self.groups[group]

    def primary(self, group: int, view: int) -> str:
        """The node that is primary of a group in a view."""
        nodes = self.groups[group]
        return nodes[view % len(nodes)]

    def groups_of(self, node: str) -> frozenset[int]:
        """The groups of which a node has replicas."""
        return frozenset(group for group, nodes in enumerate(self.groups) if node in nodes)

    def rows(self) -> list[list[str]]:
        """The form that is sent and stored, and that `from_rows` reads."""
        return [list(nodes) for nodes in self.groups]

    def with_reports(self, reports: Iterable[GroupPosition]) -> Placement:
        """The placement updated from replicas' reports; the same object if no configuration has changed."""
        since, groups = list(self.since), list(self.groups)
        for row in reports:
            change = row.era, config_number(row.view)
            if row.group >= len(since) or not row.nodes or change <= since[row.group]:
                continue
            # a replica that has lost its log still knows a later configuration of the same era
            if row.status in ABLE or (row.status == LOST and row.era == since[row.group][0]):
                since[row.group], groups[row.group] = change, tuple(row.nodes)
        return self if since == [*self.since] else replace(self, groups=tuple(groups), since=tuple(since))

    def with_groups(self, groups: Groups) -> Placement:
        """The placement extended to `groups`. A new group starts on the nodes of the one it was split
        from."""
        placed = list(self.groups)
        for new in range(len(placed), len(groups)):
            placed.append(placed[Groups(groups.firsts[:new]).of(object_id(groups.firsts[new], 0))])
        count = len(placed) - len(self.groups)
        if not count:
            return self
        since = (*self.since, *(FIRST_CONFIG,) * count)
        return replace(self, groups=tuple(placed), since=since, divided=self.divided + count)


def new_cluster_id(number: int) -> str:
    """The id of a new cluster, from a random number below 2**64."""
    return f"{number:016x}"


def id_without_one(cluster: str, rows: Sequence[Sequence[str]]) -> str:
    """The id of a cluster created by a release without cluster ids. All its nodes derive the same one."""
    return _hash([cluster, *map(" ".join, rows)], 8)


def _hash(lines: Sequence[str], size: int) -> str:
    return blake2b("\n".join(lines).encode(), digest_size=size, person=b"connserver").hexdigest()


def from_rows(
    cluster: str,
    cluster_id: str,
    rows: Sequence[Sequence[str]],
    since: Sequence[Sequence[int]] = (),
    digest: str = "",
    even: bool = False,
    divided: int = 0,
) -> Placement:
    """Build a placement, by default an initial one. Raises ValueError if the rows are invalid."""
    groups = tuple(map(tuple, rows))
    if not CLUSTER_ID.fullmatch(cluster_id):
        raise ValueError(f"{cluster_id[:40]!r} is not the id of a cluster with a placement")
    if not groups:
        raise ValueError("a placement without groups")
    for group, nodes in enumerate(groups):
        if len(nodes) not in (1, REPLICAS) or len(set(nodes)) != len(nodes):
            raise ValueError(f"group {group} is placed on {', '.join(nodes) or 'no node'}")
    changes = tuple((era, number) for era, number in since) or (FIRST_CONFIG,) * len(groups)
    if len(changes) != len(groups):
        raise ValueError(f"a placement of {len(groups)} groups with {len(changes)} changes")
    digest = digest or _hash([cluster, cluster_id, *map(" ".join, groups)], 16)
    return Placement(cluster, cluster_id, groups, changes, digest, even, divided)


def compute(cluster: str, cluster_id: str, nodes: Sequence[str], groups: int) -> Placement:
    """The initial placement: round-robin in the order of cluster.toml, then rebalanced like any later one.

    Every second round swaps the backups, so that the groups of a failed node are taken over by two nodes.
    """
    count = REPLICAS if len(nodes) >= REPLICAS else 1
    placed = []
    for group in range(groups):
        members = [nodes[(group + step) % len(nodes)] for step in range(count)]
        if group // len(nodes) % 2:
            members[1:] = reversed(members[1:])
        placed.append(tuple(members))
    for group, replicas in list(all_moves(placed, nodes, nodes)):
        placed[group] = replicas
    return from_rows(cluster, cluster_id, placed, even=True)


def misfit(placement: Placement, cluster: str, nodes: Sequence[str], groups: int) -> str:
    """Why this host's cluster.toml conflicts with a placement, or ""."""
    if placement.cluster != cluster:
        return (
            f"the placement belongs to cluster {placement.cluster!r}, but cluster.toml names {cluster!r}: "
            "give each cluster its own state directory"
        )
    begun = len(placement.groups) - placement.divided
    if begun != groups:
        return (
            f"cluster.toml has partition_groups = {groups}, but this cluster was started with {begun}, which "
            "cannot be changed: restore that number on all nodes"
        )
    for group, present in enumerate(placement.groups):
        missing = sorted(set(present) - set(nodes))
        if 2 * len(missing) >= len(present):
            return (
                f"cluster.toml has no node {', '.join(missing)}, without which group {group} has no "
                "majority: restore it; `cs-cluster node remove` moves the groups away first"
            )
    return ""


class DigestComparison(Struct, frozen=True):
    """Whether this node may serve with its placement, and which nodes have a different one."""

    serves: bool
    differing: tuple[str, ...]


def compare_digests(own: str, others: Mapping[str, str]) -> DigestComparison:
    """Compare placement digests: `own`, and those of other nodes ("" if they have none yet)."""
    counted = Counter([own, *filter(None, others.values())])
    ahead = max((count for digest, count in counted.items() if digest != own), default=0)
    differing = tuple(sorted(name for name, digest in others.items() if digest and digest != own))
    return DigestComparison(counted[own] > ahead, differing)
