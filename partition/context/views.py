"""Checks the arguments of `ctx.view`, `ctx.follow` and `ctx.rewind`, so that errors point to the plugin."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

from msgspec import Struct

from connserver.limits import LARGEST_INTEGER
from connserver.plugin.context import Target
from connserver.plugin.rooms import Member, RoomObject
from connserver.plugin.values import outgoing
from connserver.protocol.ids import named_id
from connserver.protocol.objects import Object
from connserver.protocol.plain_values import plain_key
from partition.context.rooms import checked_place
from partition.kernel.handlers.effects import Follow
from partition.messages.callers import Caller
from partition.objects.references import oid_of
from partition.objects.schema.kinds import USER, Kind

if TYPE_CHECKING:
    from partition.context.environment import People


class Smoothing(Struct, frozen=True):
    """A field, and the options with which clients call `smooth` for it."""

    field: str
    fields: Collection[str] | None = None
    angles: Mapping[str, float] = {}
    snap: float | None = None


def is_user(target: Object) -> bool:
    """Whether this is a user object."""
    return bool(target.named) and target.oid == named_id(USER, target.named)


def default_user(what: str, me: Object | None, caller: Caller, people: People) -> int:
    """The user whose view is meant if the handler names none; ValueError if that is ambiguous."""
    is_room = isinstance(me, RoomObject)
    if me is not None and not is_room:
        runs_on_user = me.oid == caller.user or is_user(me)
        if runs_on_user:
            return me.oid
    if caller.user:
        return caller.user
    if me is not None and is_room:
        members = people.members(me.named)
        if len(members) == 1:
            return members[0].user.oid
    raise ValueError(
        f"{what}: no player has called this handler, so say whose view it is: {what}(…, user=member)"
    )


def user_id(what: str, user: Member | Target) -> int:
    """The id of the argument `user`."""
    if isinstance(user, Object) and not is_user(user):
        raise TypeError(f"{what}: `user` must be a Member or a user, not a {type(user).__name__}")
    try:
        return oid_of(user.user if isinstance(user, Member) else user)
    except TypeError, ValueError:
        raise TypeError(
            f"{what}: `user` must be a Member, a user object or its Ref, not {user!r}; for a login name, use "
            "ctx.objects.user(name)"
        ) from None


def checked_view(center: tuple[float, float] | None, radius: float) -> tuple[float, float, float] | None:
    """The circle of `ctx.view`."""
    return None if center is None else (*checked_place(center), _checked_radius("ctx.view", radius))


def checked_follow(kind: Kind, field: str, key: str, radius: float) -> Follow:
    """What `ctx.follow` follows in a room of this kind."""
    if isinstance(field, str) and field in kind.codecs:
        key = plain_key(key)
    if not isinstance(field, str) or not isinstance(key, str):
        raise TypeError('ctx.follow takes the name of a field and a key: ctx.follow("pawns", member.key, 50)')
    declared = kind.fields.get(field)
    if declared is None or declared.shared is None or declared.shared.at is None:
        raise ValueError(
            f"ctx.follow: {kind.cls.__name__} has no field {field!r} with positions; declare it with "
            'shared({}, fast=True, at=("x", "y"))'
        )
    radius = _checked_radius("ctx.follow", radius)
    return declared.name, str(outgoing(key)), declared.shared.at, radius, kind.schema


def checked_smoothing(
    kind: Kind,
    field: str,
    fields: Collection[str] | None,
    angles: Mapping[str, float] | None,
    snap: float | None,
) -> Smoothing:
    """What `ctx.rewind` interpolates in a room of this kind."""
    if not isinstance(field, str):
        raise TypeError('ctx.rewind takes the name of a field, as in ctx.rewind("ships"), not its value')
    if field not in kind.rewinds:
        raise ValueError(
            f"ctx.rewind: {kind.cls.__name__} keeps no history of {field!r}; declare the field with "
            "shared({}, fast=True, rewind_s=0.5)"
        )
    if angles is not None and not isinstance(angles, Mapping):
        raise TypeError(
            f'ctx.rewind: `angles` gives a full turn for each name: {{"heading": 360}}, not {angles!r}'
        )
    if snap is not None and not (type(snap) in (int, float) and snap >= 0):
        raise ValueError(f"ctx.rewind: `snap` must be a distance of 0 or more, such as 100, not {snap!r}")
    return Smoothing(field, [fields] if isinstance(fields, str) else fields, angles or {}, snap)


def _checked_radius(what: str, radius: float) -> float:
    if not 0 <= radius <= LARGEST_INTEGER:
        raise ValueError(f"{what}: the radius must be from 0 to 2^53-1, not {radius!r}")
    return float(radius)
