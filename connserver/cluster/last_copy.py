"""The rule that protects the last complete copy of a group. Commands and rolling restarts share it.

A trimmed log restores its group only together with the archive or with a checkpoint
(`connserver.storage.checkpoints`). Without either, the only complete copies are in the workers' memory.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from connserver.cluster.admin_api.recovery import ArchiveFailed, GroupArchive, Pending
from connserver.cluster.admin_api.status import GroupStatus

REPAIR_ARCHIVE: Final = (
    "Bring PostgreSQL back or, if it is lost, create an empty database and run `cs-cluster storage move DSN` "
    "(its `--help` covers the embedded server)"
)
AWAIT_FAILOVER: Final = (
    "Wait until PostgreSQL returns or another machine takes over, as `cs-cluster status` shows"
)


def depends_on_archive(group: GroupStatus, stopping: Collection[str]) -> bool:
    """Whether only the archive could restore a group after these nodes have stopped.

    One surviving worker is not enough: a primary that loses its majority may have to exit.
    """
    if not group.is_trimmed or group.checkpoints:
        return False  # the nodes' disks can restore it
    if {*stopping}.isdisjoint(group.replicas):
        return False
    if not group.loaded:
        return False  # no worker has a copy that the stop could end
    ready = {member.node for member in group.members if member.ready}
    keeps_majority = 2 * len(ready.difference(stopping)) > len(group.replicas)
    return not keeps_majority


def reaches_log(archive: GroupArchive | Pending | ArchiveFailed, base: int) -> bool:
    """Whether a query has found all that a log lacks which begins after op `base`.

    A stop needs this proof, because a lost database is reported only after a timeout, and never while idle.
    """
    if isinstance(archive, GroupArchive) and not archive.is_foreign:
        return base <= archive.op
    return base == 0  # a log that was never trimmed needs no archive


def describe_risk(group: int) -> str:
    """Say why the workers of a group must keep running."""
    return f"the archive cannot restore group {group}, whose only complete copy is in its workers' memory"
