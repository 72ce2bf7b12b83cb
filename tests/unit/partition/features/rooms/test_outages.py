"""Empty and idle rooms get each outage exactly once."""

from itertools import count

import pytest

from connserver import Context, Member, Object, Plugin, RoomObject, shared
from connserver.errors import PluginLoadError
from partition.features.rooms.downtime import IDLE_CHECKPOINT_INTERVAL_S, TIME_LOCAL, StoredTime
from partition.features.rooms.outages import Outages
from partition.testing import TestWorld

plugin = Plugin("daily", "1")


@plugin.room("daily", kept_s=1e6)
class Daily(RoomObject):
    due: float = shared(0.0, deadline=True)
    whole: list[int] = shared([], deadline=True)
    lost: bool = False

    def on_join(self, ctx: Context, member: Member, seconds: float = 0, bot: bool = False) -> None:
        if seconds:
            self.move(ctx, seconds)
        if bot:
            ctx.bot("computer").join(self.named)

    def move(self, ctx: Context, seconds: float, field: bool = True, timer: bool = True) -> None:
        if field:
            self.due, self.whole = ctx.now + seconds, [int(ctx.now + seconds)]
        if timer:
            ctx.timer("flag").set(self.flag, after_s=seconds)

    def flag(self, ctx: Context) -> None:
        self.lost = True


@plugin.method("daily.move")
def move(ctx: Context, me: Object, seconds: float, field: bool = True, timer: bool = True) -> None:
    ctx.call(ctx.objects.named(Daily, "daily:g0"), Daily.move, seconds=seconds, field=field, timer=timer)


@plugin.internal
def judge(ctx: Context, me: Daily) -> None:
    me.lost = me.due < ctx.now


@plugin.method("daily.judge")
def judge_all(ctx: Context, me: Object) -> None:
    ctx.each(Daily, judge)


def visit(world: TestWorld, number: int, seconds: float, bot: bool = False) -> None:
    ann = world.login("ann")
    ann.call("room.leave", room=ann.join(f"daily:g{number}", seconds=seconds, bot=bot))


def games(*seconds: float) -> TestWorld:
    world = TestWorld([plugin], 1)
    for number, each in enumerate(seconds):
        visit(world, number, each)
    return world


def remaining(world: TestWorld) -> list[int]:
    return sorted(round(room["due"] - world.now) for room in world.all("daily").values())


def losses(world: TestWorld) -> int:
    return sum(room["lost"] for room in world.all("daily").values())


def without_time_slices(patch: pytest.MonkeyPatch) -> None:
    run = Outages.run
    patch.setattr(Outages, "run", lambda self, has_time_left: run(self, lambda: False))


@pytest.mark.parametrize("bot", [False, True])
@pytest.mark.parametrize("outage_s", [5.5, 3600, -3600])
def test_an_idle_room_keeps_its_remaining_time(bot: bool, outage_s: float) -> None:
    world = games()
    visit(world, 0, 1000, bot)
    world.advance(604)
    world._cluster.restart(outage_s)
    assert 396 <= remaining(world)[0] <= 396 + IDLE_CHECKPOINT_INTERVAL_S
    (room,) = world.all("daily").values()
    assert room["whole"][0] == pytest.approx(room["due"], abs=2)
    world.advance(395)
    assert losses(world) == 0
    world.advance(12)
    assert losses(world) == 1
    world.check()


@pytest.mark.parametrize("only", ["field", "timer"])
def test_a_group_writes_the_time_only_while_something_lies_ahead(only: str) -> None:
    world = games(0)

    def count_commits() -> int:
        world.advance(30)
        before = len(world.steps)
        for _ in range(20):  # `advance` itself records the time only at its end
            world.advance(5)
        return len(world.steps) - before

    assert count_commits() == 0
    world.login("ann").call("daily.move", seconds=1e5, field=only == "field", timer=only == "timer")
    assert count_commits() == 10
    world.login("ann").call("daily.move", seconds=0)
    assert count_commits() == 0
    world.restart(50)
    assert count_commits() == 0


