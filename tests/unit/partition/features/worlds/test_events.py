"""An event reaches its avatar's player and the viewers exactly once, although its entity leaves the spot."""

import pytest

from connserver import Context, Plugin, method
from connserver.cluster.feature_levels import FeatureLevel
from connserver.world import Avatar, Entity, TileMap, World
from tests.support.assembled import assembled_world

plugin = Plugin("game", "1.0")
land = World(
    plugin, "land", {"plain": TileMap.empty(256, 64), "cave": TileMap.empty(64, 64)}, zone_size=64, sight=6
)

START = (60.5, 10.5)
GOALS = {
    "in sight": {"to": (56.5, 10.5)},
    "same zone": {"to": (5.5, 55.5)},
    "just across the border": {"to": (68.5, 10.5)},
    "next zone": {"to": (100.5, 10.5)},
    "far zone": {"to": (200.5, 10.5)},
    "other map": {"to": (60.5, 10.5), "map": "cave"},
    "instance": {"to": (60.5, 10.5), "map": "plain", "instance": "party"},
}


class Jumper(Entity):
    def jump(self, ctx: Context, goal: str, radius: float | None = None) -> None:
        self.emit("before", radius=radius)
        self.teleport(**GOALS[goal])
        self.emit("after", radius=radius)

    def vanish(self, ctx: Context) -> None:
        self.emit("last")
        self.remove()


@land.entity("wolf")
class Wolf(Jumper):
    pass


@land.avatar("hero", linger_s=0)
class Hero(Jumper, Avatar):
    def on_leave(self, ctx: Context) -> None:
        self.emit("last")

    @method("land.jump")
    def jump_now(self, ctx: Context, goal: str, radius: float | None = None) -> None:
        self.jump(ctx, goal, radius)

    @method("land.tour")
    def tour(self, ctx: Context, goals: list[str]) -> None:
        self.emit("stop", left=len(goals))
        if goals:
            self.teleport(**{"map": "plain"} | GOALS[goals[0]])
            ctx.call(self, self.tour, goals=goals[1:])

    @method("land.banish")
    def banish(self, ctx: Context, target: str, goal: str) -> None:
        self.send(self.find(target, Jumper), Jumper.jump, goal=goal)

    @method("land.destroy")
    def destroy(self, ctx: Context, target: str) -> None:
        self.send(self.find(target, Jumper), Jumper.vanish)

    @method("land.count", fast=True)
    def count(self, ctx: Context, number: int) -> None:
        self.emit("count", number=number)


@pytest.fixture(params=[1, 8], ids=["one group", "eight groups"])
def world(request):
    return assembled_world([plugin], request.param)


def join(world, name, to, **place):
    view = world.login(name).world("land")
    world.place(view, at=to, **place)
    world.advance(0.5)
    return view


def names(view):
    return [event.name for event in view.events()]


@pytest.mark.parametrize("goal", GOALS)
@pytest.mark.parametrize("radius", [None, 3])
def test_a_player_gets_the_events_around_its_own_teleport(world, goal, radius):
    ann = join(world, "ann", START)
    assert ann.call("land.jump", goal=goal, radius=radius)["status"] == 0
    world.advance(1)
    assert names(ann) == ["before", "after"]


@pytest.mark.parametrize("goal", ["same zone", "next zone", "far zone", "other map", "instance"])
@pytest.mark.parametrize("kind", ["hero", "wolf"])
def test_viewers_get_the_event_that_happened_where_they_are(world, goal, kind):
    witness = join(world, "witness", START)
    host = join(world, "host", **GOALS[goal])
    ann = join(world, "ann", START)
    target = ann.me["id"] if kind == "hero" else world.spawn("wolf", at=START)
    world.advance(0.5)
    witness.call("land.banish", target=target, goal=goal)
    world.advance(1)
    assert names(witness) == ["before"]
    assert names(host) == ["after"]
    assert names(ann) == (["before", "after"] if kind == "hero" else ["before"])


def test_a_viewer_of_both_spots_gets_both_events_once(world):
    witness = join(world, "witness", (64.5, 10.5))
    ann = join(world, "ann", START)
    ann.call("land.jump", goal="just across the border")
    world.advance(1)
    assert sorted(names(witness)) == ["after", "before"]


def test_events_follow_an_avatar_through_several_teleports(world):
    ann = join(world, "ann", START)
    ann.call("land.tour", goals=["other map", "in sight", "just across the border", "in sight", "far zone"])
    world.advance(1)
    assert [event.fields["left"] for event in ann.events()] == [5, 4, 3, 2, 1, 0]


@pytest.mark.parametrize("delay_s", [0, 0.03, 0.15])
def test_a_player_who_walks_across_a_border_gets_each_of_its_events_once(delay_s):
    world = assembled_world([plugin], 8, delay_s=delay_s)
    ann = join(world, "ann", START)
    ann.walk_to(75.5, 10.5)
    for number in range(80):
        ann.input("land.count", number=number)
        world.advance(0.05)
    world.advance(2)
    assert ann.me["x"] == 75.5
    assert [event.fields["number"] for event in ann.events()] == list(range(80))


@pytest.mark.parametrize("kind", ["hero", "wolf"])
def test_the_last_event_of_a_removed_entity_arrives(world, kind):
    witness = join(world, "witness", (65.5, 10.5))
    ann = join(world, "ann", START)
    target = ann.me["id"] if kind == "hero" else world.spawn("wolf", at=START)
    world.advance(0.5)
    witness.call("land.destroy", target=target)
    world.advance(1)
    assert names(witness) == names(ann) == ["last"]


def test_viewers_get_the_event_of_an_avatar_that_leaves(world):
    witness = join(world, "witness", (65.5, 10.5))
    join(world, "ann", START).leave()
    world.advance(3)
    assert names(witness) == ["last"]


def test_handovers_carry_no_events_while_a_node_would_ignore_them(world, monkeypatch):
    ann = join(world, "ann", START)
    for group in world._cluster.groups:
        monkeypatch.setattr(group.dispatcher, "level", FeatureLevel.SAFE_RULES - 1)
    ann.call("land.jump", goal="just across the border")
    world.advance(1)
    assert names(ann) == ["before", "after"]  # from the former zone, whose border it sees
    ann.call("land.jump", goal="other map")
    world.advance(1)
    assert (ann.map, names(ann)) == ("cave", [])
