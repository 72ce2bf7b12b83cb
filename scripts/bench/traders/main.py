"""Players with a bag of items, who pay each other. Each trade also creates or deletes an object."""

from connserver import Context, Object, Plugin

plugin = Plugin("traders", version="1.0.0")


@plugin.kind("player", user=True)
class Player(Object):
    gold: int = 0
    trades: int = 0
    traded_at: float = 0.0
    bag: dict[str, int] = {}


@plugin.kind("crop", index=["owner"])
class Crop(Object):
    owner: str = ""


@plugin.method("traders.stock")
def stock(ctx: Context, me: Player, gold: int) -> None:
    me.gold = gold
    me.bag = {f"item{ctx.random.randrange(500)}": ctx.random.randrange(99) for _ in range(30)}


@plugin.method("traders.trade")
def trade(ctx: Context, me: Player, payee: Player, gold: int, sent_at: float) -> None:
    me.gold -= gold
    payee.gold += gold
    me.trades += 1
    me.traded_at = sent_at
    if crops := ctx.objects.where(Crop, owner=me.named):
        ctx.objects.delete(crops[0])
    else:
        ctx.objects.create(Crop, owner=me.named)
