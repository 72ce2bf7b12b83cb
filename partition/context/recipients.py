"""Resolves the audience of `ctx.room().send_to` at the call, so that no later change of teams affects it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from connserver.cluster.feature_levels import FeatureLevel
from connserver.plugin.rooms import RoomObject
from partition.objects.teams import ALL, SPECTATORS, Teams, names_in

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
    teams = _teams_of(context) or Teams()
    return sorted(map(str.__str__, teams.with_members(names)))


def refuse_team_in_field(context: RunContext, fields: Mapping[str, Any]) -> None:
    """Raise ValueError if `send` is given a team as if it took recipients, because everybody would get it."""
    for field in ("to", "audience"):
        value: Any = fields.get(field)
        teams = _teams_of(context) if isinstance(value, str | list) else None
        if teams is not None and not {SPECTATORS, *teams.members}.isdisjoint(map(str, names_in(value))):
            raise ValueError(
                f"send({field}={value!r}) would reach everybody: write send_to({value!r}, …), or give a "
                "public field another name"
            )


def _teams_of(context: RunContext) -> Teams | None:
    """Return the current teams of the handler's object, if that is a room with audiences."""
    me = context.transaction.get(context.me) if context.me is not None else None
    kind = context.plugins.room_kind(me.named).kind if isinstance(me, RoomObject) else None
    if kind is None or not kind.has_audiences:
        return None
    return Teams(getattr(me, field) for field in kind.teams)
