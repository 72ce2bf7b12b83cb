"""Input for type checkers, which must report exactly the lines that are marked."""

from typing import Any

from connserver import Context, Object, Plugin, Ref, Reply, Result, RoomObject, sensitive
from connserver.plugin.context import Callback
from connserver.world import CheckedEntity, Entity, Projectile, World, nearby

plugin = Plugin("game", "1.0")


class Player(Object):
    gold: int = 0


@plugin.internal
def pay(ctx: Context, me: Player, gold: int, note: str = "") -> None: ...
@plugin.internal(create=True)
def store(ctx: Context, me: Object, goods: dict[str, int], tags: list[str]) -> None: ...
def paid(ctx: Context, me: Player, result: Result, item: str) -> None: ...
def buy(ctx: Context, me: Player, seller: Player) -> None: ...
def greet(ctx: Context, me: Player, text: str, friend: Ref[Player] | None) -> None: ...
def share(ctx: Context, me: Player, a: int, b: int, party: list[Player]) -> None: ...
def fourth(ctx: Context, me: Player, a: int, b: int, c: int, to: Ref[Player]) -> None: ...
def fifth(ctx: Context, me: Player, a: int, b: int, c: int, d: int, to: Player) -> None: ...


def calls(ctx: Context, me: Player, callback: Callback, options: dict[str, Any]) -> Reply:
    ctx.call(me, pay, gold=1, note=sensitive("secret"))
    ctx.call(me, pay, glod=1)  # wrong
    ctx.call(me.ref, pay, gold=1, noet="")  # wrong
    ctx.call(me, pay)  # wrong
    ctx.call(me, pay, gold="1")  # wrong
    ctx.call(me, store, goods={}, tags=[])
    ctx.call(me, store, goods={}, tag=[])  # wrong
    ctx.call(me, pay, gold=1, item="sword", then=paid)
    ctx.call(me, pay, gold=1, then=None)
    ctx.call(me, "game.pay", gold=1)
    ctx.call(me, buy, seller=me)
    ctx.call(me, buy, seller=me.ref)
    ctx.call(me, buy, seller=me.oid)
    ctx.call(me, greet, text="", friend=me)
    ctx.call(me, share, a=1, b=2, party=[me, me.ref])
    ctx.call(me, fourth, a=1, b=2, c=3, to="0000000000000001")
    ctx.call(me, fifth, a=1, b=2, c=3, d=4, to=me.ref)
    ctx.call(me, pay, **options)
    ctx.each(Player, pay, gold=1)
    ctx.each(Player, pay, glod=1)  # wrong
    ctx.timer("t").set(pay, after_s=1, gold=1)
    ctx.timer("t").set(pay, at=1, glod=1)  # wrong
    ctx.timer("t").set(greet, after_s=1, text="", friend=me)
    ctx.timer("t").set(callback, after_s=1, gold=1)
    return ctx.call(me, callback, gold=1)


class Table(RoomObject):
    def ring(self, ctx: Context, times: int) -> None:
        ctx.call(self, self.ring, times=1)
        ctx.timer("t").set(self.ring, after_s=1, times=1)
        ctx.call(self, self.ring, time=1)  # wrong


class Wolf(Entity):
    def hurt(self, ctx: Context, damage: int) -> None: ...
    def chase(self, ctx: Context, prey: Ref[Entity]) -> None: ...
    def feed(self, ctx: Context, cub: Wolf) -> None: ...

    def bite(self, ctx: Context, foe: Wolf) -> None:
        self.send(foe, foe.hurt, damage=1)
        self.send(foe, foe.hurt, damge=1)  # wrong
        self.send(foe.ref, Wolf.hurt, damage=1)
        self.send(foe.ref, Wolf.hurt, damge=1)  # wrong
        self.send(foe.ref, foe.chase, prey=self)
        ctx.call(foe, foe.feed, cub=self.ref)
        ctx.call(foe.ref, Wolf.feed, cub=self.ref)


class Tame:
    master: Ref[Object] | None = None


class Dog(Tame, Wolf): ...


class Loot(CheckedEntity):
    goods: dict[str, int] = {}
    gold: int = nearby(0)
    label: str
    speed = 1.0


class Arrow(Projectile):
    damage: int

    def on_hit(self, ctx: Context, target: Wolf) -> None:
        target.launch(Arrow, toward=self.spawn_position, damage=1)
        target.launch(Arrow, toward=self, damage="1")  # wrong
        target.launch(Arrow, (1, 2), damage=1, dmg=1)  # wrong
        target.launch(Arrow, (1, 2))  # wrong
        target.launch(Wolf, (1, 2))  # wrong
        self.neighbors((Dog, Loot), 2)


def spawns(world: World, wolf: Wolf, kind: type[Entity]) -> Loot:
    wolf.spawn(Dog, master=wolf)
    wolf.spawn(kind, at=wolf, anything=1)
    wolf.spawn(Loot, label="", glod=1)  # wrong
    wolf.spawn(Loot)  # wrong
    world.spawn(Loot, at=(1, 2), map="cave", label="", speed=2)
    world.spawn(Loot, at="door", label="", glod=1)  # wrong
    return wolf.spawn(Loot, at=(1, 2), label="", gold=1)
