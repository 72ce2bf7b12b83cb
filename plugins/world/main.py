"""A trading sample: players own gold and things, trade them, and leave things on the ground.

It does not use `connserver.world`: a "zone" here is only a named place with a room for its events.

Players and zones can be on different servers. Each exchange is one transaction over both sides, so no thing
and no gold is lost or duplicated, even if a machine crashes. A zone is always `me` and borrows the player,
because many players use it at once.
"""

import re
from typing import Any, TypedDict

from connserver import Context, Counted, Object, Plugin, Ref, Refused, Reply, RoomObject, transient
from connserver.plugin import Room

plugin = Plugin("world", version="2.1.0")

BAG_SIZE = 64
GROUND_SIZE = 1000
SIGHT = 50.0
THING_NAME = re.compile(r"[a-z][a-z0-9_-]{0,31}")


class SeenNpc(TypedDict):
    oid: str
    name: str
    x: float


class Surroundings(TypedDict):
    zone: str
    things: list[str]
    npcs: list[SeenNpc]


class Offer(TypedDict):
    thing: str
    price: int


class Offers(TypedDict):
    offers: list[Offer]


class Spawned(TypedDict):
    oid: str


@plugin.kind("player", schema=2)
class Player(Object):
    zone: str = "z0"
    gold: Counted[int] = 0
    bag: Counted[list[str]] = []
    offers: dict[str, int] = {}
    x: float = transient(0.0)


@plugin.kind("thing", index=["npc"])
class Thing(Object):
    zone: str
    name: str
    npc: bool = False
    x: float = transient(0.0)


@plugin.kind("zone", reuse_names=True)
class Zone(Object):
    ground: Counted[list[str]] = []


@plugin.room("world", open=False)
class ZoneRoom(RoomObject):
    """Delivers a zone's events. Only this plugin can add players or send anything."""


@plugin.migrate(Player, to=2)
def bags_were_text(fields: dict[str, Any]) -> dict[str, Any]:
    """In schema 1, `bag` was a comma-separated string."""
    bag = fields.get("bag", "")
    return {**fields, "bag": [thing for thing in bag.split(",") if thing]} if isinstance(bag, str) else fields


# --- moving and looking ---


@plugin.on_join
def arrive(ctx: Context, me: Player) -> None:
    ctx.view((me.x, 0), SIGHT)
    room_of(ctx, me.zone).join(me)


@plugin.method("world.move", rate_hz=20)
def move(ctx: Context, me: Player, x: float) -> None:
    if abs(x - me.x) > 2:
        raise Refused("world.too_fast")
    me.x = x
    ctx.view((x, 0), SIGHT)
    room_of(ctx, me.zone).update("pos", {"x": x}, at=(x, 0))


@plugin.method("world.go")
def go(ctx: Context, me: Player, zone: str) -> dict[str, object]:
    check_name(zone)
    if zone != me.zone:
        room_of(ctx, me.zone).leave(me)
        room_of(ctx, zone).join(me)
        me.zone, me.x = zone, 0.0
        ctx.view((0, 0), SIGHT)
    return {"zone": zone}


@plugin.method("world.look")
def look(ctx: Context, me: Player) -> Reply[Surroundings]:
    return ctx.call(zone_of(ctx, me), show)


@plugin.internal(create=True)
def show(ctx: Context, me: Zone) -> Surroundings:
    npcs = [npc for npc in ctx.objects.where(Thing, npc=True) if npc.zone == me.named]
    if not me.ground and not npcs:
        ctx.objects.delete(me)  # otherwise every zone that was ever looked at would stay stored
    return {
        "zone": me.named,
        "things": me.ground,
        "npcs": [{"oid": npc.ref, "name": npc.name, "x": npc.x} for npc in npcs],
    }


@plugin.method("world.inventory")
def inventory(ctx: Context, me: Player) -> dict[str, object]:
    return {"gold": me.gold, "bag": me.bag, "offers": me.offers}


# --- things: bag, ground, other players ---


@plugin.method("world.take")
def take(ctx: Context, me: Player, thing: str) -> Reply[None]:
    return ctx.call(zone_of(ctx, me), pick_up, player=me, thing=thing)


