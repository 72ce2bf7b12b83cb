"""The exchanges of `plugins/world` as chains of `ctx.call` and `then`, as games for 0.4.0 have them."""

from connserver import Context, Counted, Object, Plugin, Ref, Refused, Reply, Result, RoomObject
from connserver.plugin import Room

plugin = Plugin("world", version="2.0.0")

BAG_SIZE = 64


@plugin.kind("player", schema=2)
class Player(Object):
    zone: str = "z0"
    gold: Counted[int] = 0
    bag: Counted[list[str]] = []
    offers: dict[str, int] = {}


@plugin.kind("thing")
class Thing(Object):
    zone: str
    name: str


@plugin.kind("zone")
class Zone(Object):
    ground: Counted[list[str]] = []


@plugin.room("world", open=False)
class ZoneRoom(RoomObject):
    pass


@plugin.on_join
def arrive(ctx: Context, me: Player) -> None:
    room_of(ctx, me.zone).join(me)


@plugin.method("world.inventory")
def inventory(ctx: Context, me: Player) -> dict[str, object]:
    return {"gold": me.gold, "bag": me.bag, "offers": me.offers}


@plugin.method("world.take")
def take(ctx: Context, me: Player, thing: str) -> Reply:
    check_bag_space(me)
    return ctx.call(zone_of(ctx, me), lift, thing=thing, then=taken)


@plugin.internal(create=True)
def lift(ctx: Context, me: Zone, thing: str) -> None:
    if thing not in me.ground:
        raise Refused("world.not_here")
    me.ground.remove(thing)
    room_of(ctx, me.named).send(event="taken", thing=thing)


@plugin.internal
def taken(ctx: Context, me: Player, result: Result, thing: str) -> Result:
    if result.ok:
        me.bag.append(thing)
    return result


@plugin.method("world.drop")
def drop(ctx: Context, me: Player, thing: str) -> Reply:
    remove(me, thing)
    return ctx.call(zone_of(ctx, me), lay, thing=thing, then=back_if_refused)


@plugin.internal(create=True)
def lay(ctx: Context, me: Zone, thing: str) -> None:
    me.ground.append(thing)
    room_of(ctx, me.named).send(event="dropped", thing=thing)


@plugin.method("world.give")
def give(ctx: Context, me: Player, to: Ref[Player], thing: str) -> Reply:
    remove(me, thing)
    return ctx.call(to, receive, thing=thing, then=back_if_refused)


@plugin.internal
def receive(ctx: Context, me: Player, thing: str) -> None:
    check_bag_space(me)
    me.bag.append(thing)
    ctx.tell(me, "world.received", thing=thing, giver=ctx.user_name)


@plugin.internal
def back_if_refused(ctx: Context, me: Player, result: Result, thing: str) -> Result:
    if not result.ok:
        me.bag.append(thing)
    return result


@plugin.method("trade.offer")
def offer(ctx: Context, me: Player, thing: str, price: int) -> None:
    if price < 0 or thing in me.offers:
        raise Refused("trade.bad_offer")
    remove(me, thing)
    me.offers[thing] = price


@plugin.method("trade.buy")
def buy(ctx: Context, me: Player, seller: Ref[Player], thing: str, price: int) -> Reply:
    if not 0 <= price <= me.gold:
        raise Refused("trade.too_poor")
    me.gold -= price  # committed together with the call; `settle` returns it if the seller refuses
    return ctx.call(seller, hand_over, thing=thing, price=price, then=settle)


@plugin.internal  # clients cannot call this
def hand_over(ctx: Context, me: Player, thing: str, price: int) -> None:
    if me.offers.get(thing) != price:
        raise Refused("trade.gone")
    del me.offers[thing]
    me.gold += price


@plugin.internal
def settle(ctx: Context, me: Player, result: Result, thing: str, price: int) -> Result:
    if result.ok:
        me.bag.append(thing)
    else:
        me.gold += price
    return result


@plugin.method("world.place", roles=["builder"])
def place(ctx: Context, me: Player, thing: str) -> Reply:
    return ctx.call(zone_of(ctx, me), lay, thing=thing)


def zone_of(ctx: Context, me: Player) -> Ref[Zone]:
    return ctx.objects.named(Zone, me.zone)


def room_of(ctx: Context, zone: str) -> Room:
    return ctx.room(f"world:{zone}")


def check_bag_space(me: Player) -> None:
    if len(me.bag) >= BAG_SIZE:
        raise Refused("world.bag_full")


def remove(me: Player, thing: str) -> None:
    if thing not in me.bag:
        raise Refused("world.not_yours")
    me.bag.remove(thing)
