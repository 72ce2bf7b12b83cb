"""Whatever the timing of its inputs, an avatar keeps to its speed, meets every area and undoes nothing."""

from itertools import pairwise
from math import cos, dist, radians, sin, tau
from random import Random

import pytest

from connserver import Context, Plugin, Refused, method
from connserver.protocol.headings import is_heading, to_heading
from connserver.protocol.routes import pack_route, read_route, to_units
from connserver.world import Avatar, Entity, MapObject, TileMap, World
from connserver.world.maps.areas import AreaIndex
from partition.testing import TestWorld

SEEDS = range(12)
START = 28.5, 20.5
"""Near the border of a zone, at x = 32."""


class Game:
    """One player among `stripes`: areas from top to bottom, as {column: type}."""

    def __init__(self, speed=5.0, stripes=None, groups=1, on_guard=lambda walker: walker.teleport(START)):
        self.log, self.acts, self.routes, self.speed = [], [], [], speed
        game, plugin, row = self, Plugin("game", "1.0"), [(stripes or {}).get(x, ".") for x in range(64)]
        tiles = TileMap.from_text(
            "\n".join(["".join(row)] * 40), objects={"g": "guard", "m": "mud", "f": "faulty"}
        )
        land = World(plugin, "land", tiles, zone_size=32, sight=6)

        @land.entity("ogre")
        class Ogre(Entity):
            def think(self, ctx: Context) -> float:
                self.walk_to(60, self.y, speed=speed)
                return 0.1

        @land.avatar("walker")
        class Walker(Avatar):
            def on_spawn(self, ctx: Context) -> None:
                self.speed = speed
                self.teleport(START)

            def on_enter_area(self, ctx: Context, area: MapObject) -> None:
                game.log.append(("enter", area.x))
                if area.type == "guard":
                    on_guard(self)

            def on_exit_area(self, ctx: Context, area: MapObject) -> None:
                game.log.append(("exit", area.x))
                if area.type == "faulty":
                    raise Refused("no")

            @method("land.act", fast=True)
            def act(self, ctx: Context) -> None:
                game.acts.append((ctx.world_time, self.position))
                self.emit("acted")

            @method("land.gap", fast=True)
            def gap(self, ctx: Context) -> None:
                ogre = self.nearest(Ogre, 6) or self.spawn(Ogre, at=(self.x - 3, self.y))
                game.log.append(self.distance_to(ogre))

        self.tiles, self.world = tiles, TestWorld([plugin], groups)
        self.client = self.world.login("ann")
        self.view = self.client.world("land")
        self.world.advance(1)
        self.me = self.view.me["id"]

    @property
    def live(self):
        zones = [zone for group in self.world._cluster.groups for zone in group.worlds.zones.awake.values()]
        (zone,) = [zone for zone in zones if zone.players]
        return zone, zone.players[self.me].entry

    @property
    def route(self):
        return self.live[1].route

    @property
    def position(self):
        return self.route.position(self.world.now)

    def send(self, name, age_s=0.0, **arguments):
        frame = [self.live[0].name, len(self.routes) + 1, name, arguments, self.world.now - age_s]
        self.world._cluster.send_input(self.client, frame)
        self.routes.append(self.route)

    def steer(self, dx, dy=0, age_s=0.0):
        self.send("avatar.steer", age_s, dx=dx, dy=dy)

    def was_at(self, time):
        return [route for route in self.routes if route.start <= time][-1].position(time)


def claimed_age(random):
    return random.choice((0.0, 0.3, 5.0, -1.0, random.uniform(0, 0.3)))


def one_of_eight(random):
    return random.choice((-1, 0, 1, 1)), random.choice((-1, 0, 1))


def any_angle(random):
    return to_heading(cos(angle := random.uniform(0, tau)) + 0.25, sin(angle))


@pytest.mark.slow(after=2)
@pytest.mark.parametrize("direction", [one_of_eight, any_angle])
@pytest.mark.parametrize("seed", SEEDS)
def test_no_later_input_changes_where_an_action_took_place(seed, direction):
    game, random = Game(groups=2), Random(seed)
    game.steer(1, age_s=0.3)
    for _ in range(120):
        if random.random() < 0.3:
            game.send("land.act") if seed % 2 else game.view.call("land.act")
        else:
            game.steer(*direction(random), claimed_age(random))
        game.world.advance(random.choice((0, 0, 0.03, 0.2)))
    assert max(dist(game.was_at(time), position) for time, position in game.acts) < 0.05
    for (before, start), (after, end) in pairwise(game.acts):
        assert dist(start, end) <= game.speed * (after - before) + 0.03


