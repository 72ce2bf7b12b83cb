"""Splits a partition group in two while the cluster keeps serving.

1. Group 0 reserves the number of the new group, so that two different splits cannot both take it.
2. The nodes that get the new group start its logs and workers, which load its objects in advance.
3. The old group's worker splits its state in one log entry (`partition.group.administration.split`). The new
   group starts from what PostgreSQL has at that point.

Every step is idempotent, so an interrupted split can be run again; after step 3 it completes by itself.
Concurrent splits of the same group request the same partition boundaries, and so result in a single split.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.group_ports import next_ports, refuse_blocked_ports
from connserver.admin.operations import Effect, Group, Progress, operation
from connserver.admin.polling import until
from connserver.admin.roles import OPERATOR
from connserver.admin.status import route_of
from connserver.cluster.admin_api.base import AdminRecord, Request
from connserver.cluster.admin_api.status import GetStatus, ListRoutes, ProcessStatus
from connserver.cluster.admin_api.topology import PrepareGroup, ReserveSplit, SplitGroup
from connserver.cluster.feature_levels import FeatureLevel
from connserver.errors import AwaitingSplit, ClusterError, OutcomeUnknown, Retryable
from connserver.protocol.ids import Groups

PREPARE_TIMEOUT_S: Final = 600.0
"""Time for the new workers to start, and to load millions of objects."""
MOVE_TIMEOUT_S: Final = 600.0
"""Time for a move of the group to other nodes, which must finish first."""
BUSY_TIMEOUT_S: Final = 30.0
"""How long requests to a busy worker are retried."""
SERVING_TIMEOUT_S: Final = 60.0
RETRY_INTERVAL_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class SplitPlan:
    """The groups after `group` is split, and the TCP port of the new group's worker on each node."""

    group: int
    new_group: int
    groups: Groups
    ports: dict[str, int]


class Split(AdminRecord):
    """A completed split, and the time until the `new` group was served."""

    group: int
    new: int
    took_ms: int


@operation("group.split", OPERATOR, Effect.DISRUPTS, in_console=False)
def split_group(
    admin: Admin, group: Group, *, approve: Callable[[SplitPlan], None], progress: Progress
) -> Split:
    """Give the upper half of a group's partitions to a new group, and wait until that is served."""
    from gossip.admin.upgrade import refuse_unfinished

    refuse_unfinished(admin.call(GetStatus()).level, FeatureLevel.SPLIT)
    before = admin.groups
    after, new = groups_after_split(before, group), len(before)
    approve(SplitPlan(group, new, after, next_ports(admin.config, new)))
    if admin.groups != before:  # the operator may have taken long to answer
        raise ClusterError(
            "nothing was changed: another command has divided a group meanwhile; see `cs-cluster status`"
        )
    firsts = list(after.firsts)
    _retry(admin, ReserveSplit(group=0, firsts=firsts), BUSY_TIMEOUT_S)
    _retry(admin, PrepareGroup(firsts=firsts), MOVE_TIMEOUT_S)
    progress.say(f"Waiting for the workers of group {new} to start")
    # The new group is already served if a concurrent split has been faster.
    if not until(lambda: _is_served(admin, new) or _is_prepared(admin, group, new), PREPARE_TIMEOUT_S):
        raise ClusterError(
            f"group {new} has no workers yet: see `cs-cluster status`, and repeat this command"
        )
    refuse_blocked_ports(admin.config, new, route_of(admin, group).replicas)
    started_at = time.monotonic()
    try:
        _retry(admin, SplitGroup(group=group, firsts=firsts), BUSY_TIMEOUT_S)
    except OutcomeUnknown as error:
        raise OutcomeUnknown(
            f"it is not known whether group {group} was divided. Repeat this command only if `cs-cluster "
            f"status` has no group {new}: {error}"
        ) from None
    if not until(lambda: _is_served(admin, new), SERVING_TIMEOUT_S):
        raise ClusterError(
            f"group {group} is divided, but group {new} is not served yet. The rest happens by itself: "
            "see `cs-cluster status`. Do not repeat this command, which would divide the group once more"
        )
    return Split(group=group, new=new, took_ms=round((time.monotonic() - started_at) * 1000))


def groups_after_split(groups: Groups, group: int) -> Groups:
    """Return the groups after `group` is split in the middle. Raises ClusterError if that is impossible."""
    if group >= len(groups):
        raise ClusterError(f"there is no group {group}; the groups are 0 to {len(groups) - 1}")
    first, last = groups.partitions(group)
    if first == last:
        raise ClusterError(f"group {group} has only one partition, and cannot be divided")
    return Groups((*groups.firsts, (first + last + 1) // 2))


def _retry(admin: Admin, request: Request[object], timeout_s: float) -> None:
    """Send an idempotent request, and repeat it while the cluster is busy or a worker fails."""
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            admin.call(request)
            return
        except (Retryable, OutcomeUnknown):
            if time.monotonic() > deadline:
                raise
        time.sleep(RETRY_INTERVAL_S)


def _is_prepared(admin: Admin, group: int, new: int) -> bool:
    """Whether as many workers of the new group have loaded its objects as the old group has replicas."""
    replicas = route_of(admin, group).replicas
    workers = [
        process
        for process in admin.call(GetStatus()).processes
        if process.role == "worker" and process.name.endswith(f"-{new}")
    ]
    return sum(_awaits_split(worker, group) for worker in workers) >= len(replicas)


def _awaits_split(worker: ProcessStatus, group: int) -> bool:
    # Release 4ef248e neither sends nor forwards `reason_code`, so only its sentence identifies the state.
    return worker.reason_code == AwaitingSplit.code or worker.reason == str(AwaitingSplit(group))


def _is_served(admin: Admin, group: int) -> bool:
    with suppress(ClusterError):
        return any(
            route.group == group and route.state == "ready" for route in admin.call(ListRoutes()).routes
        )
    return False
