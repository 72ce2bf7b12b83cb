"""The crossings that are planned for a route."""

from random import Random

from connserver.protocol.routes import pack_route, read_route
from connserver.world import MapObject, TileMap
from connserver.world.maps.contents import Contents
from connserver.world.places import area_ids
from partition.features.worlds.crossings import find_crossings

AREAS = [
    MapObject(1, "town", "", "", 4, 4, 26, 12),
    MapObject(2, "gate", "", "", 7, 6, 3, 0.5),
    MapObject(3, "lake", "", "", 2, 18, 18, 18, shape="ellipse"),
    MapObject(4, "field", "", "", 22, 20, 16, 16, shape="polygon", points=((22, 20), (38, 20), (30, 36))),
]


def test_crossings_agree_with_sampled_positions() -> None:
    random, tiles = Random(1), TileMap(Contents(40, 40, bytes(1600), bytes(1600), objects=AREAS))
    for _ in range(400):
        center = random.uniform(3, 37), random.uniform(3, 37)
        points = [each + random.uniform(-3, 3) for each in center * random.randint(1, 4)]
        route, current = read_route(pack_route(0, 4, points)), area_ids(tiles, *center)
        crossings = find_crossings(tiles, route, 0, current)
        for _ in range(10):
            time = random.uniform(0.01, route.end + 0.1)
            planned = next((each.area_ids for each in crossings if each.begin <= time < each.end), current)
            assert planned == area_ids(tiles, *route.position(time))
