"""Checks the arguments of `ctx.record`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, get_args

from connserver.limits import GUEST_ROLE
from connserver.plugin.context import FactType
from connserver.plugin.rooms import RoomObject
from connserver.protocol.model import is_text
from connserver.protocol.objects import Object, Sensitive
from connserver.world import Entity
from partition.kernel.handlers.effects import RecordFact
from partition.kernel.handlers.methods import Method

if TYPE_CHECKING:
    from partition.context.context import RunContext

MAX_KEY_CHARS: Final = 256


def checked_fact(
    context: RunContext, type: FactType, key: str, method: Method, arguments: dict[str, Any]
) -> RecordFact:
    """Return the effect, or raise TypeError or ValueError.

    After a restore, an allocated ID can belong to another object, so `me` must have a name. Only a built-in
    part can record a fact without one, about an erased player. Its method then gets None as `me`.
    """
    if type not in get_args(FactType):
        raise ValueError(f"ctx.record: the type must be one of {', '.join(get_args(FactType))}, not {type!r}")
    is_short = isinstance(key, str) and (len(key) <= MAX_KEY_CHARS or method.is_built_in)
    if not is_short or not key or not is_text(key):
        raise ValueError(f"ctx.record: the key must be a string of 1 to {MAX_KEY_CHARS} characters")
    if method.signature.takes_result:
        raise TypeError(f"{method.name} has a parameter `result`: it can only be used as `then`")
    if any(isinstance(value, Sensitive) for value in arguments.values()):
        raise TypeError("ctx.record stores its arguments, so they cannot be sensitive; pass a hash")
    me = next((each for each in context.targets if each.named), None)
    if not method.is_built_in:
        if me is None or isinstance(me, RoomObject | Entity):
            raise TypeError("ctx.record: `me` must be a player or a named object; reach one with ctx.call")
        if not isinstance(me, method.signature.me or ()):
            raise TypeError(f"ctx.record: {method.name} will run on this handler's `me`; give it that kind")
    return RecordFact(
        type=type,
        key=key,
        partition=context.partition,
        target=0 if me is None else me.oid,
        name="" if me is None else me.named,
        source=_source_of(context, type, me),
        method=method.name,
        arguments=context.checked_arguments(method, None, arguments),
    )


def _source_of(context: RunContext, type: FactType, me: Object | None) -> str:
    """Say who has decided, so that a restore can leave out the bans of a bad update and keep the others."""
    caller = context.caller
    if type in ("payment", "refund"):
        return context.method.name
    if me is None:
        return "erasure"
    if caller.is_operator:
        return "operator"
    acts_on_another = caller.user != me.oid
    has_staff_role = bool(caller.roles - {GUEST_ROLE})
    if acts_on_another and has_staff_role:
        return "staff"
    return "game"
