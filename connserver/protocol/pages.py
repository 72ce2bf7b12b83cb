"""`Page`, the result of a search."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Generic, TypeVar

PageItem = TypeVar("PageItem")


@dataclass(frozen=True)
class Page(Generic[PageItem]):
    """The result of `ctx.objects.search`.

    * `items`: what `show` has returned for each object, in order.
    * `next`: the `after` for the following page, or None on the last one.

    Example:

        @plugin.kind("player", search=["level"])
        class Player(Object):
            level: int = 1

            def summary(self, ctx: Context) -> str:
                return f"{self.named}, level {self.level}"

        @plugin.method("players.best")
        def best(ctx: Context, me: Player, after: str | None = None) -> Reply[Page[str]]:
            return ctx.objects.search(Player, order_by="-level", after=after, show=Player.summary)
    """

    items: list[PageItem]
    next: str | None
