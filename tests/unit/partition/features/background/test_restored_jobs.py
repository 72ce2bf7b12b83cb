"""A restored timer starts its jobs with the same IDs. Different jobs never share one."""

from typing import Any

import pytest
from msgspec.structs import replace

from connserver import Context, Object, Plugin, Result, method
from connserver.testing import Client, TestWorld
from connserver.world import Avatar, TileMap, World
from partition.kernel.timers import Timers

plugin = Plugin("game", "1.0")
land = World(plugin, "land", TileMap.empty(128, 32), zone_size=32, sight=8)
paid: list[tuple[str, str]] = []


@plugin.kind("player", user=True)
class Player(Object):
    winners: tuple[str, ...] = ("ann", "ann")


@plugin.background(durable=True)
def pay(job_id: str, to: str) -> None:
    paid.append((job_id, to))


@plugin.method("game.set")
def set_timer(ctx: Context, me: Player, handler: str, options: dict[str, Any]) -> None:
    ctx.timer("prize").set(f"game.{handler}", **options)


@plugin.internal
def award(ctx: Context, me: Player, other: Player | None = None) -> None:
    for winner in me.winners:
        ctx.background(pay, to=winner)


@plugin.internal
def award_each(ctx: Context, me: Player) -> None:
    award(ctx, me)


@plugin.internal
def award_again(ctx: Context, me: Player, result: Result) -> None:
    award(ctx, me)


@plugin.internal
def delegate(ctx: Context, me: Player) -> None:
    for _ in range(2):
        ctx.call(me, award, other=ctx.objects.user("bob"), then=award_again)
        ctx.each(Player, award_each, then=award_again)
        ctx.background(pay, to="ann", then=award_again)


@plugin.internal
def award_daily(ctx: Context, me: Player) -> None:
    award(ctx, me)
    ctx.timer("prize").set(award_daily, after_s=10)


@land.avatar("hero")
class Hero(Avatar):
    @method("land.win")
    def win(self, ctx: Context) -> None:
        ctx.timer("prize").set(self.award, after_s=10)

    @method("land.travel")
    def travel(self, ctx: Context) -> None:
        self.teleport((100, 5))

    def award(self, ctx: Context) -> None:
        ctx.background(pay, to="ann")


def backup(handler: str = "", **options: Any) -> tuple[TestWorld, Client]:
    """Every call with the same arguments builds the same state."""
    world = TestWorld([plugin])
    ann = world.login("ann")
    world.login("bob")
    if handler:
        assert ann.call("game.set", handler=handler, options={"after_s": 10, **options})["status"] == 0
    return world, ann


def jobs_of(world: TestWorld, seconds: float) -> dict[str, str]:
    paid.clear()
    world.advance(seconds)
    world.check()
    assert len(dict(paid)) == len(paid), "two jobs have one ID"
    return dict(paid)


def restore(world: TestWorld, late_s: float = 13) -> TestWorld:
    """Continue later, with other random numbers."""
    world._cluster.now += late_s
    for number in range(len(world._cluster.groups)):
        world.restart(number)
        world._cluster.groups[number].dispatcher.random.seed("restored")
    return world


@pytest.mark.parametrize("has_ancestry", [False, True])
@pytest.mark.parametrize(
    ("handler", "options", "jobs"), [("award", {}, 2), ("award", {"other": True}, 2), ("delegate", {}, 26)]
)
def test_restored_jobs_keep_their_ids(
    handler: str, options: dict[str, Any], jobs: int, has_ancestry: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not has_ancestry:  # like timers from before feature level 10
        put = Timers._put
        monkeypatch.setattr(Timers, "_put", lambda timers, timer: put(timers, replace(timer, ancestry=0)))
    if options:
        options = {"other": backup()[0].login("bob").oid}
    first = jobs_of(backup(handler, **options)[0], 15)
    assert len(first) == jobs
    assert jobs_of(restore(backup(handler, **options)[0]), 5) == first


def test_another_winner_gets_another_id_and_shifts_no_others() -> None:
    first = jobs_of(backup("award")[0], 15)
    world, ann = backup("award")
    world.put(ann, winners=["bob", "ann", "ann"])
    second = jobs_of(restore(world), 5)
    assert len(second) == 3
    assert first.items() < second.items()


@pytest.mark.parametrize(("handler", "options"), [("award", {"every_s": 10}), ("award_daily", {})])
def test_only_the_overdue_run_of_a_repeating_timer_has_run_before(handler: str, options: Any) -> None:
    first = list(jobs_of(backup(handler, **options)[0], 35))
    second = list(jobs_of(restore(backup(handler, **options)[0], 36), 22))
    assert len(first) == len(second) == 6
    assert set(first) & set(second) == set(first[:2])


def test_equal_timers_of_two_games_or_of_one_have_different_jobs() -> None:
    jobs = {}
    for delay_s in 1, 2:
        world, ann = backup()
        world.advance(delay_s)
        for _ in range(2):
            ann.call("game.set", handler="award", options={"at": 0})
            jobs |= jobs_of(world, 1)
    assert len(jobs) == 8


def test_a_timer_stays_the_same_when_it_is_set_again_postponed_or_moved() -> None:
    def run(*, is_disturbed: bool) -> dict[str, str]:
        world, ann = backup()
        options = {"at": world.now + 10}
        ann.call("game.set", handler="award", options=options)
        hero = ann.world("land")
        hero.call("land.win")
        world.advance(1)
        if is_disturbed:
            ann.call("game.set", handler="award", options=options)
            hero.call("land.travel")
            group = world._cluster.groups[ann.group]
            with group.event(world.now):
                group.timers.delay({int(ann.oid, 16)}, 0, 2)
        return jobs_of(world, 15)

    first = run(is_disturbed=False)
    assert len(first) == 3
    assert run(is_disturbed=True) == first
