"""The two operations of an undo: one plans it, and the other runs the plan that the operator has seen.

The caller keeps the plan between them, so the console does not serve them as they are, but wraps them.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from uuid import UUID

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, Name, Text, operation, stamped
from connserver.admin.roles import OPERATOR, VIEWER
from connserver.admin.times import parse_past_time
from connserver.cluster.admin_api.worlds import DescribeArea
from connserver.protocol.ids import parse_oid
lazy from connserver.admin.undo.plan import Plan


@operation("undo.plan", VIEWER, Effect.READS, in_console=False)
def prepare_undo(
    admin: Admin,
    user: Name | None = None,
    since: Name | None = None,
    action: Name | None = None,
    excluded: Sequence[UUID] = (),
    include_payments: bool = False,
    include_protected: bool = False,
    counters: Sequence[Name] = (),
    write_off: bool = False,
    area: Name | None = None,
    world: Text = "",
    map: Text = "",
    instance: Text = "",
    spared: Sequence[Name] = (),
    include_staff: bool = False,
) -> Plan:
    """Plan to undo a user's actions or an area's changes since a time, or a single action.

    See `cs-cluster undo --help`. `spared` are the entities among the IDs of `--except`.
    """
    from connserver.admin.undo.area import plan_area
    from connserver.admin.undo.plan import Options
    from connserver.admin.undo.selection import plan_action, plan_user

    options = Options(
        excluded=frozenset(excluded),
        include_payments=include_payments,
        include_protected=include_protected,
        include_staff=include_staff,
        counters=frozenset(counters),
        write_off=write_off,
        spared=frozenset(parse_oid(oid) for oid in spared),
    )
    if area is not None:
        has_options_for_actions = any((user, action, excluded, counters, write_off))
        if since is None or has_options_for_actions:
            raise ValueError("an area needs `since`, and takes no user, action, counter or write-off")
        request = DescribeArea(group=0, world=world, map=map, instance=instance, corners=parse_area(area))
        start = parse_past_time(since)
        return _plan(admin, lambda reader: plan_area(reader, request, start, options))
    if world or map or instance or spared:
        raise ValueError("a world, a map, an instance and spared entities need an `area`")
    if user is not None and since is not None and action is None:
        start = parse_past_time(since)
        return _plan(admin, lambda reader: plan_user(reader, user, start, options))
    if action is not None and user is None and since is None:
        action_id = UUID(action)
        return _plan(admin, lambda reader: plan_action(reader, action_id, options))
    raise ValueError("specify `user` and `since`, `area` and `since`, or `action`")


@stamped
def _plan(admin: Admin, make: Callable[[Admin], Plan]) -> Plan:
    with admin.retrying() as retrying:
        plan = make(retrying)
    plan.stamp = admin.stamp
    return plan


def parse_area(text: str) -> tuple[int, int, int, int] | None:
    """Parse two opposite corners, or return None for `all`. Raises ValueError."""
    if text == "all":
        return None
    if not re.fullmatch(r"(?:\s*-?[0-9]{1,9}\s*,){3}\s*-?[0-9]{1,9}\s*", text):
        raise ValueError(
            f"{text!r:.80} is not an area; write two opposite corners in whole numbers, such as "
            "480,490,510,505, or `all`"
        )
    x0, y0, x1, y1 = (int(number) for number in text.split(","))
    return x0, y0, x1, y1


@operation("undo.run", OPERATOR, Effect.DISRUPTS, in_console=False)
def run_undo(admin: Admin, *, plan: Plan) -> UUID:
    """Execute a plan, wait for its end, and return the id of the undo. Raises StalePlan."""
    from connserver.admin.undo.execution import execute

    with admin.retrying() as retrying:
        retrying.stamp = plan.stamp
        return execute(retrying, plan)