@pytest.mark.slow(after=3)
@pytest.mark.parametrize("seed", SEEDS)
def test_no_sequence_of_inputs_is_faster_than_the_speed(seed):
    game, random = Game(speed=(0.2, 1.0, 4.0)[seed % 3]), Random(seed)
    game.steer(0)
    began, dy = game.world.now, random.choice((-1, 0))
    for _ in range(100):
        if seed % 4 == 1 and random.random() < 0.5:
            game.send("avatar.walk", x=8.5, y=START[1] + 20 * dy)
        else:
            game.steer(-1, dy, claimed_age(random) if seed % 2 else 0.0)
        game.world.advance(random.uniform(0.025, 0.04))
    limit = game.speed * (game.world.now - began)
    assert 0.8 * limit < dist(START, game.position) <= limit + 0.015


@pytest.mark.slow(after=2)
@pytest.mark.parametrize("seed", range(24))
def test_no_sequence_of_headings_is_faster_than_the_speed(seed):
    game, random = Game(speed=(0.2, 1.0, 4.0)[seed % 3]), Random(seed)
    game.steer(0)
    began, angle = game.world.now, random.uniform(0, tau)
    for _ in range(100):
        turned = angle + random.uniform(-0.2, 0.2) * (seed // 2 % 2)
        game.steer(*to_heading(cos(turned), sin(turned)), claimed_age(random) if seed % 2 else 0.0)
        game.world.advance(random.uniform(0.025, 0.04))
    limit = game.speed * (game.world.now - began)
    assert 0.6 * limit < dist(START, game.position) <= limit + 0.015


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("heading", [(100, 58), (-58, 100), (-100, -100), (100, 3)])
def test_steering_at_the_moments_that_round_ahead_gains_nothing(heading):
    game = Game(speed=0.22)  # a little more than half a hundredth per input
    game.steer(0)
    began = game.world.now
    for _ in range(100):
        game.steer(*heading)
        game.world.advance(0.03)
    assert dist(START, game.position) <= game.speed * (game.world.now - began) + 0.015


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("degrees", [33, 100, 187, 265, 310])
def test_a_player_who_steers_often_loses_neither_distance_nor_direction(degrees):
    game, random, (x, y) = Game(speed=2.0), Random(degrees), (cos(radians(degrees)), sin(radians(degrees)))
    game.steer(0)
    began = game.world.now
    for _ in range(50):
        game.steer(*to_heading(x, y))
        game.world.advance(random.uniform(0.05, 0.15))
    way = game.speed * (game.world.now - began)
    assert dist(game.position, (START[0] + way * x, START[1] + way * y)) < 0.02 * way


@pytest.mark.slow(after=2)
@pytest.mark.parametrize("has_headings", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_nobody_acts_or_stays_behind_a_guard(seed, has_headings):
    random = Random(seed)
    column = 30 + seed % 8  # before, on and after the line where the next zone takes over
    game = Game(speed=(40.0, 8.0, 20.0)[seed % 3], stripes={column: "g"}, groups=2)
    for _ in range(60):
        if random.random() < 0.2:
            game.send("avatar.walk", x=50, y=START[1])
        elif has_headings:
            game.steer(random.choice((0, 100, 100)), random.randint(-100, 100), claimed_age(random))
        else:
            game.steer(random.choice((0, 1, 1)), 0, claimed_age(random))
        game.world.advance(random.choice((0, 0.03, 0.07, 0.35)))
        game.send("land.act") if seed % 2 else game.view.call("land.act")
    game.world.advance(3)
    assert game.log and max(game.position[0], *(x for _, (x, _) in game.acts)) < column + 0.01


@pytest.mark.parametrize("speed", [3.0, 40.0])
@pytest.mark.parametrize("outage_s", [0, 30])
def test_every_area_on_the_path_is_entered_and_left_once_in_order(speed, outage_s):
    columns = 30, 31, 33, 34, 36, 55
    game = Game(speed, dict.fromkeys(columns, "m"), groups=2)
    game.send("avatar.walk", x=60, y=START[1])
    if outage_s:
        for group in game.world._cluster.groups:
            group.scheduler.delayed_writes.write_all()
        game.view.call("land.act")
        game.world.restart(seconds=outage_s)
    game.world.advance(10)
    assert game.log == [(event, x) for x in columns for event in ("enter", "exit")]


def test_a_failing_area_handler_does_not_disable_the_next_area():
    game = Game(stripes={29: "f", 30: "g"})
    game.steer(1)
    game.world.advance(2)
    assert game.position == START and game.log.count(("exit", 29)) == 1


def test_a_lowered_speed_applies_to_a_click_in_progress():
    game = Game(stripes={29: "g"}, on_guard=lambda walker: setattr(walker, "speed", 1.0))
    game.send("avatar.walk", x=50, y=START[1])
    game.world.advance(3)
    assert game.position[0] == pytest.approx(32, abs=0.5) and game.route.destination == (50, START[1])


def test_an_avatar_can_be_slowed_and_removed_by_one_handler():
    game = Game(stripes={29: "g"}, on_guard=lambda walker: (setattr(walker, "speed", 0.0), walker.remove()))
    game.steer(1)
    game.world.advance(1)
    assert not game.world.all("walker")


def test_an_area_can_stop_an_entity_that_crosses_it_within_a_tick():
    game = Game(40.0, {29: "g"}, on_guard=Avatar.stop)
    game.steer(1, age_s=0.3)
    game.world.advance(1)
    assert 29 <= game.position[0] < 30 and game.log == [("enter", 29)]


@pytest.mark.parametrize("shape", ["rectangle", "ellipse", "polygon"])
def test_areas_change_only_at_the_borders_that_the_index_finds(shape):
    random, points = Random(shape), ((4, 4), (14, 4), (7, 6), (14, 9), (4, 9)) * (shape == "polygon")
    area = MapObject(1, "", "", "", 4, 4, 10, 5, shape=shape, points=points)
    index = AreaIndex([area], 20, 20)
    for _ in range(200):
        ax, ay, bx, by = (random.uniform(0, 18) for _ in range(4))
        for first, last in pairwise([0, *index.borders_along((ax, ay), (bx, by)), 1]):
            parts = [first + (last - first) * step / 20 for step in range(1, 20)]
            assert len({area.contains(ax + part * (bx - ax), ay + part * (by - ay)) for part in parts}) == 1


def corrections(seed, direction, jitter_s, count=150):
    """Play honestly with a round trip of 150 ms, and return how far each route is from its prediction."""
    game, random = Game(stripes=dict.fromkeys(range(0, 64, 5), "m")), Random(seed)
    sent_at, errors = game.world.now, []
    game.world.advance(0.075 + jitter_s)
    game.steer(0, age_s=0.075 + jitter_s)
    for _ in range(count):
        sent_at = round(sent_at + random.uniform(0.026, 0.25), 3)
        game.world.advance(max(0.0, sent_at + 0.075 + random.uniform(-jitter_s, jitter_s) - game.world.now))
        if random.random() < 0.4:
            game.send("land.act")
            continue
        dx, dy = direction(random)
        x, y = (to_units(each + 0.005 * is_heading(dx, dy)) / 100 for each in game.route.position(sent_at))
        predicted = read_route(pack_route(sent_at, 5, game.tiles.slide(x, y, dx, dy, 10)))
        game.steer(dx, dy, game.world.now - sent_at)
        errors.append(dist(predicted.position(sent_at + 0.2), game.route.position(sent_at + 0.2)))
    return errors


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("direction", [one_of_eight, any_angle])
@pytest.mark.parametrize("seed", range(4))
def test_an_honest_player_who_fights_among_areas_is_not_corrected(seed, direction):
    assert max(corrections(seed, direction, jitter_s=0.01)) < 0.025


def test_claiming_latency_does_not_bring_a_pursuer_into_reach():
    game = Game(speed=2.0)
    game.steer(1, age_s=0.3)
    for _ in range(20):
        game.send("land.gap")
        game.world.advance(0.043)
    assert max(game.log[10:]) - min(game.log[10:]) < 0.07


@pytest.mark.parametrize("move", [lambda game: game.steer(-1), lambda game: game.view.walk_to(20, 20.5)])
def test_a_route_and_a_teleport_in_the_future_block_nothing(move):
    game = Game()
    game.world._cluster.restart(-3_600)
    game.world.advance(0.5)
    move(game)
    game.world.advance(1)
    assert game.position[0] == pytest.approx(START[0] - 5, abs=0.1)
