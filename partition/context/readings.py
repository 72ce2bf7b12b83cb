"""Answers a part's question about a user, who may be local, borrowed, or in the handler's room.

A *reading* is the result of a read-only internal method of users. A borrowed user's is taken in the user's
partition, when the transaction starts again. For rooms, see `partition.features.sessions.profiles`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeAlias

from connserver.errors import Refused, WrongPartition
from connserver.plugin.context import Context, Target
from connserver.plugin.rooms import Member
from connserver.protocol.ids import partition_of
from connserver.protocol.objects import Object
from partition.context.environment import People
from partition.context.views import is_user
from partition.kernel.handlers.blocked import MustRead
from partition.objects.references import oid_of
from partition.objects.transaction import Transaction

if TYPE_CHECKING:
    from partition.context.context import RunContext

Reader: TypeAlias = Callable[[Context, Object], dict[str, Any]]


def read_user(context: RunContext, people: People, user: Target | Member, reader: Reader) -> dict[str, Any]:
    """Return a user's reading. Raises WrongPartition if the handler has no access to it."""
    transaction = context.transaction
    if isinstance(user, Object) and user.oid not in transaction.borrowed:
        return reader(context, user)
    method = context.plugins.internal_of(reader)
    if isinstance(user, Object):
        if not is_user(user):
            raise TypeError(
                f"{method.name} needs a user object, not a {type(user).__name__}; borrow the user"
            )
        return _borrowed_reading(transaction, user.oid, method.name)
    oid = oid_of(user.user if isinstance(user, Member) else user)
    if oid in transaction.borrowed:
        return _borrowed_reading(transaction, oid, method.name)
    if method in context.plugins.room_readings and (carried := people.readings(context.me, oid)) is not None:
        if method.name not in carried:
            raise Refused("busy", "the room is still learning about this player; try again in a moment")
        return dict(carried[method.name])
    local = transaction.get(oid) if partition_of(oid) == transaction.partition else None
    if local is None:
        raise WrongPartition(
            f"{method.name} cannot read this user here; borrow the user. To ask about the friends or blocks "
            "of a room's members and of watchers, declare the part with in_rooms=True"
        )
    return reader(context, local)


def _borrowed_reading(transaction: Transaction, user: int, name: str) -> dict[str, Any]:
    readings = transaction.readings[user] if transaction.readings else {}
    if name not in readings:
        transaction.missing_reading = MustRead(user, name)
        raise transaction.missing_reading
    return dict(readings[name])
