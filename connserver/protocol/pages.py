"""`Page`, the result of a search."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Generic, TypeVar

PageItem = TypeVar("PageItem")


@dataclass(frozen=True)
class Page(Generic[PageItem]):
    """The result of `ctx.objects.search`.

    * `items`: what `show` has returned for each object, in order.
    * `next`: the value of `after` for the following page, or None if this is the last one.

    Example:

        @plugin.kind("clan", search=["title"])
        class Clan(Object):
            title: str = ""

            def summary(self, ctx: Context) -> str:
                return self.title

        @plugin.method("clan.search")
        def find(ctx: Context, me: Object, text: str, after: str | None = None) -> Reply[Page[str]]:
            where = {"title starts": text}
            return ctx.objects.search(Clan, where=where, order_by="title", after=after, show=Clan.summary)
    """

    items: list[PageItem]
    next: str | None
