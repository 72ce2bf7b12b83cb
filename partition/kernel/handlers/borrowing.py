"""Parameters that are annotated with a kind. The caller passes an ID, and the handler receives the object.

`partition.features.transactions` fetches these objects.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, TypeAlias

from connserver.errors import ClientError
from connserver.limits import BORROWED_OBJECTS
from connserver.protocol.ids import format_oid
from connserver.protocol.model import Message
from connserver.protocol.objects import Object
from connserver.protocol.references import Ref
from partition.objects.tracking.copies import Copy
from partition.objects.transaction import Transaction
lazy from partition.kernel.handlers.arguments import Parameter, Signature
lazy from partition.kernel.handlers.methods import Method, MethodTable

Borrowed: TypeAlias = Mapping[int, int | Copy]
"""The objects of a transaction by their IDs: the ID under which each is stored in this group, or its copy."""

WHO_BORROWS = (
    "only client methods without fast=True, timers and the targets of ctx.call can borrow objects; "
    "annotate it with Ref[…], and use the object in such a method"
)


def cannot_borrow(method: Method) -> str:
    """Return the error message for a method that borrows objects where that is not possible."""
    return f"{method.name}: `{method.signature.borrows[0].name}` is annotated with a kind, but {WHO_BORROWS}"


def wanted_objects(
    method: Method, me: int, user: int, arguments: Message, plugins: MethodTable
) -> dict[int, tuple[str, ...]]:
    """Return the IDs that a call borrows, each with the kinds that it may have. Raises ClientError."""
    wanted: dict[int, tuple[str, ...]] = {}
    for parameter in method.signature.borrows:
        assert parameter.borrowed is not None
        kinds = plugins.kinds.names_of(parameter.borrowed)
        if parameter.supplied:
            value = _supplied(parameter, me, user)
        else:
            value = method.signature.convert(parameter, arguments)
        for oid in _ids_in(value):
            if oid in wanted:  # two parameters name the same object, so its kind must suit both
                wanted[oid] = tuple(kind for kind in kinds if kind in wanted[oid])
            else:
                wanted[oid] = kinds
    wanted.pop(me, None)
    if len(wanted) > BORROWED_OBJECTS:
        reason = f"{method.name}: a transaction can borrow {BORROWED_OBJECTS} objects, not {len(wanted)}"
        raise ClientError("bad_argument", reason)
    return wanted


def _supplied(parameter: Parameter, me: int, user: int) -> Ref[Any]:
    return Ref(user if parameter.supplied == "user" else me)


def without_object(signature: Signature, arguments: Message, oid: int) -> Message | None:
    """Return the arguments with None for a borrowed object, or None if the parameters do not allow that."""
    if not signature.fits(arguments):
        return None
    changed: Message = {}
    for parameter in signature.borrows:
        value = signature.convert(parameter, arguments)
        if oid in _ids_in(value):
            changed[parameter.name] = _without(value, oid)
    remaining = signature.translated(arguments) | changed
    return remaining if changed and signature.fits(remaining) else None


def _without(value: Any, oid: int) -> Any:
    if isinstance(value, Ref):
        return None if value.oid == oid else format_oid(value.oid)
    return None if value is None else [_without(item, oid) for item in value]


def _ids_in(value: Any) -> list[int]:
    if isinstance(value, Ref):
        return [value.oid]
    return [oid for item in value or () for oid in _ids_in(item)]


def with_objects(
    signature: Signature,
    transaction: Transaction,
    me: Object,
    user: int,
    borrowed: Borrowed,
    positional: Sequence[Any],
    keywords: Mapping[str, Any],
) -> tuple[list[Any], dict[str, Any]]:
    """Return a handler's arguments with objects in place of their IDs. Equal IDs yield one instance."""
    objects = {oid: transaction.borrow(source) for oid, source in borrowed.items()}
    objects[me.oid] = me
    resolve = partial(_resolve, signature.label, objects)
    classes = [parameter.borrowed for parameter in signature.parameters if not parameter.keyword]
    classes[:0] = [None] * (len(positional) - len(classes))  # a room's `member`
    by_name = dict(keywords)
    for each in signature.borrows:
        if each.supplied:
            by_name[each.name] = _supplied(each, me.oid, user)
        if each.keyword:
            by_name[each.name] = resolve(by_name[each.name], each.borrowed)
    return list(map(resolve, positional, classes)), by_name


def _resolve(label: str, objects: Mapping[int, Object], value: Any, cls: type[Object] | None) -> Any:
    if cls is None or value is None:
        return value
    if not isinstance(value, Ref):
        return [_resolve(label, objects, item, cls) for item in value]
    live = objects.get(value.oid)
    if not isinstance(live, cls):
        raise ClientError("not_found", f"{label}: {value} is not a {cls.__name__}")
    return live
