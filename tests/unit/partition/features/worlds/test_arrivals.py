"""`on_arrive` runs once for each walk that reaches its goal."""

import pytest

from connserver import Context, Plugin, Refused, method
from connserver.testing import TestWorld
from connserver.world import Avatar, TileMap, World, own
from tests.unit.partition.features.worlds.yard import Yard

START, NEAR, ACROSS = (28.5, 5.5), (24.5, 5.5), (40.5, 5.5)


@pytest.mark.parametrize("goal", [START, NEAR, (36.01, 5.5), ACROSS])
@pytest.mark.parametrize("outage_s", [None, 0, 30])
@pytest.mark.parametrize("editable", [False, True])
@pytest.mark.slow(after=1)
def test_an_entity_arrives_once_without_a_player(goal, outage_s, editable):
    yard = Yard(editable=editable)
    wolf = yard.walker(START, goal)
    for _ in range(2):
        if outage_s is not None:
            yard.world.restart(outage_s)
        yard.advance(3.2)
        assert yard.arrivals(wolf) == [goal]
    yard.advance(6)
    assert not any(list(group.store.images("cs.entity.arrivals")) for group in yard.world._cluster.groups)


@pytest.mark.slow
def test_a_patrol_continues_after_a_crash_at_any_commit():
    yard = Yard()
    yard.on_arrive = lambda me: len(me.arrivals) == 1 and me.walk_to(*START, speed=20)
    wolf = yard.walker(START, ACROSS, speed=20)
    for _ in yard.world.steps_of(lambda: yard.advance(2)):
        yard.advance(1)
        assert yard.arrivals(wolf) == [ACROSS, START]


@pytest.mark.parametrize(
    "interrupt",
    [
        lambda yard, hero: yard.run(hero, lambda me: me.stop()),
        lambda yard, hero: yard.run(hero, lambda me: me.teleport(NEAR)),
        lambda yard, hero: yard.run(hero, lambda me: setattr(me, "speed", 0.0)),
        lambda yard, hero: yard.run(hero, lambda me: me.walk_to(*NEAR, speed=0)),
        lambda yard, hero: hero.steer(-1, 0),
        lambda yard, hero: (hero.leave(), yard.advance(1.1), yard.world.login("bob").world("land")),
    ],
)
@pytest.mark.slow(after=1)
def test_a_click_arrives_unless_it_is_interrupted(interrupt):
    yard = Yard()
    hero = yard.join(START)
    avatar = hero.me["id"]
    hero.walk_to(*NEAR)
    yard.advance(1.2)
    hero.walk_to(16.5, 5.5)
    interrupt(yard, hero)
    yard.advance(2.5)
    assert yard.arrivals(avatar) == [NEAR]


def test_a_follower_arrives_once_within_its_distance():
    yard = Yard()
    yard.join(NEAR)
    yard.think = lambda me: me.follow(NEAR, distance=2) and 0.1
    wolf = yard.spawn("wolf", at=START)
    yard.advance(2)
    assert yard.arrivals(wolf) == [(pytest.approx(26.3, abs=0.21), 5.5)]


def test_a_new_walk_just_after_the_arrival_does_not_hide_it():
    yard = Yard()
    wolf = yard.walker(START, (30.6, 5.5))
    yard.advance(0.55)
    assert not yard.arrivals(wolf)
    yard.run(wolf, lambda me: me.walk_to(*NEAR))
    yard.advance(2)
    assert yard.arrivals(wolf) == [(30.6, 5.5), NEAR]


def test_a_lent_entity_arrives_after_the_loan():
    yard = Yard()
    wolf = yard.walker(START, NEAR)
    with yard.lent(wolf):
        yard.advance(1.5)
    yard.advance(1)
    assert yard.arrivals(wolf) == [NEAR]


def test_an_arrival_that_waits_for_a_loan_is_not_repeated_by_a_failover():
    yard, runs = Yard(), []
    yard.on_arrive = lambda me: runs.append(me.position)
    wolf = yard.walker(START, (27.5, 5.5))
    with yard.lent(wolf):
        yard.world.crash_after(1)  # the commit that defers the arrival
        yard.advance(1.5)
        assert yard.world.crashed and runs
    yard.advance(1)
    assert yard.arrivals(wolf) == [(27.5, 5.5)]


def test_a_failed_handler_is_not_repeated():
    yard, runs = Yard(), []

    def refuse(me):
        runs.append(me.position)
        raise Refused("no")

    yard.on_arrive = refuse
    yard.walker(START, NEAR)
    yard.advance(2)
    assert runs == [NEAR]


def errands(signature_takes_purpose=True):
    plugin = Plugin("game", "1.0")
    land = World(plugin, "land", TileMap.empty(64, 8), zone_size=32, sight=6)

    @land.avatar("porter")
    class Porter(Avatar):
        done: list[str] = own([])

        def on_arrive(self, ctx: Context, purpose: str = "") -> None:
            self.done.append(purpose)

        if not signature_takes_purpose:

            def on_arrive(self, ctx: Context) -> None:
                pass

        @method("land.go")
        def go(self, ctx: Context, steps: list[tuple[float, str]], follows: bool = False) -> None:
            for x, purpose in steps:
                if follows:
                    self.follow((x, 4), purpose=purpose)
                else:
                    self.walk_to(x, 4, purpose=purpose)

    return plugin


@pytest.mark.parametrize("follows", [False, True])
def test_on_arrive_gets_the_purpose_of_the_walk_that_has_ended(follows):
    world = TestWorld([errands()], 2)
    view = world.login("ann").world("land")
    view.call("land.go", steps=[[26, "deliver"]], follows=follows)  # across the border
    world.restart(0)
    world.advance(3)
    view.call("land.go", steps=[[10, "replaced"]], follows=follows)
    view.walk_to(24, 4)
    world.advance(2)
    assert view.me["done"] == ["deliver", ""]


def test_a_walk_that_has_just_ended_keeps_its_purpose_when_the_next_begins():
    world = TestWorld([errands()])
    view = world.login("ann").world("land")
    view.call("land.go", steps=[[32, "here"], [33, "there"]])
    world.advance(1)
    assert view.me["done"] == ["here", "there"]


def test_a_purpose_that_on_arrive_cannot_receive_is_an_error():
    world = TestWorld([errands(signature_takes_purpose=False)])
    world.login("ann").world("land").call("land.go", steps=[[30, "deliver"]])
    assert "would never learn the `purpose`" in str(world.incidents)