def test_each_room_gets_each_outage_once_through_restarts_and_splits() -> None:
    world = games(50, 150, *[5000] * 6)
    with pytest.MonkeyPatch.context() as patch:
        without_time_slices(patch)
        world.restart(100)
        world._cluster.tick()
        assert remaining(world) == [50, 50, *[4900] * 6], "only the first cannot wait"
        visit(world, 2, 7000)
        visit(world, 8, 8000)
        world._cluster.split(0)
        world.restart(200)
        world.restart(0)
    world.advance(1)
    assert remaining(world) == [49, 149, *[4999] * 5, 6999, 7999]
    assert losses(world) == 0
    world.check()


def test_a_deadline_that_a_call_sets_after_the_outage_is_not_extended() -> None:
    world = games(5000)
    with pytest.MonkeyPatch.context() as patch:
        without_time_slices(patch)
        world.restart(100)
        world.login("ann").call("daily.move", seconds=60)
    world.advance(1)
    assert remaining(world) == [59]


def test_a_timer_does_not_overtake_its_extension(monkeypatch: pytest.MonkeyPatch) -> None:
    world = games(0)
    world.login("ann").call("daily.move", seconds=103, field=False)
    without_time_slices(monkeypatch)
    world.restart(100)
    world.advance(102)
    assert losses(world) == 0
    world.advance(2)
    assert losses(world) == 1


def test_a_lent_room_is_extended() -> None:
    world = games(1000)
    (group,) = world._cluster.groups
    group.store.lent[next(group.store.images("daily")).oid] = False
    group.skip_pause(world.now - 100, world.now)
    assert remaining(world) == [1100]


def test_finished_games_are_checked_in_time_slices() -> None:
    world = games(1000, *[0] * 5)
    world._cluster.groups[0].scheduler.ticks.clock = count().__next__
    world.advance(500)
    world.restart(3600)
    assert 500 <= remaining(world)[-1] <= 510


def test_a_stale_time_of_the_previous_release_is_no_outage() -> None:
    world = games(1000)
    visit(world, 1, 1000, bot=True)
    world._cluster.groups[0].system_objects.put(TIME_LOCAL, StoredTime(world.now - 86_400))
    world.restart(5)
    assert remaining(world) == [995, 995]


def test_a_time_stored_by_release_0_5_0_pauses_only_rooms_with_members() -> None:
    world = games(1000)
    world.login("bob").join("daily:occupied", seconds=2000)
    world._cluster.groups[0].system_objects.put(TIME_LOCAL, StoredTime(world.now))
    world.restart(100)
    assert remaining(world) == [900, 2000]


def counting(field: str) -> TestWorld:
    game = Plugin("game", "1")

    @game.room("game")
    class Game(RoomObject):
        DOWNTIME_FIELD = field
        down_s: float = 0.0
        moves: int = 0

    return TestWorld([game])


def test_a_room_can_count_its_downtime() -> None:
    world = counting("down_s")
    ann = world.login("ann")
    ann.join("game")
    world.restart(30)
    ann.call("room.leave", room="game")
    world.advance(100)
    world.restart(40)
    (room,) = world.all("game").values()
    assert 70 <= room["down_s"] <= 80


@pytest.mark.parametrize("field", ["typo", "moves"])
def test_downtime_needs_a_float_field(field: str) -> None:
    with pytest.raises(PluginLoadError, match="DOWNTIME_FIELD"):
        counting(field)


def test_a_sweep_sees_no_deadline_that_has_yet_to_be_extended(monkeypatch: pytest.MonkeyPatch) -> None:
    world = games(0)
    world.login("ann").call("daily.move", seconds=50, timer=False)
    without_time_slices(monkeypatch)
    world.restart(100)
    world.login("ann").call("daily.judge")
    world.advance(1)
    assert remaining(world) == [49] and losses(world) == 0
