"""A refusal that nobody receives is listed with what it carried, unless the game expects it."""

from typing import Any

import pytest

from connserver import Context, Member, Object, Plugin, Refused, Reply, Result, RoomObject, sensitive
from connserver.testing import Client, TestWorld
from connserver.world import Avatar, TileMap, World

plugin = Plugin("game", "1.0")
land = World(plugin, "land", TileMap.from_text("...."))
FULL = "it refused with 'full'"


@plugin.kind("player", user=True)
class Player(Object):
    gold: int = 0


@plugin.kind("parcel")
class Parcel(Object):
    def post(self, ctx: Context, to: str, refusal_ok: bool) -> None:
        ctx.call(to, refuse, then=self.posted, gold=50, refusal_ok=refusal_ok)
        ctx.objects.delete(self)

    def posted(self, ctx: Context, result: Result) -> None:
        pass


@plugin.internal
def refuse(ctx: Context, me: Object, gold: int, pin: int = 0) -> None:
    raise Refused("full", "a text with a player's data")


@plugin.internal
def decline(ctx: Context, me: Player, gold: int) -> Result:
    return Result.of(None, Refused("full"))


@plugin.internal
def refuse_together(ctx: Context, me: Player, other: Player, gold: int) -> None:
    raise Refused("full")


@plugin.internal
def pass_on(ctx: Context, me: Player, result: Result, gold: int) -> None:
    raise Refused("full")


@plugin.background(durable=True)
def ship(gold: int) -> None:
    raise Refused("full")


ORDERS: dict[str, Any] = {
    "call": lambda ctx, me, to, **given: ctx.call(to, refuse, **given),
    "returned": lambda ctx, me, to, **given: ctx.call(to, decline, **given),
    "sensitive": lambda ctx, me, to, **given: ctx.call(to, refuse, pin=sensitive(1234), **given),
    "transaction": lambda ctx, me, to, **given: ctx.call(to, refuse_together, other=me, **given),
    "then": lambda ctx, me, to, **given: ctx.call(to, refuse, then=pass_on, **given),
    "timer": lambda ctx, me, to, **given: ctx.timer("t").set(refuse, after_s=0, **given),
    "borrowing timer": lambda ctx, me, to, **given: ctx.timer("t").set(
        refuse_together, after_s=0, other=to, **given
    ),
    "each": lambda ctx, me, to, **given: ctx.each(Parcel, refuse, **given),
    "job": lambda ctx, me, to, **given: ctx.background(ship, **given),
    "deleted awaiter": lambda ctx, me, to, gold, refusal_ok: ctx.call(
        ctx.objects.create(Parcel), Parcel.post, to=to, refusal_ok=refusal_ok
    ),
}


@plugin.method("game.order")
def order(ctx: Context, me: Player, what: str, to: str, is_expected: bool = False) -> None:
    ORDERS[what](ctx, me, to, gold=50, refusal_ok=is_expected)


@plugin.method("game.ask")
def ask(ctx: Context, me: Player, what: str, to: str) -> Reply:
    return ORDERS[what](ctx, me, to, gold=50)


@plugin.method("game.misaddress")
def misaddress(ctx: Context, me: Player) -> None:
    ctx.call(ctx.objects.user("nobody"), refuse, gold=50, refusal_ok=True)


@plugin.room("table")
class Table(RoomObject):
    def on_leave(self, ctx: Context, member: Member) -> None:
        raise Refused("full")


@land.avatar("hero")
class Hero(Avatar):
    def on_leave(self, ctx: Context) -> None:
        raise Refused("full")


def start() -> tuple[TestWorld, Client, Client]:
    world = TestWorld([plugin])
    ann = world.login("ann")
    world.create(Parcel)
    return world, ann, world.login("bob", apart_from=ann)


@pytest.mark.parametrize("what", ORDERS)
def test_a_refusal_is_listed_once_unless_it_is_expected(what: str) -> None:
    world, ann, bob = start()
    for is_expected in (True, False):
        assert ann.call("game.order", what=what, to=bob.oid, is_expected=is_expected)["status"] == 0
        world.advance(1)
    world.restart(1)
    (row,) = world.discarded
    assert row.discarded == FULL
    assert "gold=50" in row.arguments
    assert "1234" not in str(row) and "data" not in str(row) and "refusal_ok" not in str(row)
    assert not world.incidents


@pytest.mark.parametrize("what", ["call", "transaction", "then", "job"])
def test_a_refusal_that_a_client_receives_is_not_listed(what: str) -> None:
    world, ann, bob = start()
    assert ann.call("game.ask", what=what, to=bob.oid)["code"] == "full"
    assert not world.discarded


def test_the_option_does_not_excuse_a_missing_target() -> None:
    world, ann, _ = start()
    ann.call("game.misaddress")
    assert [row.arguments for row in world.discarded] == ["gold=50"]


def test_the_refusals_of_hooks_are_listed() -> None:
    world, ann, _ = start()
    ann.call("room.leave", room=ann.join("table"))
    ann.world("land")
    ann.call("room.leave", room="land")
    world.advance(60)
    rows = sorted((row.method, row.discarded) for row in world.discarded)
    assert rows == [("game.hero.on_leave", FULL), ("table.on_leave", FULL)]


@pytest.mark.parametrize("what", ["call", "timer"])
def test_a_flood_displaces_only_its_own_entries(monkeypatch: pytest.MonkeyPatch, what: str) -> None:
    monkeypatch.setattr("partition.kernel.waiting.discarded.DISCARDED_PER_METHOD", 4)
    world = TestWorld([plugin], groups=1)
    *victims, flooder = (world.login(f"p{number}") for number in range(4))
    for player in [*victims, *[flooder] * 20]:
        assert player.call("game.order", what=what, to=player.oid)["status"] == 0
        world.advance(0.1)
        if player is victims[-1]:
            world.restart(1)
    rows = sorted((row.object_name, row.omitted) for row in world.discarded)
    assert rows == [("p0", 0), ("p1", 0), ("p2", 0), ("p3", 19)]
    assert not world.incidents
