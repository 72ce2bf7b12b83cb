"""Finds players by their display names, for `Profiles(searchable=True)`."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, TypedDict

from connserver import Context, Object, Page, Plugin, Reply, Result
from connserver.parts import part
from connserver.parts.part import Part


class FoundPlayer(TypedDict):
    """A player's login name and profile."""

    user: str
    name: str
    picture: str


class ProfileSearch(Part):
    """`list_player` stores a user's display name in a `card`, and returns whether that is the first time."""

    def __init__(
        self, plugin: Plugin, name: str, card: Any, list_player: Callable[[Context, Object], bool]
    ) -> None:
        self._card = card
        self._list_player = list_player
        super().__init__(plugin, name)

    @part.method("search", rate_hz=8)
    def _search(
        self, ctx: Context, me: Object, prefix: str, after: str | None = None
    ) -> Reply[Page[FoundPlayer]]:
        if not after:
            self._start_sweep(ctx)
        where = {"listed_as starts": re.sub(r"\s+", " ", prefix.lstrip())}
        return ctx.objects.search(
            self._card, where=where, order_by="listed_as", after=after, show=self._card.found
        )

    # The first search, or login of an unlisted player, starts one sweep that lists all earlier players.

    @part.kind("sweep", undo="skip")
    class _Sweep(Object):
        IS_BOOKKEEPING = True

        is_started: bool = False

    @part.hook("list-newcomer", "on_join")
    def _on_join(self, ctx: Context, me: Object) -> None:
        if self._list_player(ctx, me):
            self._start_sweep(ctx)

    def _start_sweep(self, ctx: Context) -> None:
        ctx.call(ctx.objects.named(self._Sweep, self.name), self._claim, then=self._list_everyone)

    @part.internal("claim-sweep", create=True)
    def _claim(self, ctx: Context, me: _Sweep) -> bool:
        is_first = not me.is_started
        me.is_started = True
        return is_first

    @part.internal("list-everyone")
    def _list_everyone(self, ctx: Context, me: Object, result: Result[bool]) -> None:
        if result.value:
            ctx.each(type(me), self._list)

    @part.internal("list")
    def _list(self, ctx: Context, me: Object) -> None:
        self._list_player(ctx, me)
