"""What stored entities do when their map or their class is edited, and when release 0.4.0 stored them."""

import math

import pytest

from connserver import Context, Plugin, method
from connserver.errors import PluginLoadError
from connserver.world import Avatar, Entity, MapObject, TileMap, World
from connserver.world.maps.contents import Contents
from partition.loading.assembly import assemble
from partition.testing import TestWorld


def game(tiles, class_speed=5.0):
    plugin = Plugin("game", "1")
    if isinstance(tiles, str):
        tiles = TileMap.from_text(tiles.replace(" ", "\n"), objects={"@": "start", "T": "tree"})
    land = World(plugin, "land", {"1st": tiles})

    @land.entity("tree")
    class Tree(Entity):
        speed = class_speed

    @land.avatar("hero", linger_s=0)
    class Hero(Avatar):
        speed = class_speed
        notes: str = ""

        def on_enter_area(self, ctx: Context, area: MapObject) -> None:
            self.notes += f" +{area.name or area.type}"

        def on_exit_area(self, ctx: Context, area: MapObject) -> None:
            self.notes += f" -{area.name or area.type}"

        @method("land.as_released")
        def as_released(self, ctx: Context, area_ids: str = "") -> None:
            self.area_ids, self.cs_class_speed = area_ids, None

        @method("land.reset_speed")
        def reset_speed(self, ctx: Context) -> None:
            del self.speed

        @method("land.follow")
        def chase(self, ctx: Context, speed: float) -> None:
            self.follow((15.5, 0.5), speed=speed)

    return plugin


def corridor(*areas):
    """Return a map with these areas, each (ID, name, left, width)."""
    objects = [MapObject(number, name, "pit", "", x, 0, width, 1) for number, name, x, width in areas]
    start = MapObject(99, "", "start", "", 0.5, 0.5, 0, 0, shape="point")
    return TileMap(Contents(20, 1, bytes(20), bytes(20), objects=[start, *objects]))


def play(tiles):
    world = TestWorld([game(tiles)])
    return world, world.login("ann").world("land")


def walk(world, view, x):
    view.walk_to(x, 0.5)
    world.advance(2)
    return world.fields(view)["notes"].strip()


def test_areas_with_the_same_id_are_told_apart():
    world, ann = play(corridor((2, "meadow", 2, 2), (2, "lava", 4, 2), (0, "", 6, 1), (0, "", 7, 1)))
    assert walk(world, ann, 8.5) == "+meadow -meadow +lava -lava +pit -pit +pit -pit"


@pytest.mark.parametrize(
    ("name", "edited", "notes"),
    [
        ("a", [(1, "b", 15, 1), (2, "a", 2, 2)], "+a -a"),
        ("", [(1, "", 15, 1), (2, "", 1, 5)], "+pit -pit"),
        ("a", [(1, "a", 15, 2)], "+a -a"),
        ("a", [(1, "b", 2, 2)], "+a +b -b"),
        ("", [(1, "", 15, 2)], "+pit"),
    ],
    ids=["renumbered", "resized", "moved", "replaced", "deleted"],
)
def test_an_edited_area_keeps_its_identity(name, edited, notes):
    world, ann = play(corridor((1, name, 2, 2)))
    walk(world, ann, 2.5)
    world.use([game(corridor(*edited))])
    assert walk(world, ann, 8.5) == notes


def test_areas_stored_by_id_are_not_entered_again():
    world, ann = play(corridor((2, "far", 15, 2), (2, "a", 2, 2), (2, "b", 2, 3)))
    walk(world, ann, 2.5)
    ann.call("land.as_released", area_ids="2 2")
    world.advance(1)
    world.restart(seconds=0)
    assert walk(world, ann, 8.5) == "+a +b -a -b"


