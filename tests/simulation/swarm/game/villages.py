"""Ordinary objects that clients watch, unless they are banished."""

from typing import Any

from connserver import Context, Counted, method, shared

from .ledger import SCHEMA, WORTH, Holder, Player, add_estate, plugin, stamp, take_estate, transfer


@plugin.kind("village", schema=SCHEMA, reuse_names=True)
class Village(Holder):
    gold: Counted[int] = shared(0)
    worth: int = shared(WORTH)
    news: list[str] = shared([])
    banished: list[str] = shared([])

    def on_watch(self, ctx: Context) -> bool:
        return str(ctx.user) not in self.banished

    @method("villages.found", create=True)
    def found(self, ctx: Context) -> None:
        pass

    @method("villages.settle", create=True)
    def settle(self, ctx: Context, caller: Player, key: str, dice: int) -> None:
        stamp(caller, key)
        transfer(caller, self, dice)
        ctx.timer("feast").set(feast, after_s=dice % 10 / 10)

    @method("villages.show")
    def show(self, ctx: Context) -> dict[str, Any]:
        return {"shared": {name: getattr(self, name) for name in ("gold", "worth", "news", "banished")}}


@plugin.internal
def feast(ctx: Context, me: Village) -> None:
    me.news.append("feast")


@plugin.method("villages.raid")
def raid(ctx: Context, me: Player, village: Village, key: str, dice: int, banish: str = "") -> None:
    stamp(me, key)
    transfer(village, me, dice)
    village.news.append(key)
    if banish:
        village.banished = [*village.banished[-1:], banish]


@plugin.method("villages.raze")
def raze(ctx: Context, me: Player, village: Village, key: str, dice: int) -> None:
    stamp(me, key)
    add_estate(me, take_estate(village))
    ctx.objects.delete(village)
