"""The check that every command makes before it stops or restarts workers."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.host.readiness import POLL_INTERVAL_S, REPLY_TIMEOUT_S
from connserver.admin.operations import ignore
from connserver.admin.polling import Waiting, follow, until
from connserver.cluster.admin_api.recovery import InspectReplica, Pending, ReplicaLog
from connserver.cluster.admin_api.status import GetStatus, GroupStatus
from connserver.cluster.last_copy import REPAIR_ARCHIVE, depends_on_archive, describe_risk, reaches_log
from connserver.errors import ClusterError
from connserver.runtime.free_space import disk_full_problem

QUERY_TIMEOUT_S: Final = 8.0
CHECKPOINT_TIMEOUT_S: Final = 30.0
"""Long enough to notice a silent database, and to write the checkpoint of a million objects."""


def protect_last_copies(
    admin: Admin, stops: Sequence[Collection[str]] | None = None, say: Callable[[str], None] = ignore
) -> None:
    """Wait until no group would lose its last complete copy, or raise ClusterError.

    Each item of `stops` has nodes that stop together. The default is one stop, of this host.
    """
    if stops is None:
        stops = [[node.name for node in admin.config.host_nodes]]
    risks = iter(lambda: _find_risk(admin, stops), "")  # ends once there is no risk
    unresolved = follow(
        admin.clock,
        (Waiting(risk, CHECKPOINT_TIMEOUT_S) for risk in risks),
        POLL_INTERVAL_S,
        report=lambda risk: say(f"Waiting for a checkpoint, because {risk}."),
    )
    if unresolved:
        raise ClusterError(
            f"nothing was stopped, because {unresolved.reason}, and no checkpoint could be written: check "
            f"the free disk space. {REPAIR_ARCHIVE}. To stop this host anyway, and "
            "lose the game data unless the old database returns, run `cs-cluster down --allow-harm`"
        )


def _find_risk(admin: Admin, stops: Sequence[Collection[str]]) -> str:
    try:
        groups = admin.call(GetStatus(), timeout_s=REPLY_TIMEOUT_S).groups
    except ClusterError:
        return ""  # a host whose gossip processes do not answer must still be stoppable
    storage = admin.config.storage
    is_embedded = not (storage.dsn or storage.dsn_file)
    if is_embedded and disk_full_problem(admin.locations.storage_dir):
        return ""  # the embedded PostgreSQL has its data, and only lacks the space to run
    for group in groups:
        if any(depends_on_archive(group, nodes) for nodes in stops) and not _is_archived(admin, group):
            return describe_risk(group.id)
    return ""


def _is_archived(admin: Admin, group: GroupStatus) -> bool:
    for node in (member.node for member in group.members if member.head):
        with suppress(ClusterError):
            log = _inspect(admin, group.id, node)
            if log is not None and reaches_log(log.archive, log.base):
                return True
    return False


def _inspect(admin: Admin, group: int, node: str) -> ReplicaLog | None:
    def poll() -> ReplicaLog | None:
        log = admin.call(InspectReplica(group=group, node=node))
        return None if isinstance(log.archive, Pending) else log

    return until(admin.clock, poll, QUERY_TIMEOUT_S)
