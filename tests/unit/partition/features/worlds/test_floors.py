"""Worlds on maps with floors. The border between the groups is at x = 32, across the house and the bridge."""

from math import inf
from random import Random
from types import SimpleNamespace

import pytest

from connserver import Context, Plugin, method
from connserver.errors import PluginLoadError
from connserver.protocol.routes import read_route
from connserver.testing import TestWorld
from connserver.world import Avatar, Entity, MapObject, Marker, Projectile, TileMap, World, nearby
from connserver.world.maps import floor_paths
from partition.features.worlds.terrain.trails import before_tiles
from partition.messages.world_operations import Stretch
from tests.support.meshes import BRIDGE, HOUSE, load_mesh, quad, turned

LEFT = 22
"""A position's x is this much more than the scene's."""

either_kind = pytest.mark.parametrize("editable", [False, True])


def town(tiles, editable=False):
    plugin, scripts, log = Plugin("game", "1"), [], []
    world = World(plugin, "town", tiles, zone_size=32, sight=12, editable=editable)

    @world.entity("rat")
    class Rat(Entity):
        name: str = nearby("")
        roams: bool = False
        home: tuple[float, float] = nearby((0, 0), fast=True)

        def think(self, ctx: Context) -> float:
            if self.roams:
                self.wander(8, speed=20)
            return 0.1

    @world.entity("door", blocks=editable and "closed")
    class Door(Entity):
        closed: bool = nearby(True)

    @world.entity("table", blocks=editable, size=(4, 1) if editable else None)
    class Table(Entity):
        pass

    @world.projectile("arrow", speed=20, range=12, radius=1)
    class Arrow(Projectile):
        def on_hit(self, ctx: Context, target: Rat | Door) -> None:
            log.append(getattr(target, "name", "door"))

        def on_hit_wall(self, ctx: Context, x: float, y: float) -> None:
            log.append((x - LEFT, y, round(self.elevation)))

    @world.avatar("hero", linger_s=0)
    class Hero(Avatar):
        def on_enter_area(self, ctx: Context, area: MapObject) -> None:
            log.append(f"+{area.type}")

        def on_exit_area(self, ctx: Context, area: MapObject) -> None:
            log.append(f"-{area.type}")

        @method("town.script")
        def script(self, ctx: Context):
            return scripts[-1](self)

    def run(view, script):
        scripts.append(script)
        reply = view.call("town.script")
        assert reply["status"] == 0, reply
        return reply.get("result")

    return SimpleNamespace(plugin=plugin, run=run, log=log, Arrow=Arrow, Rat=Rat, Door=Door)


def level(folder, polygons=HOUSE, **options):
    return load_mesh(folder, *polygons, origin=(-LEFT, 0), **options)


def start(folder, polygons=HOUSE, editable=False, **options):
    tiles = level(folder, polygons, **options)
    game = town(tiles, editable)
    game.world, game.at = TestWorld([game.plugin], 2), tiles.from_scene
    game.client = game.world.login("ann")
    ann = game.client.world("town")
    game.world.advance(0.3)
    return game, game.world, ann


def place(game, view, *position):
    game.world.place(view, game.at(*position))
    game.world.advance(0.3)


def where(entity):
    """The scene position of an entity, or of a view's avatar."""
    fields = getattr(entity, "me", entity)
    return pytest.approx((fields["x"] - LEFT, fields["elevation"], fields["y"]), abs=0.3)


@either_kind
def test_a_click_leads_upstairs_across_a_border_and_a_failover(tmp_path, editable):
    game, world, ann = start(tmp_path, editable=editable, start=(5, 0, 3))
    ben = world.login("ben").world("town")
    ann.walk_to(LEFT + 5, 3, 3.4)
    world.advance(8)
    world.restart(0.5)
    world.advance(8)
    assert where(ann) == (5, 3, 3) and where(ben) == (5, 0, 3)
    assert where(ben.entities("hero")[0]) == (5, 3, 3) and where(ann.entities("hero")[0]) == (5, 0, 3)
    ann.walk_to(LEFT + 9.6, 3)  # without an elevation, into the wall of her floor
    world.advance(2)
    assert where(ann) == (8.9, 3, 3)
    ann.leave()
    world.advance(1)
    assert where(game.client.world("town")) == (8.9, 3, 3)


