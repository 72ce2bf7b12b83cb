"""Operations that export or erase everything that is stored about a user."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from connserver.admin.client import FAILOVER_TIMEOUT_S, Admin
from connserver.admin.entities import stored_id
from connserver.admin.methods import call_method, parse_reply
from connserver.admin.operations import Effect, Name, operation, stamped
from connserver.admin.players.users import identify_user, require_user
from connserver.admin.polling import attempts, retry
from connserver.admin.roles import OPERATOR
from connserver.cluster.admin_api.base import AdminRecord, GameFields
from connserver.cluster.admin_api.objects import CallMethodIfExists
from connserver.cluster.admin_api.players import ERASURE_PHASES, EraseUser, Erasure, ListErasures
from connserver.errors import ClusterError, Retryable
from connserver.protocol.ids import named_id, parse_oid
lazy from partition.interface.exports import COLLECT, NAME_ARGUMENT, value_of

POLL_INTERVAL_S: Final = 0.1
ERASURE_TIMEOUT_S: Final = 10.0
"""How long `erase_user` waits by default. An erasure that takes longer continues in the cluster."""


class Export(AdminRecord, omit_defaults=True):
    """A user's data: the user object's fields, the results of the `on_export` handlers, and the payments."""

    user: str
    exported_at: float
    roles: list[str]
    fields: GameFields
    data: dict[str, GameFields]
    payments: tuple[GameFields, ...] = ()


class FinishedErasure(AdminRecord):
    """An erasure that has ended."""

    user: str
    done: bool = True


class UnfinishedErasure(Erasure):
    """An erasure that continues in the cluster."""

    done: bool = False


class _PendingCall(AdminRecord):
    """A call whose result belongs at `data[section][key]` of the export."""

    section: str
    key: str
    target: str
    method: str
    arguments: GameFields


class _Collected(AdminRecord):
    export: Export
    pending: list[_PendingCall]


@operation("user.export", OPERATOR, Effect.READS)
def export_user(admin: Admin, user: Name) -> Export:
    """Collect a user's data, as described in `partition.context.exports`."""
    oid = named_id("user", require_user(admin, identify_user(admin, user)).user)
    collected = parse_reply(admin.read(lambda: call_method(admin, oid, COLLECT, {})), _Collected)
    for call in collected.pending:
        collected.export.data[call.section][call.key] = value_of(
            admin.read(partial(_collect_part, admin, call))
        )
    return collected.export


def _collect_part(admin: Admin, call: _PendingCall) -> object:
    """Run one call of an export, also on an avatar that is in another partition or crosses a border
    meanwhile.
    """
    fields = dict(call.arguments)
    name = fields.pop(NAME_ARGUMENT, "")
    oid = call.target
    while True:
        request = CallMethodIfExists(
            group=admin.groups.of(parse_oid(oid)),
            oid=oid,
            method=call.method,
            fields=fields,
            name=name,
            operator=admin.operator.name,
        )
        returned = admin.call(request).returned
        if returned is not None:
            return returned
        tried, oid = oid, stored_id(admin, parse_oid(call.target))
        if oid == tried:
            return None


@operation("user.delete", OPERATOR, Effect.DISRUPTS)
@stamped
def erase_user(
    admin: Admin,
    user: Name,
    *,
    must_exist: bool = True,
    timeout_s: float = ERASURE_TIMEOUT_S,
) -> FinishedErasure | UnfinishedErasure:
    """Erase a user, and wait as `wait_for_erasure` does. Without `must_exist`, `user` is a login name."""
    name = require_user(admin, user).user if must_exist else user
    request = EraseUser(group=admin.group_of("user", name), user=name, operator=admin.operator.name)
    retry(admin.clock, partial(admin.call, request), (Retryable,), FAILOVER_TIMEOUT_S)
    admin.release_stamp()
    return wait_for_erasure(admin, name, timeout_s, lambda erasure: None)


def wait_for_erasure(
    admin: Admin, user: str, timeout_s: float, on_change: Callable[[Erasure], None]
) -> FinishedErasure | UnfinishedErasure:
    """Wait until the erasure of a login name is done, or for `timeout_s`. `on_change` gets each new state."""
    previous = None
    for left_s in attempts(admin.clock, timeout_s, POLL_INTERVAL_S):
        try:
            erasure = find_erasure(admin, user)
        except ClusterError as error:  # the group is failing over, or this host's node is restarting
            admin.disconnect()
            erasure = Erasure(user, previous.phase if previous else next(iter(ERASURE_PHASES)), str(error))
        if erasure is None:
            return FinishedErasure(user)
        if erasure != previous and left_s > 0:
            on_change(erasure)
        previous = erasure
    assert previous is not None
    return UnfinishedErasure(user, previous.phase, previous.problem)


def find_erasure(admin: Admin, user: str) -> Erasure | None:
    """Return the unfinished erasure of a login name, or None."""
    erasures = admin.call(ListErasures(group=admin.group_of("user", user), user=user)).erasures
    return erasures[-1] if erasures else None


@stamped
def all_erasures(admin: Admin) -> list[Erasure]:
    """Return the unfinished erasures of all groups."""
    return [erasure for group in admin.groups for erasure in admin.call(ListErasures(group=group)).erasures]