@plugin.internal(create=True)  # clients cannot call this
def pick_up(ctx: Context, me: Zone, player: Player, thing: str) -> None:
    add(player, thing)
    if thing not in me.ground:
        raise Refused("world.not_here")  # rolls back the player too
    me.ground.remove(thing)
    room_of(ctx, me.named).send(event="taken", thing=thing)


@plugin.method("world.drop")
def drop(ctx: Context, me: Player, thing: str) -> Reply[None]:
    return ctx.call(zone_of(ctx, me), put_down, player=me, thing=thing)


@plugin.internal(create=True)
def put_down(ctx: Context, me: Zone, player: Player, thing: str) -> None:
    remove(player, thing)
    lay(ctx, me, thing)


@plugin.internal(create=True)
def lay(ctx: Context, me: Zone, thing: str) -> None:
    if len(me.ground) >= GROUND_SIZE:
        raise Refused("world.ground_full")
    me.ground.append(thing)
    room_of(ctx, me.named).send(event="dropped", thing=thing)


@plugin.method("world.give")
def give(ctx: Context, me: Player, to: Player, thing: str) -> None:
    remove(me, thing)
    add(to, thing)
    ctx.tell(to, "world.received", thing=thing, giver=ctx.user_name)


# --- trade ---


@plugin.method("trade.offer")
def offer(ctx: Context, me: Player, thing: str, price: int) -> None:
    if price < 0 or thing in me.offers:
        raise Refused("trade.bad_offer")
    remove(me, thing)
    me.offers[thing] = price


@plugin.method("trade.withdraw")
def withdraw(ctx: Context, me: Player, thing: str) -> None:
    if thing not in me.offers:
        raise Refused("trade.gone")
    del me.offers[thing]
    me.bag.append(thing)


@plugin.method("trade.offers")
def offers(ctx: Context, me: Player, seller: Ref[Player]) -> Reply[Offers]:
    return ctx.call(seller, list_offers)


@plugin.internal
def list_offers(ctx: Context, me: Player) -> Offers:
    return {"offers": [{"thing": thing, "price": price} for thing, price in me.offers.items()]}


@plugin.method("trade.buy")
def buy(ctx: Context, me: Player, seller: Player, thing: str, price: int) -> None:
    if not 0 <= price <= me.gold:
        raise Refused("trade.too_poor")
    if seller.offers.pop(thing, None) != price:
        raise Refused("trade.gone")
    me.gold -= price
    seller.gold += price
    me.bag.append(thing)


# --- builders and NPCs ---


@plugin.method("world.place", roles=["builder"])
def place(ctx: Context, me: Player, thing: str) -> Reply[None]:
    check_name(thing)
    return ctx.call(zone_of(ctx, me), lay, thing=thing)


@plugin.method("world.spawn", roles=["builder"])
def spawn(ctx: Context, me: Player, name: str) -> Reply[Spawned]:
    return ctx.call(zone_of(ctx, me), spawn_here, name=name)


@plugin.internal(create=True)
def spawn_here(ctx: Context, me: Zone, name: str) -> Spawned:
    npc = ctx.objects.create(Thing, near=me, zone=me.named, name=name, npc=True)
    return {"oid": npc.ref}


@plugin.every(hz=5, kind=Thing, where={"npc": True})
def think(ctx: Context) -> None:
    for npc in ctx.objects.where(Thing, npc=True):
        npc.x += ctx.random.uniform(-1, 1) * ctx.dt


# --- rules ---


def zone_of(ctx: Context, me: Player) -> Ref[Zone]:
    return ctx.objects.named(Zone, me.zone)


def room_of(ctx: Context, zone: str) -> Room:
    return ctx.room(f"world:{zone}")


def check_name(name: str) -> None:
    if not THING_NAME.fullmatch(name):
        raise Refused(
            "world.bad_name", "a name has at most 32 of a-z, 0-9, '_' and '-', and begins with a letter"
        )


def add(player: Player, thing: str) -> None:
    if len(player.bag) >= BAG_SIZE:
        raise Refused("world.bag_full")
    player.bag.append(thing)


def remove(player: Player, thing: str) -> None:
    if thing not in player.bag:
        raise Refused("world.not_yours")
    player.bag.remove(thing)
