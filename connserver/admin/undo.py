"""The two operations of an undo: one plans it, and the other runs the plan that the operator has seen.

The caller keeps the plan between them, so the console does not serve them as they are, but wraps them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING
from uuid import UUID

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, Name, operation
from connserver.admin.roles import OPERATOR, VIEWER
from connserver.admin.times import parse_past_time

if TYPE_CHECKING:
    from connserver.admin.history.plan import Plan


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
) -> Plan:
    """Plan to undo a user's actions since a time, or a single action. See `cs-cluster undo --help`."""
    from connserver.admin.history.plan import Options
    from connserver.admin.history.selection import plan_action, plan_user

    options = Options(
        frozenset(excluded), include_payments, include_protected, frozenset(counters), write_off
    )
    if user is not None and since is not None and action is None:
        start = parse_past_time(since)
        with admin.retrying() as retrying:
            return plan_user(retrying, user, start, options)
    if action is not None and user is None and since is None:
        action_id = UUID(action)
        with admin.retrying() as retrying:
            return plan_action(retrying, action_id, options)
    raise ValueError("specify either `user` and `since`, or `action`")


@operation("undo.run", OPERATOR, Effect.DISRUPTS, in_console=False)
def run_undo(admin: Admin, *, plan: Plan) -> UUID:
    """Execute a plan, wait for its end, and return the id of the undo."""
    from connserver.admin.history.execution import execute

    with admin.retrying() as retrying:
        return execute(retrying, plan)
