"""A purchase and a payment, each written as a transaction and with `then`."""

from connserver import Context, Object, Plugin, Ref, Refused, Reply, Result

plugin = Plugin("bazaar", version="1.0.0")


@plugin.kind("player")
class Player(Object):
    gold: int = 0
    offers: dict[str, int] = {}
    bag: list[str] = []

    def spend(self, price: int) -> None:
        if not 0 <= price <= self.gold:
            raise Refused("bazaar.too_poor")
        self.gold -= price

    def sell(self, item: str, price: int) -> None:
        if self.offers.pop(item, None) != price:
            raise Refused("bazaar.gone")
        self.gold += price

    def receive(self, item: str, price: int) -> None:
        self.offers[self.bag.pop()] = price  # so that bags and offers keep their sizes
        self.bag.append(item)


@plugin.method("bazaar.stock")
def stock(ctx: Context, me: Player, gold: int, offers: list[str], bag: list[str], price: int) -> None:
    me.gold, me.offers, me.bag = gold, dict.fromkeys(offers, price), bag


@plugin.method("bazaar.count")
def count(ctx: Context, me: Player) -> dict[str, int]:
    return {"gold": me.gold, "items": len(me.offers) + len(me.bag)}


@plugin.method("bazaar.tidy")
def tidy(ctx: Context, me: Player) -> None:
    me.bag.reverse()


# --- transactions ---


@plugin.method("bazaar.buy")
def buy(ctx: Context, me: Player, seller: Player, item: str, price: int) -> None:
    me.spend(price)
    seller.sell(item, price)
    me.receive(item, price)


@plugin.method("bazaar.pay")
def pay(ctx: Context, me: Player, payee: Player, price: int) -> None:
    me.spend(price)
    payee.gold += price


@plugin.method("bazaar.pay_there")
def pay_there(ctx: Context, me: Player, payee: Ref[Player], price: int) -> Reply:
    return ctx.call(payee, collect, payer=me, price=price)


@plugin.internal
def collect(ctx: Context, me: Player, payer: Player, price: int) -> None:
    payer.spend(price)
    me.gold += price


# --- pay, call and refund ---


@plugin.method("bazaar.buy_then")
def buy_then(ctx: Context, me: Player, seller: Ref[Player], item: str, price: int) -> Reply:
    me.spend(price)
    return ctx.call(seller, hand_over, then=settle, item=item, price=price)


@plugin.internal
def hand_over(ctx: Context, me: Player, item: str, price: int) -> None:
    me.sell(item, price)


@plugin.method("bazaar.pay_then")
def pay_then(ctx: Context, me: Player, payee: Ref[Player], price: int) -> Reply:
    me.spend(price)
    return ctx.call(payee, credit, then=settle, price=price)


@plugin.internal
def credit(ctx: Context, me: Player, price: int) -> None:
    me.gold += price


@plugin.internal
def settle(ctx: Context, me: Player, result: Result, price: int, item: str = "") -> Result:
    if not result.ok:
        me.gold += price
    elif item:
        me.receive(item, price)
    return result
