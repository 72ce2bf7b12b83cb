"""Finds the groups that the archive cannot restore; see `connserver.cluster.last_copy`. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from connserver.cluster.admin_api.status import GroupStatus
from connserver.cluster.last_copy import (
    AWAIT_FAILOVER,
    REPAIR_ARCHIVE,
    depends_on_archive,
    describe_risk,
    reaches_log,
)
from connserver.cluster.messages import RouteEntry
from connserver.cluster.states import ArchiveStateName
from gossip.admin.replica_commands import Archive
from gossip.admin.status import group_status
from gossip.alerts.registry import Alert
from gossip.membership.cluster_state import ClusterState
from gossip.routing.table import positions

UNUSABLE: Final = frozenset[ArchiveStateName]({"down", "foreign"})


def unarchived_groups(cluster: ClusterState) -> frozenset[int]:
    """The groups whose archive is unreachable, belongs to another cluster, or has lost what it had."""
    if cluster.states.get(cluster.archive.node) == "dead":
        return frozenset(cluster.groups)  # sooner than any timeout, since one copy in memory is gone too
    records = cluster.living.values()
    # The supervisors' checks also cover groups without a primary.
    states = {record.storage.get("state") for record in records}
    if "down" in states and "ok" not in states:
        return frozenset(cluster.groups)
    primaries = [row for record in records for row in record.workers if row.state == "serving"]
    is_reached = any(checks.reaches_storage for checks in cluster.checks.values())
    if not is_reached and any(row.storage in UNUSABLE for row in primaries):
        return frozenset(cluster.groups)  # an idle group cannot notice the outage
    return frozenset(row.group for row in primaries if row.storage in UNUSABLE or row.is_refilling)


def _unrestorable(cluster: ClusterState, routes: Sequence[RouteEntry]) -> list[GroupStatus]:
    unarchived = unarchived_groups(cluster)
    groups = (group_status(cluster, route) for route in routes if route.group in unarchived)
    return [group for group in groups if group.is_trimmed and group.loaded]


def restart_risk(cluster: ClusterState, routes: Sequence[RouteEntry]) -> str:
    """Why a restart of this node could end the last complete copy of a group, or ""."""
    for group in _unrestorable(cluster, routes):
        if depends_on_archive(group, [cluster.node]):
            return describe_risk(group.id)
    return ""


def confirms_restart(cluster: ClusterState, routes: Sequence[RouteEntry], archive: Archive) -> bool:
    """Query the archive just before a restart that depends on it, since `restart_risk` may not know yet.

    One group shows whether the database is there.
    """
    for route in routes:
        if depends_on_archive(group_status(cluster, route), [cluster.node]):
            base = min(row.base for row in positions(cluster, route).values() if row.base)
            return reaches_log(archive.state(route.group), base)
    return True


def last_copy_alerts(cluster: ClusterState, routes: Sequence[RouteEntry]) -> Iterator[Alert]:
    """One alert for all groups that the archive cannot restore."""
    if not (groups := _unrestorable(cluster, routes)):
        return
    avoid = "The only complete copies are on the nodes' disks: do not delete a state directory or a machine"
    if not all(group.checkpoints for group in groups):
        avoid = (
            "The only complete copies are in memory until the nodes have written checkpoints, which needs "
            "disk space: do not stop, restart or reboot any node"
        )
    primaries = [cluster.worker(group.primary, group.id) for group in groups]
    is_refilling = all(row and row.is_refilling and row.storage not in UNUSABLE for row in primaries)
    can_fail_over = bool(cluster.archive.node) and len(cluster.voters) > 1
    if is_refilling:
        remedy = "Wait until the workers have refilled the database"
    elif can_fail_over:
        remedy = AWAIT_FAILOVER
    else:
        remedy = REPAIR_ARCHIVE
    text = f"The archive cannot restore the game data. {avoid}. {remedy}. Then run `cs-cluster backup FILE`."
    yield Alert("archive-incomplete", "storage", text)


def checkpoint_alerts(cluster: ClusterState) -> Iterator[Alert]:
    """One alert for each node that cannot write checkpoints."""
    for name, record in cluster.alive.items():
        errors = [row.checkpoint_error for row in record.workers if row.checkpoint_error]
        if errors:
            text = (
                f"{name} cannot write checkpoints, so it could not start the game without the database. "
                f"Free some space on its disk, or repair it. The error: {errors[0]}."
            )
            yield Alert("checkpoint-failed", f"node:{name}", text)