@either_kind
def test_steering_leads_under_a_bridge_and_up_its_ramp(tmp_path, editable):
    _, world, ann = start(tmp_path, BRIDGE, editable, start=(6, 0, 5))
    steps = (
        ((1, 0), 2, (14, 0, 5)),
        ((-1, 0), 3, (2, 0, 5)),
        ((0, 1), 4, (2, 3, 21)),
        ((1, 0), 2, (10, 3, 21)),
    )
    for direction, seconds, expected in (*steps, ((0, -1), 4, (10, 3, 5)), ((1, 0), 1, (11.9, 3, 5))):
        for _ in range(seconds):
            ann.steer(*direction)
            world.advance(1)
        ann.steer(0, 0)
        world.advance(0.1)
        assert where(ann) == expected


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("seed", range(4))
def test_no_steering_changes_floors_except_on_the_stairs(tmp_path, seed):
    random, angle = Random(seed), 0.4 * seed
    (top,) = turned([(24, 2, 1)], angle)
    tiles = load_mesh(
        tmp_path, *(turned(each, angle) for each in HOUSE), start=top, resolution=(2, 4, 1, 2)[seed]
    )
    point, elevations = tiles.from_scene(*top), set()
    for _ in range(60):
        view, heading = tiles.floor_at(point), (random.randint(-100, 100), random.randint(-100, 100))
        route = read_route(view._pack_route(0, 1, view.slide(*point, *heading, 10)))
        for _, corner in route.corners():
            assert tiles.floor_at(point).is_clear(*point, *corner) and tiles.leads_to(point, corner)
            point = corner
        elevations.add(round(point.elevation))
    assert len(elevations) > 1


def test_nothing_is_near_or_visible_through_a_floor(tmp_path):
    rats = [Marker("rat", (5, y, 3), name=name) for y, name in ((0, "below"), (3, "above"))]
    game, _, ann = start(tmp_path, start=(4, 3, 3), markers=rats)
    ids = {rat["name"]: rat["id"] for rat in ann.entities("rat")}

    def look(me):
        below, above = (me.find(ids[name], game.Rat) for name in ("below", "above"))
        assert (me.distance_to(below), me.distance_to(above)) == (inf, 1)
        assert (me.can_see(below), me.can_see(above), me.can_see(below.position)) == (False, True, False)
        assert me.find(below, game.Rat, within=10) is None and me.find(above, game.Rat, within=2)
        assert (me.elevation, below.elevation) == (3, 0)
        return [rat.name for rat in (*me.neighbors(game.Rat, 10), me.nearest(game.Rat, 10))]

    assert game.run(ann, look) == ["above", "above"]
    place(game, ann, 4, 0, 3)
    assert game.run(ann, lambda me: me.nearest(game.Rat, 10).name) == "below"


@either_kind
def test_points_keep_their_floor(tmp_path, editable):
    game, world, ann = start(tmp_path, editable=editable, markers=[Marker("spot", (3, 3, 3), name="attic")])
    game.run(ann, lambda me: me.teleport("attic"))
    game.run(ann, lambda me: me.teleport((me.x + 5.5, me.y)))
    dropped = game.run(
        ann, lambda me: [me.spawn(game.Rat, at=(me.x + dx, 3), home=me.position).ref for dx in (-1, 1)]
    )
    world.advance(0.3)
    assert where(ann) == (8.5, 3, 3) and list(world.fields(dropped[0])["home"]) == [LEFT + 8.5, 3]
    assert [where(world.fields(rat)) for rat in dropped] == [(7.5, 3, 3), (8.9, 3, 3)]
    game.run(ann, lambda me: me.emit("here", at=me.position))
    world.advance(0.2)
    assert [event.fields for event in ann.events()] == [{"at": [LEFT + 8.5, 3]}]
    assert game.run(ann, lambda me: me.position) == [LEFT + 8.5, 3]
    assert game.run(ann, lambda me: me.walk_to(me.spawn_position, speed=40))
    world.advance(2)
    assert where(ann) == (1, 0, 1)
    assert game.run(ann, lambda me: me.follow(me.find(dropped[0], game.Rat), speed=40))
    world.advance(2)
    assert where(ann) == (7.5, 3, 3)
    assert where(world.fields(world.spawn("rat", at=(LEFT + 3, 3)))) == (3, 0, 3)


