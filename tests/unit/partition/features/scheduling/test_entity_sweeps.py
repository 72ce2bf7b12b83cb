"""`ctx.each` visits each entity exactly once, wherever it moves meanwhile."""

from __future__ import annotations

from random import Random

import pytest

from connserver import Context, Object, Plugin, Refused, Reply, Result
from connserver.world import Avatar, Entity, TileMap, World
from partition.features.scheduling import sweeps
from partition.messages.operations import Sweep
from partition.testing import TestWorld

plugin = Plugin("farm", "1.0")
land = World(plugin, "farm", TileMap.empty(640, 4))
ZONES = [(x, 2) for x in range(64, 640, 128)]


@plugin.kind("player")
class Player(Object):
    counts: str = ""


@land.avatar("farmer")
class Farmer(Avatar):
    pass


class Animal(Entity):
    meals: int = 0
    is_sick: bool = False


@land.entity("sheep")
class Sheep(Animal):
    pass


@land.entity("wolf")
class Wolf(Animal):
    pass


@plugin.method("farm.breed")
def breed(ctx: Context, me: Player, mother: str, number: int) -> Reply:
    return ctx.call(mother, give_birth, number=number)


@plugin.internal
def give_birth(ctx: Context, me: Wolf, number: int) -> str:
    """Unlike `TestWorld.spawn`, this makes the current zone the new entity's home."""
    return me.spawn(Sheep if number < 6 else Wolf, is_sick=number == 0).entity_id


@plugin.method("farm.feed")
def feed_all(ctx: Context, me: Player) -> None:
    ctx.each(Sheep, feed, then=fed)


@plugin.internal
def feed(ctx: Context, me: Object) -> None:
    assert isinstance(me, Animal)
    if me.is_sick:
        raise Refused("sick")
    me.meals += 1


@plugin.internal
def fed(ctx: Context, me: Player, result: Result) -> None:
    me.counts = f"{result['objects']} visited, {result['failed']} failed"


class Farm:
    """Six sheep, of which one is sick, and some wolves. Most are away from home."""

    def __init__(self, groups: int, seed: int = 0) -> None:
        self.world = TestWorld([plugin], groups)
        self.farmer = self.world.login("ann")
        self.random = Random(seed)
        self.animals = []
        mother = self.world.spawn(Wolf, at=ZONES[0])
        for number in range(9):
            self.world.place(mother, at=ZONES[number % len(ZONES)])
            self.animals.append(self.farmer.call("farm.breed", mother=mother, number=number)["result"])
        self.scatter()

    def scatter(self) -> None:
        for animal in self.animals:
            self.world.place(animal, at=self.random.choice(ZONES))

    def feed(self) -> None:
        self.farmer.call("farm.feed")
        self.world.advance(1)

    def check(self) -> None:
        assert [self.world.fields(animal)["meals"] for animal in self.animals] == [0, 1, 1, 1, 1, 1, 0, 0, 0]
        assert self.world.fields(self.farmer)["counts"] == "6 visited, 1 failed"


@pytest.mark.slow
@pytest.mark.parametrize(("groups", "page"), [(1, 2), (1, 100), (3, 2), (3, 100)])
def test_entities_move_after_each_step(monkeypatch: pytest.MonkeyPatch, groups: int, page: int) -> None:
    run = sweeps.Sweeps.run
    monkeypatch.setattr(sweeps.Sweeps, "run", lambda self, guard, _: run(self, guard, lambda: False))
    monkeypatch.setattr(sweeps, "PAGE", page)
    farm = Farm(groups, seed=page + groups)
    farm.farmer.call("farm.feed")
    for _ in range(30):
        farm.world.advance(0.05)
        farm.scatter()
    farm.check()


@pytest.mark.slow
def test_a_crash_at_each_step() -> None:
    farm = Farm(3)
    for _ in farm.world.steps_of(farm.feed):
        farm.check()


@pytest.mark.slow
def test_a_split_while_calls_are_pending(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sweeps, "MAX_PENDING_CALLS", 6)
    farm, results = Farm(1), []
    cluster = farm.world._cluster
    cluster.groups[0].calls.other_result.listeners = [results.append]
    farm.feed()
    assert len(results) == 6
    while any(cluster.group_of(animal) == 0 for animal in farm.animals):
        cluster.split(0)
    for result in results:
        with cluster.groups[0].event():
            cluster.groups[0].router.send(result.continuation, result)
    farm.world.advance(1)
    farm.check()


def test_entities_come_home_after_their_ids_were_fetched(monkeypatch: pytest.MonkeyPatch) -> None:
    run = sweeps.Sweeps.run
    monkeypatch.setattr(sweeps.Sweeps, "run", lambda self, guard, _: run(self, guard, lambda: False))
    farm = Farm(1)
    farm.farmer.call("farm.feed")
    farm.world.advance(0.05)
    for number, animal in enumerate(farm.animals):
        farm.world.place(animal, at=ZONES[number % len(ZONES)])
    farm.world.advance(2)
    farm.check()


def test_a_sweep_begun_by_release_0_4_0_visits_the_bodies(monkeypatch: pytest.MonkeyPatch) -> None:
    farm = Farm(2)
    monkeypatch.setattr("partition.features.scheduling.sweeps.Sweep", lambda by_home, **rest: Sweep(**rest))
    farm.feed()
    farm.check()
