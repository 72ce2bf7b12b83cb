"""A game whose villages can be watched by their guests and by staff."""

from collections.abc import Callable
from typing import Any

from connserver import Context, Object, Plugin, method, shared

OAK = "village:oak"


def admits_guests(village: Any, ctx: Context) -> bool:
    return ctx.user_name in village.guests or "staff" in ctx.roles


def village_game(rule: Callable[[Any, Context], Any] = admits_guests, *, schema: int = 1) -> Plugin:
    """Schema 2 counts wood in tenths, and calls a village a town."""
    plugin = Plugin("game", str(schema))

    @plugin.kind("player", user=True)
    class Player(Object):
        wood: int = shared(0)

    @plugin.kind("village" if schema == 1 else "town", schema=schema, reuse_names=True)
    class Village(Object):
        wood: int = shared(0)
        news: list[str] = shared([])
        guests: set[str] = set()

        def on_watch(self, ctx: Context) -> Any:
            return rule(self, ctx)

        @method("village.visit", create=True, target="village")
        def visit(self, ctx: Context) -> None:
            self.guests.add(ctx.user_name)

        @method("village.chop", target="village")
        def chop(self, ctx: Context, again_s: float = 0.0) -> None:
            grow(ctx, self)
            if again_s:
                ctx.timer("growth").set(grow, after_s=again_s)

    @plugin.internal
    def grow(ctx: Context, me: Village) -> None:
        me.wood += 1

    @plugin.method("army.raid")
    def raid(ctx: Context, me: Player, villages: list[Village], expel: str = "") -> None:
        for village in villages:
            village.news.append("raid")
            village.guests.discard(expel)
        me.wood += 1

    @plugin.method("army.raze")
    def raze(ctx: Context, me: Player, village: Village) -> None:
        ctx.objects.delete(village)

    if schema == 2:
        plugin.migrate(kinds={"village": "town"})
        plugin.migrate(Village, to=2, converted={"wood": (lambda old: old * 10, lambda new: new // 10)})
    return plugin