def test_wanderers_stay_on_their_floor(tmp_path):
    _, world, ann = start(tmp_path, BRIDGE, start=(8, 0, 5), markers=[Marker("rat", (10, 3, 5), roams=True)])
    seen = set()
    for _ in range(20):
        world.advance(0.3)
        (rat,) = ann.entities("rat")
        assert rat["elevation"] == 3
        seen.add(rat["y"])
    assert len(seen) > 3


def test_areas_are_entered_on_their_floor(tmp_path):
    areas = [Marker("attic", (5, 3, 3), size=(4, 4)), Marker("stairs", (14, 1.5, 5), size=(60, 1, 60))]
    game, world, ann = start(tmp_path, markers=areas)
    ann.walk_to(LEFT + 5, 3)
    world.advance(2)
    assert game.log == []
    place(game, ann, 12, 0, 1)
    ann.walk_to(LEFT + 27, 1, 3)
    world.advance(4)
    assert game.log == ["+stairs", "-stairs"]
    ann.walk_to(LEFT + 5, 3, 3)
    world.advance(9)
    assert game.log[2:] == ["+attic"]


def shoot(game, view, toward):
    game.run(view, lambda me: me.launch(game.Arrow, toward=toward))
    game.world.advance(0.8)
    return game.log.pop() if game.log else None


@either_kind
def test_projectiles_stay_on_their_floor(tmp_path, editable):
    rats = [Marker("rat", at, name=name) for at, name in (((6, 0, 3), "below"), ((27, 3, 1), "on top"))]
    game, _, ann = start(tmp_path, editable=editable, start=(3, 3, 3.1), markers=rats)
    assert shoot(game, ann, game.at(6, 0, 3.1)) == (9.25, 3.25, 3)
    place(game, ann, 14, 0, 3)
    assert shoot(game, ann, (LEFT, 3)) == "below"
    place(game, ann, 18, 0, 1)
    assert shoot(game, ann, (LEFT + 30, 1)) == "on top"


def test_an_archer_on_an_open_bridge_hits_what_he_aims_at(tmp_path):
    rats = [Marker("rat", (x, 0, 5), name=name) for x, name in ((12.5, "near"), (19, "far"))]
    railing = Marker("railing", (10, 3, 6), size=(5, 8), opaque=False)
    game, _, ann = start(tmp_path, BRIDGE, start=(11.5, 3, 5), markers=[*rats, railing])
    assert shoot(game, ann, game.at(19, 0, 5)) == "far"
    assert shoot(game, ann, (LEFT + 19, 5)) != "far"


