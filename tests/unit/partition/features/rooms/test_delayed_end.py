"""A room's timers stop when it would have ended, whatever failed work keeps it."""

from unittest.mock import patch

import pytest

from connserver import Context, Member, Object, Plugin, Ref, RoomObject, method
from partition.features.rooms.overdue_work import OverdueWork
from tests.support.assembled import assembled_world

plugin, FAILING = Plugin("game", "1"), set()


def attempt(name):
    if name in FAILING:
        raise KeyError(name)


@plugin.kind("player")
class Player(Object):
    gold: int = 0


@plugin.method("game.gold")
def gold(ctx: Context, me: Player) -> int:
    return me.gold


@plugin.internal
def earn(ctx: Context, me: Player) -> None:
    me.gold += 1


class Wages(RoomObject):
    """Pays its member every ten seconds."""

    joins: int = 0

    def on_join(self, ctx: Context, member: Member, repeats: bool = False) -> None:
        self.joins += 1
        period = {"every_s" if repeats else "after_s": 10}
        ctx.timer("wage").set(self.pay, to=member.user, repeats=repeats, **period)

    def pay(self, ctx: Context, to: Ref[Player], repeats: bool) -> None:
        attempt("pay")
        ctx.call(to, earn)
        if not repeats:
            ctx.timer("wage").set(self.pay, after_s=10, to=to, repeats=False)

    def on_leave(self, ctx: Context, member: Member) -> None:
        attempt("on_leave")

    def on_end(self, ctx: Context) -> None:
        attempt("on_end")


@plugin.room("match", members=(1, 2))
class Match(Wages):
    @method("match.close")
    def close(self, ctx: Context, member: Member) -> None:
        ctx.room().close()


@plugin.room("farm", members=(1, 2), kept_s=20)
class Farm(Wages):
    pass


@pytest.fixture
def world():
    FAILING.clear()
    world = assembled_world([plugin], 2)
    yield world
    FAILING.clear()
    world.use([plugin])
    world.advance(2)
    assert not world.parked and not world.all(Match) and not world.all(Farm), "a fix lets the room end"
    world.incidents.clear()
    world.check()


def play(world, *failing, room="match:1", ending="room.leave", repeats=False):
    """Return a player who has left after 25 seconds."""
    FAILING.update(failing)
    ann = world.login("ann")
    ann.join(room, repeats=repeats)
    world.advance(25)
    assert ann.call(ending, room=room)["status"] == 0
    return ann


def final_gold(world, player):
    world.advance(60)
    return player.call("game.gold")["result"]


@pytest.mark.parametrize("repeats", [False, True])
@pytest.mark.parametrize("ending", ["room.leave", "match.close"])
@pytest.mark.parametrize("hook", ["on_leave", "on_end"])
def test_a_failed_hook_does_not_keep_timers_running(world, hook, ending, repeats):
    assert final_gold(world, play(world, hook, ending=ending, repeats=repeats)) == 2
    assert len(world.parked) == 1


@pytest.mark.parametrize("hook", ["on_leave", "on_end"])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_kept_room_runs_its_timers_until_it_expires(world, hook, restarts):
    ann = play(world, hook, room="farm:1")
    if restarts:
        world.restart(1)
    assert final_gold(world, ann) == 4


def test_an_overdue_timer_runs_once_and_cannot_set_another(world):
    ann = play(world, "pay", "on_leave")
    FAILING.remove("pay")
    with patch.object(OverdueWork, "stop_timers"):  # which also follows the hook's next attempt
        world.use([plugin])
    assert final_gold(world, ann) == 1


@pytest.mark.parametrize("ending", ["room.leave", "match.close"])
def test_a_new_primary_stops_the_timers_that_an_earlier_release_has_left(world, ending):
    with patch.object(OverdueWork, "stop_timers"):
        ann = play(world, "on_leave", ending=ending)
    world.restart(1)
    assert final_gold(world, ann) == 2


@pytest.mark.parametrize("is_fixed", [False, True])
def test_a_member_who_returns_gets_a_new_room(world, is_fixed):
    ann = play(world, "on_leave")
    if not is_fixed:
        assert ann.call("room.join", room="match:1")["code"] == "backlog"
    FAILING.clear()
    ann.join("match:1")
    assert [match["joins"] for match in world.all(Match).values()] == [1]
    ann.call("room.leave", room="match:1")
