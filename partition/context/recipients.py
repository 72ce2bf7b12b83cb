"""Resolves the audience of `ctx.room().send_to` at the call, so that no later change of teams affects it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final

from connserver.cluster.feature_levels import FeatureLevel
from partition.objects.teams import ALL, Teams, names_in

if TYPE_CHECKING:
    from partition.context.context import RunContext

RECIPIENT_FIELDS: Final = ("to", "only", "exclude", "audience", "seen_by")
"""The fields of `send` that look as if they chose its recipients."""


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
    return sorted(map(str.__str__, _teams_of(context, room).with_members(names)))


def refuse_recipient_fields(fields: Mapping[str, Any]) -> None:
    """Raise ValueError if `send` is called as if it took recipients, because everybody would get it."""
    for field in (*RECIPIENT_FIELDS, "team"):
        if field in fields:
            raise ValueError(
                f"send({field}=…) would reach everybody: choose the recipients with send_to(…), or give a "
                "public field another name"
            )


def _teams_of(context: RunContext, room: str) -> Teams:
    """Return the current teams of the handler's own room."""
    kind = context.plugins.room_kind(room).kind
    if kind is None or context.me is None:
        return Teams()
    me = context.transaction.get(context.me)
    return Teams(getattr(me, field) for field in kind.teams)