def test_doors_and_walls_block_one_floor(tmp_path):
    game, world, ann = start(tmp_path, editable=True, start=(14, 3, 9))
    ben = world.login("ben").world("town")
    place(game, ben, 14, 0, 9)
    for view in (ann, ben):
        view.steer(-1, 0)
    world.advance(0.2)
    doors = [world.spawn("door", at=game.at(9.5, 3, z)) for z in (8.5, 9.5)]
    world.advance(2)
    assert where(ann) == (10.1, 3, 9) and where(ben) == (6, 0, 9)
    assert [ann.map.is_free(LEFT + 9.5, 9, y) for y in (0, 3)] == [True, False]
    assert [game.run(view, lambda me: me.tiles.entity_at(LEFT + 9.5, 8.5)) for view in (ann, ben)] == [
        doors[0],
        None,
    ]
    assert [game.run(view, lambda me: me.can_see(me.find(doors[0], game.Door))) for view in (ann, ben)] == [
        True,
        False,
    ]
    assert shoot(game, ann, (LEFT, 9.2)) == "door"
    assert not game.run(ann, lambda me: me.walk_to(LEFT + 5, 9))

    game.run(ben, lambda me: me.tiles.set_tile("walls", LEFT + 11.2, 9, 7))
    game.run(ann, lambda me: me.tiles.set_tile("walls", LEFT + 12.2, 9, 8))
    game.run(ann, lambda me: me.tiles.set_tile("walls", LEFT + 9.7, 3, 9))  # the wall upstairs
    world.restart(0.5)
    world.advance(0.5)
    points = (LEFT + 11.2, 9), (LEFT + 12.2, 9), (LEFT + 9.7, 3)
    for view, y, ids in ((ben, 0, [7, 0, 0]), (ann, 3, [0, 8, 0])):
        assert game.run(view, lambda me: [me.tiles.tile("walls", *point) for point in points]) == ids
        assert [view.map.is_free(*point, y) for point in points] == [not each for each in ids]


RAMP_OVER_A_YARD = (
    *(quad(0, 0, 4, 4), quad(0, 4, 30, 8), quad(8, 0, 30, 4)),
    *(quad(4, 0, 16, 3, 0, 4), quad(16, 0, 18, 8, 4)),
)


def test_a_ramp_above_other_ground_is_one_floor(tmp_path):
    game, world, ann = start(tmp_path, RAMP_OVER_A_YARD, editable=True)
    place(game, ann, 12, 2.7, 1.5)
    assert game.run(ann, lambda me: [me.tiles.is_free(LEFT + x, 1.5) for x in (9, 14)]) == [True, True]
    world.spawn("table", at=game.at(10.5, 2.2, 0.5))
    world.advance(0.3)
    for x in (10.3, 13.7):
        assert [ann.map.is_free(LEFT + x, 0.7, y) for y in ((x - 4) / 3, 0)] == [False, True]


def test_an_entity_that_overhangs_its_floor_blocks_nothing_below(tmp_path):
    game, world, ann = start(tmp_path, RAMP_OVER_A_YARD, editable=True, start=(17, 4, 2))
    world.spawn("table", at=game.at(17, 4, 6))
    world.advance(0.3)
    assert ann.map.is_free(LEFT + 17.3, 6.5, 4) is False
    assert all(ann.map.is_free(LEFT + x + 0.7, 6.5, 0) for x in range(17, 21))


def test_late_news_of_a_door_puts_back_only_those_on_its_floor(tmp_path):
    game, world, ann = start(tmp_path, editable=True, start=(14, 3, 9))
    world.spawn("door", at=game.at(9.5, 3, 8.5))

    def put_back(me, elevation):
        walked = me.tiles.floor_at(game.at(12, elevation, 8.6))._pack_route(
            0, 4, (LEFT + 12, 8.6, LEFT + 7, 8.6)
        )
        return before_tiles([Stretch(walked, 0, 2)], [(2 * (LEFT + 9), 17)], me.tiles) is not None

    assert game.run(ann, lambda me: [put_back(me, 0), put_back(me, 3)]) == [False, True]


def test_a_detour_remembers_the_floor_of_its_goal(tmp_path):
    game, world, ann = start(tmp_path, editable=True, start=(14, 0, 1))
    ann.walk_to(LEFT + 14, 3, 3)
    world.advance(0.2)
    game.run(ann, lambda me: [me.tiles.set_tile("walls", LEFT + 17, z / 2, 1) for z in range(8)])
    world.advance(11)
    assert where(ann) == (14, 3, 3)


@pytest.mark.filterwarnings("error")
def test_entities_follow_a_map_that_gains_and_loses_its_floors(tmp_path):
    _, world, ann = start(tmp_path, HOUSE[:3], start=(5, 0, 3))
    rat = world.spawn("rat", at=(LEFT + 6, 3))
    assert "elevation" not in ann.me
    world.use([town(level(tmp_path)).plugin])
    world.advance(0.3)
    assert where(ann) == (5, 0, 3) and where(world.fields(rat)) == (6, 0, 3)
    world.spawn("rat", at=(LEFT + 7, 3))  # whose stored elevation must cause no warning
    world.use([town(level(tmp_path, HOUSE[:3])).plugin])
    world.advance(0.3)
    assert "elevation" not in ann.me and "elevation" not in ann.entities("rat")[0]


