"""A test can place named objects, call them as an operator, and see why a handler has failed."""

import pytest

from connserver import Context, Object, Plugin, Refused, RoomObject, method
from connserver.errors import ClientError
from partition.testing import TestWorld

plugin = Plugin("game", "1")


@plugin.kind("player", user=True)
class Player(Object):
    gold: int = 0


@plugin.kind("village")
class Village(Object):
    gold: int = 0


@plugin.kind("guild")
class Guild(Object):
    @method("guild.found", create=True)
    def found(self, ctx: Context) -> None:
        pass


@plugin.kind("crop")
class Crop(Object):
    pass


@plugin.room("hall")
class Hall(RoomObject):
    pass


@plugin.internal(create=True)
def fund(ctx: Context, me: Village, parts: int = 1) -> dict[str, int]:
    me.gold += 10 // parts
    return {"gold": me.gold}


@plugin.internal
def pay(ctx: Context, me: Village, to: Player) -> dict[str, int]:
    if not me.gold:
        raise Refused("empty")
    to.gold += me.gold
    me.gold = 0
    return {"gold": to.gold}


@plugin.method("game.count")
def count(ctx: Context, me: Player, kind: str) -> int:
    return len(ctx.objects.where(globals()[kind.title()]))


def test_names_are_chosen_in_separate_groups() -> None:
    world = TestWorld([plugin], groups=3)
    for user in "abcdef":
        ann = world.login(user)
        home = "village:" + world.name_apart(Village, (f"{x},0" for x in range(99)), ann)
        room = ann.join(world.name_apart(Hall, f"hall:{user}", ann, home))
        assert {ann.group, world.group_of(home), world.group_of(f"room:{room}")} == {0, 1, 2}
    with pytest.raises(ValueError, match="groups=4"):
        world.name_apart(Village, "x", ann, home, f"room:{room}")
    with pytest.raises(ValueError, match="more names"):
        world.name_apart(Player, [ann.user], ann)


def test_an_operator_s_call_creates_borrows_and_is_refused() -> None:
    world = TestWorld([plugin], delay_s=0.1)
    ann = world.login(world.name_apart("user", "ann", "village:a"))
    assert world.call_object("village:a", "game.fund") == {"gold": 10}
    assert world.together(lambda: world.call_object("village:a", "game.pay", to=ann)) == [{"gold": 10}]
    with pytest.raises(ClientError, match="empty"):
        world.call_object("village:a", "game.pay", to=ann)
    with pytest.raises(ClientError, match=r"game\.fnud"):
        world.call_object("village:a", "game.fnud")
    world.call_object("village:a", "game.fund")
    for step in world.steps_of(lambda: world.call_object("village:a", "game.pay", to=ann)):
        assert world.fields(ann)["gold"] == 20, step
    world.check()


def test_the_cause_of_a_failure_is_in_the_test_s_log(caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(ClientError):
        TestWorld([plugin]).call_object("village:a", "game.fund", parts=0)
    assert "ZeroDivisionError" in caplog.text


@pytest.mark.parametrize("kind", ["village", "guild", "player", "hall", "crop"])
def test_a_query_for_named_objects_is_refused(kind: str) -> None:
    world = TestWorld([plugin])
    for _ in range(2):
        reply = world.login("ann").call("game.count", kind=kind)
        if kind == "crop":
            assert reply["status"] == 0
        else:
            assert "use ctx.objects.search" in world.incidents[reply["incident"]]


def test_work_in_each_partition_can_query_users() -> None:
    game = Plugin("game", "1")

    @game.kind("visitor", user=True)
    class Visitor(Object):
        is_seen: bool = False

    @game.every(hz=1, kind=Visitor)
    def visit(ctx: Context) -> None:
        for visitor in ctx.objects.where(Visitor, is_seen=False):
            visitor.is_seen = True

    world = TestWorld([game])
    ann, bob = world.login("ann"), world.login("bob")
    world.advance(2)
    assert world.fields(ann)["is_seen"] and world.fields(bob)["is_seen"]
