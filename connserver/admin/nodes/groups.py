"""Splits a partition group in two while the cluster keeps serving.

The command only reserves the number of the new group in group 0's log, so that two different splits cannot
both take it. The cluster does the rest (`gossip.operations.split`), and the command follows it. Concurrent
splits of the same group request the same partition boundaries, and so result in a single split.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.following import follow_operations
from connserver.admin.nodes.group_ports import next_ports
from connserver.admin.nodes.pauses import SplitPause
from connserver.admin.operations import Effect, Group, Progress, ask_once, operation
from connserver.admin.polling import POLL_INTERVAL_S, retry
from connserver.admin.roles import OPERATOR
from connserver.admin.status import live_nodes
from connserver.cluster.admin_api.base import AdminRecord, Request
from connserver.cluster.admin_api.status import GetStatus, Status, describe_operation
from connserver.cluster.admin_api.topology import SPLIT_STEP, PrepareGroup, ReserveSplit
from connserver.errors import ClusterError, OutcomeUnknown, Retryable
from connserver.protocol.ids import Groups

BUSY_TIMEOUT_S: Final = 30.0
"""How long requests to a busy worker are retried."""
RETRY_INTERVAL_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class SplitPlan:
    """The groups after `group` is split, and the TCP port of the new group's worker on each node."""

    group: int
    new_group: int
    groups: Groups
    ports: dict[str, int]


class Split(AdminRecord):
    """A completed split. `took_ms` is the longest pause that players of either half had."""

    group: int
    new: int
    took_ms: int


@operation("group.split", OPERATOR, Effect.DISRUPTS, in_console=False)
def split_group(
    admin: Admin, group: Group, *, approve: Callable[[SplitPlan], None], progress: Progress
) -> Split:
    """Give the upper half of a group's partitions to a new group, and wait until that is served.

    If the group is being split already, this follows that split.
    """
    approve = ask_once(approve)
    plan: SplitPlan | None = None

    def start() -> int:
        nonlocal plan
        if plan is not None and plan.groups.firsts[-1] in admin.groups.firsts:
            # Another command has made this split, or a request of this one whose reply was lost.
            return admin.groups.firsts.index(plan.groups.firsts[-1])
        status = admin.call(GetStatus())
        pending = next((each for each in status.operations if each.kind == "split"), None)
        if pending is None:
            plan = _plan_split(admin, status, group)
            approve(plan)
            _reserve(admin, plan.groups)
            return plan.new_group
        if pending.subject != f"group {group}":
            raise ClusterError(f"wait until another split has finished: {describe_operation(pending)}")
        progress.say(f"Group {group} is already being split.")
        is_listed = pending.step > SPLIT_STEP
        return len(status.groups) - 1 if is_listed else len(status.groups)

    new = admin.with_stamp(start)
    admin.release_stamp()  # that of `grow_groups`
    progress.say(f"Waiting for the workers of group {new} to start")
    pause = SplitPause(admin, group, new)

    def is_served(status: Status) -> bool:
        # `poll` also succeeds before the split, while one group serves both halves.
        return pause.poll() and len(status.groups) > new and status.groups[new].state == "ready"

    follow_operations(
        admin,
        lambda each: (each.kind, each.subject) == ("split", f"group {group}"),
        progress.say,
        is_done=is_served,
        every_s=POLL_INTERVAL_S,
    )
    return Split(group=group, new=new, took_ms=round(pause.longest_s * 1000))


def _plan_split(admin: Admin, status: Status, group: int) -> SplitPlan:
    after = groups_after_split(admin.groups, group)
    new = len(admin.groups)
    refuse_split(status, group)
    return SplitPlan(group, new, after, next_ports(admin.config, new))


def _reserve(admin: Admin, after: Groups) -> None:
    call_when_free(admin, ReserveSplit(group=0, firsts=list(after.firsts)))
    # The cluster would do this itself, but only once group 0's primary has reported the reservation.
    with suppress(ClusterError):
        admin.call(PrepareGroup(firsts=list(after.firsts)))


def refuse_split(status: Status, group: int) -> None:
    """Raise ClusterError if the cluster could not finish a split of this group."""
    if absent := [name for name in status.groups[group].replicas if name not in live_nodes(status)]:
        raise ClusterError(
            f"a split needs all nodes of group {group}, and {absent[0]} is not running: start or replace it"
        )


def groups_after_split(groups: Groups, group: int) -> Groups:
    """Return the groups after `group` is split in the middle. Raises ClusterError if that is impossible."""
    if group >= len(groups):
        raise ClusterError(f"there is no group {group}; the groups are 0 to {len(groups) - 1}")
    first, last = groups.partitions(group)
    if first == last:
        raise ClusterError(f"group {group} has only one partition, and cannot be split")
    return Groups((*groups.firsts, (first + last + 1) // 2))


def call_when_free[ResultT](admin: Admin, request: Request[ResultT]) -> ResultT:
    """Send an idempotent request, and repeat it while the cluster is busy or a worker fails."""
    errors = Retryable, OutcomeUnknown
    return retry(admin.clock, lambda: admin.call(request), errors, BUSY_TIMEOUT_S, RETRY_INTERVAL_S)