def test_an_edited_speed_reaches_only_entities_without_their_own():
    world, ann = play(corridor())
    bob, offline = world.login("bob").world("land"), world.login("eve").world("land")
    world.put(bob, speed=5.0)
    entities = [ann, offline.me["id"], world.spawn("tree"), bob, world.spawn("tree", speed=5.0)]
    offline.leave()
    world.advance(2)
    world.use([game(corridor(), 8.0)])
    for _ in range(2):
        world.advance(0.2)
        assert [world.fields(each)["speed"] for each in entities] == [8, 8, 8, 5, 5]
        assert ann.me["speed"] == 8
        world.restart(seconds=0)


def test_a_speed_stored_by_a_release_stays_with_a_warning(recwarn):
    world, ann = play(corridor())
    ann.call("land.as_released")
    world.use([game(corridor())])
    with pytest.warns(UserWarning, match="kind hero: `speed` changes from 5.0 to 8.0.*del self.speed"):
        world.use([game(corridor(), 8.0)])
    assert world.fields(ann)["speed"] == 5
    ann.call("land.reset_speed")
    world.use([game(corridor(), 9.0)])
    assert world.fields(ann)["speed"] == 9
    assert not [each for each in recwarn if each.category is not ResourceWarning]


def test_follow_takes_a_new_speed_on_the_way():
    world, ann = play(corridor())
    for speed in (3, 0.5):
        ann.call("land.follow", speed=speed)
        world.advance(1)
    assert ann.me["x"] == pytest.approx(4, abs=0.05)


@pytest.mark.parametrize("by_key", [False, True])
@pytest.mark.parametrize(("walls", "goal"), [("#.###", 7.5), ("#" * 14, 16.5)], ids=["pocket", "deep"])
def test_an_avatar_leaves_a_new_wall(walls, goal, by_key):
    world, ann = play("..@".ljust(60, "."))
    world.use([game(walls.ljust(59, ".") + "@")])
    if by_key:
        ann.steer(1, 0)
    else:
        ann.walk_to(goal, 0.5)
    world.advance(0.6)
    assert ann.me["x"] == pytest.approx(goal, abs=1)


def test_a_spawn_point_that_a_wall_buries_is_refused_unless_its_map_already_runs():
    def forest(solid, *columns):
        trees = [MapObject(1, "", "tree", "", x, 0, 1, 1) for x in columns]
        return TileMap(Contents(40, 1, solid.ljust(40, b"\0"), bytes(40), objects=trees))

    world, _ = play(forest(b"", 1))
    with pytest.raises(PluginLoadError, match=r"2 problems.*deep inside a wall"):
        world.use([game(forest(b"\1" * 15, 1, 2))])
    stored = game(forest(b"\1" * 15, 1, 2))
    assert assemble([stored], running=[stored.name]).worlds


def test_all_faulty_spawn_points_are_reported_together():
    trees = [MapObject(x, "", "tree", "", x, 0, 1, 1, {"speed": "high"}) for x in (0, 5)]
    with pytest.raises(PluginLoadError, match=r"3 problems.*object 0.*'speed'.*outside.*object 5.*'speed'"):
        TestWorld([game(TileMap(Contents(1, 1, b"\0", b"\0", objects=trees)))])


def test_spawn_points_fill_nearest_to_each_player_first():
    rows = ["T" * 100] * 10
    world, ann = play(" ".join(rows).replace("T", "."))
    spots = (30.5, 5.5), (90.5, 5.5)
    for view, spot in zip((ann, world.login("bob").world("land")), spots, strict=True):
        world.place(view, at=spot)
    world.use([game(" ".join(rows))])
    world.advance(0.1)
    spawned = {(tree["x"], tree["y"]) for tree in world.all("tree").values()}
    points = [(x + 0.5, y + 0.5) for x in range(100) for y in range(10)]
    distance = {point: min(math.dist(point, spot) for spot in spots) for point in points}
    assert max(distance[point] for point in spawned) <= min(map(distance.get, distance.keys() - spawned))
