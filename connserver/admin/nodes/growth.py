"""Splits groups until a cluster has enough for its CPU cores, and spreads their primaries.

Every step follows from the cluster's current groups, so an interrupted command can be repeated.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.following import follow_operations
from connserver.admin.nodes.failover import PartlyBalanced, balance
from connserver.admin.nodes.group_memory import MachineMemory, forecast_memory
from connserver.admin.nodes.group_ports import check_ports
from connserver.admin.nodes.groups import Split, groups_after_split, refuse_split, split_group
from connserver.admin.operations import Effect, Progress, ask_once, ignore, operation
from connserver.admin.polling import retry
from connserver.admin.roles import OPERATOR
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.status import GetStatus, ListRoutes
from connserver.errors import ClusterError
from connserver.protocol.ids import Groups

BALANCE_TIMEOUT_S: Final = 30.0
"""A handoff can fail while new workers start, or if an overloaded one does not drain in time."""
BALANCE_RETRY_S: Final = 1.0


class GrowthPlan(AdminRecord):
    """The numbers of groups before and after, and the one that suits the machines, or 0 if that is unknown.

    `sources` has the group that each split divides, and `ports` the new TCP ports of each node.
    """

    before: int
    after: int
    suggested: int
    sources: list[int]
    machines: list[MachineMemory]
    ports: dict[str, list[int]]


class Growth(AdminRecord):
    """The splits that were made, and the node that leads each group afterwards."""

    plan: GrowthPlan
    splits: list[Split]
    primaries: list[str]


def plan_growth(admin: Admin, count: int | None, progress: Progress) -> GrowthPlan:
    """Plan for at least `count` groups, once a pending split has ended. Raises ClusterError if impossible."""
    admin.call(GetStatus())  # fails at once if the cluster does not run
    status = follow_operations(admin, lambda each: each.kind == "split", progress.say)
    admin.check_stamp()  # nobody is asked about the groups from before that split
    count = count or status.suggested_groups
    if not count:
        raise ClusterError(
            "not all nodes report their CPU cores, because one is down or not upgraded yet; see `cs-cluster "
            "status`, or name the number of groups: `cs-cluster group grow COUNT`"
        )
    groups = admin.groups
    before = len(groups)
    sources = []
    while len(groups) < count:
        sources.append(_largest(groups))
        groups = groups_after_split(groups, sources[-1])
    for group in sources:
        if group < before:
            refuse_split(status, group)
    progress.show("Checking memory and ports")
    return GrowthPlan(
        before=before,
        after=len(groups),
        suggested=status.suggested_groups,
        sources=sources,
        machines=forecast_memory(admin, status, sources) if sources else [],
        ports=check_ports(admin.config, status, range(before, len(groups))),
    )


@operation("group.grow", OPERATOR, Effect.DISRUPTS, in_console=False)
def grow_groups(
    admin: Admin, count: int | None = None, *, approve: Callable[[GrowthPlan], None], progress: Progress
) -> Growth:
    """Split the largest groups until there are `count`, by default as many as suit the machines."""
    approve = ask_once(approve, key=lambda plan: (plan.after, plan.sources, plan.ports))
    splits: list[Split] = []

    def agree() -> GrowthPlan:
        plan = plan_growth(admin, count, progress)
        approve(plan)
        admin.check_stamp()
        return plan

    def split_largest() -> Split | None:
        if len(admin.groups) >= plan.after:  # the splits of other commands count too
            return None
        source = _largest(admin.groups)
        progress.say(f"Split {len(admin.groups) - plan.before + 1} of {len(plan.sources)}: group {source}")
        return split_group.function(admin, source, approve=ignore, progress=progress)

    plan = admin.with_stamp(agree)
    try:
        while split := admin.with_stamp(split_largest):
            progress.say(f"Group {split.new} was served after a pause of {split.took_ms} ms.")
            splits.append(split)
        progress.say("Spreading the primaries")
        spread = partial(balance.function, admin, progress=progress)
        retry(admin.clock, spread, (PartlyBalanced,), BALANCE_TIMEOUT_S, BALANCE_RETRY_S)
    except ClusterError, KeyboardInterrupt:
        progress.say(f"For the remaining steps, run `cs-cluster group grow {plan.after}` again.")
        raise
    primaries = [route.node for route in admin.call(ListRoutes()).routes]
    return Growth(plan=plan, splits=splits, primaries=primaries)


def _largest(groups: Groups) -> int:
    sizes = [last - first for first, last in map(groups.partitions, groups)]
    return sizes.index(max(sizes))
