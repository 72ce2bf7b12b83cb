"""Finds or creates `me`, the object on which a callback runs."""

from __future__ import annotations

from typing import Final

from connserver.errors import ClientError
from connserver.protocol.ids import format_oid, named_id
from connserver.protocol.model import Message
from connserver.protocol.objects import Object
from partition.kernel.handlers.methods import Method, MethodTable
from partition.objects.schema.kinds import USER
from partition.objects.transaction import Transaction

NOBODY: Final = named_id(USER, "")
"""The id for every name that no user can have."""


class UndeclaredKind(ClientError):
    """`me` is stored, but no plugin declares its kind. A later version can declare or rename it."""


def open_target(
    plugins: MethodTable,
    method: Method,
    transaction: Transaction,
    me: int,
    named: str,
    values: Message | None,
) -> Object:
    """Return `me`, created with `values` if it is missing and `named`. Raises ClientError."""
    cls = method.signature.me
    assert cls is not None
    target = transaction.get(me)
    if target is None:
        if not named:
            raise ClientError("not_found", f"there is no object {format_oid(me)}")
        target = transaction.create(plugins.kind_of_named(cls, named, me), values or {}, me, named)
    if not isinstance(target, cls):
        declared = plugins.kinds.by_class.get(cls)
        expected = declared.name if declared else cls.__name__
        reason = f"{method.name}: object {format_oid(me)} is not of kind {expected}"
        is_user = me == named_id(USER, target.named)
        if type(target) is Object and not is_user:
            raise UndeclaredKind("not_found", reason)
        raise ClientError("not_found", reason)
    if named and target.named != named:
        raise id_taken(me, named)
    return target


def id_taken(oid: int, name: str) -> ClientError:
    """Return the error for a name that has the same hash as another."""
    reason = f"the name {name!r} cannot be used: its id {format_oid(oid)} belongs to another object"
    return ClientError("conflict", f"{reason}; choose another name")
