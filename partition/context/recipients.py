"""Resolves the audience of `ctx.room().send_to` at the call, so that no later change of teams affects it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from connserver.cluster.feature_levels import FeatureLevel
from connserver.plugin.rooms import RoomObject
from partition.objects.teams import ALL, Teams, names_in

if TYPE_CHECKING:
    from partition.context.context import RunContext


def recipients_of(context: RunContext, room: str, audience: str | Iterable[str]) -> list[str] | None:
    """Return the own names and the teams that an audience has now, or None for everybody."""
    context.require_own(room, "send_to")
    names = list(names_in(audience)) if isinstance(audience, Iterable) else [audience]
    if not all(isinstance(name, str) for name in names):
        raise TypeError(
            f"send_to takes member keys and teams, such as member.key or '#red', not {audience!r}"
        )
    if context.level < FeatureLevel.SAFE_RULES:  # a node of 0.9.0 would send the event to everybody
        raise ValueError("ctx.room().send_to() needs a finished upgrade; run `cs-cluster upgrade --finish`")
    if ALL in names:
        return None
    return sorted(map(str.__str__, _teams_of(context).with_members(names)))


def refuse_team_in_field(context: RunContext, fields: Mapping[str, Any]) -> None:
    """Raise ValueError if `send` is given a team as if it took recipients, because everybody would get it."""
    for field in ("to", "audience"):
        value = fields.get(field)
        names = names_in(value) if isinstance(value, str | list) else ()
        if names and not _teams_of(context).members.keys().isdisjoint(map(str, names)):
            raise ValueError(
                f"send({field}={value!r}) would reach everybody: write send_to({value!r}, …), or give a "
                "public field another name"
            )


def _teams_of(context: RunContext) -> Teams:
    """Return the current teams of the handler's object. There are none unless it is a room."""
    me = context.transaction.get(context.me) if context.me is not None else None
    kind = context.plugins.room_kind(me.named).kind if isinstance(me, RoomObject) else None
    return Teams(getattr(me, field) for field in (kind.teams if kind is not None else ()))