@either_kind
def test_a_floor_that_is_raised_keeps_its_players(tmp_path, editable):
    _, world, ann = start(tmp_path, editable=editable, start=(1, 0, 1))
    world.place(ann, level(tmp_path).from_scene(5, 3, 3))
    raised = [[(x, y * 1.2, z) for x, y, z in polygon] for polygon in HOUSE]
    world.use([town(level(tmp_path, raised), editable).plugin])
    world.advance(0.3)
    ann.steer(0, 1)
    world.advance(0.5)
    assert where(ann) == (5, 3.6, 5)


def test_a_search_among_many_floors_is_bounded(tmp_path, monkeypatch):
    storeys = [quad(0, 0, 60, 60, 3 * n) for n in range(8)]
    arrivals = [Marker("arrival", (1, 3 * n, 1)) for n in range(8)]
    tiles, windows = load_mesh(tmp_path, *storeys, markers=arrivals, resolution=1), []
    monkeypatch.setattr(floor_paths, "_search", lambda *arguments: windows.append(arguments[-2]))
    for elevation in (3, 21):
        assert (
            tiles.path_between(tiles.from_scene(30, 0, 30), tiles.from_scene(32, elevation, 30), 25) is None
        )
    next_floor, top_floor = ((right - left) // 2 for left, _, right, _ in windows[1::2])
    assert next_floor == 25 and 10 < top_floor <= 25 * (3 / 8) ** 0.5


def test_flat_maps_of_the_same_world_have_no_elevations(tmp_path):
    game = town({"house": level(tmp_path, start=(5, 3, 3)), "field": TileMap.empty(40, 40)})
    world = TestWorld([game.plugin])
    ann = world.login("ann").world("town")
    game.run(ann, lambda me: me.teleport(me.position, map="field"))
    game.run(ann, lambda me: me.spawn(game.Rat, at=(me.x + 2, me.y), name="rat").ref)
    world.advance(0.3)
    assert (
        "elevation" not in ann.me and game.run(ann, lambda me: me.distance_to(me.nearest(game.Rat, 5))) == 2
    )
    assert shoot(SimpleNamespace(**vars(game), world=world), ann, (40, 3)) == "rat"


def test_a_released_client_is_refused_or_told_to_leave(tmp_path):
    _, world, _ = start(tmp_path, HOUSE[:3])
    old = world.login("old")
    old.join("town", chunks=True)
    world.use([town(level(tmp_path)).plugin])
    assert [event["reason"] for event in old.events() if event["msg"] == "room.left"] == ["outdated"]
    replies = [old.call("room.join", room="town", **fields) for fields in ({"chunks": True}, {})]
    assert [reply["code"] for reply in replies] == ["outdated", "outdated"]
    assert all("floors above each other, which this client does not" in reply["reason"] for reply in replies)


def test_an_override_of_clicks_must_take_the_elevation(tmp_path):
    plugin = Plugin("game", "1")

    @World(plugin, "town", level(tmp_path)).avatar("hero")
    class Hero(Avatar):
        @method("avatar.walk", fast=True)
        def walk(self, ctx: Context, x: float, y: float) -> None:
            super().walk(ctx, x, y)

    with pytest.raises(PluginLoadError, match="the parameter `elevation: float"):
        TestWorld([plugin])


def test_an_editable_world_takes_four_floors(tmp_path):
    floors, markers = (
        [quad(0, 0, 3, 3, 2 * n) for n in range(5)],
        [Marker("arrival", (1, 2 * n, 1)) for n in range(5)],
    )
    with pytest.raises(PluginLoadError, match="has 5 floors above each other, but an editable world takes 4"):
        town(level(tmp_path, floors, markers=markers), editable=True)
