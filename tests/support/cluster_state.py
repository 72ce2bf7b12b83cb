"""Builds the cluster state of a gossip process from replica positions."""

from __future__ import annotations

from collections.abc import Sequence

from connserver.cluster.admin_api.recovery import (
    ArchiveOwner,
    GroupArchive,
)
from connserver.cluster.messages import GroupPosition, NodeRecord
from connserver.protocol.ids import even_groups
from gossip.membership.cluster_state import ClusterState
from gossip.placement.placement import from_rows

NAMES = ("n1", "n2", "n3")


def row(
    status: str = "normal", head: int = 10, commit: int = 10, *, era: int = 1, ready: bool = True, **more: str
) -> GroupPosition:
    return GroupPosition(0, era, 0, status, head, commit, 0, 7, ready, more.get("problem", ""))


def cluster_state(
    rows: dict[str, GroupPosition], states: dict[str, str] | None = None, old: Sequence[str] = ()
) -> ClusterState:
    """Build the state of a cluster with one group. The records of `old` nodes are of an earlier
    incarnation.
    """
    records = {
        name: NodeRecord(name, 2 if name in old else 3, 1, "", [at], [], [], [], {}, [])
        for name, at in rows.items()
    }
    return ClusterState(
        name="demo",
        node="n1",
        groups=even_groups(1),
        states=dict.fromkeys(NAMES, "alive") | (states or {}),
        incarnations=dict.fromkeys(NAMES, 3),
        records=records,
        placement=from_rows("demo", "0" * 16, [NAMES]),
        waiting="",
    )


def group_archive(*, era: int, view: int, op: int, is_foreign: bool = False) -> GroupArchive:
    """Return a group's state in the archive."""
    return GroupArchive(is_foreign, "", era, view, op, ArchiveOwner("", "", []))
