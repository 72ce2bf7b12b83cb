"""Steered walks on a map with floors, with the server's results, which the client libraries must predict."""

from __future__ import annotations

import tempfile
from pathlib import Path
from random import Random
from typing import Any

from connserver.protocol.routes import read_route
from connserver.world import TileMap
from tests.support.meshes import load_mesh, quad, turned

SPEED = 4
TIMES = (0.3, 0.9, 1.4, 1.9)


def slanted_bridge() -> TileMap:
    """A yard, a ramp and a bridge, which fit into one chunk."""
    polygons = quad(0, 0, 5, 9), quad(5, 0, 10, 2.5, 0, 3), quad(10, 0, 12, 7, 3), quad(1, 4, 10, 7, 3)
    moved = [[(x + 2.5, y, z) for x, y, z in turned(polygon, 0.25)] for polygon in polygons]
    with tempfile.TemporaryDirectory() as folder:
        return load_mesh(Path(folder), *moved, start=(3, 0, 2))


def steered_walks(tiles: TileMap) -> list[dict[str, Any]]:
    """Each has a standing route's numbers, a heading, and the scene positions at TIMES."""
    random, walks = Random(3), []
    starts = [(4, 0, 2), (9, 1.2, 3), (12, 3, 5), (10, 3, 7.5), (4, 3, 6.5), (4, 0, 6.5), (7, 0, 2.2)]
    for start in starts * 4:
        view = tiles.floor_at(point := tiles.from_scene(*start))
        x, y = (round(coordinate, 2) for coordinate in view.nearest_free(*point) or ())
        heading = random.sample([random.choice((-100, 100)), random.randint(-60, 60)], 2)
        route = read_route(view._pack_route(0, SPEED, view.slide(x, y, heading[0], heading[1], 2 * SPEED)))
        walks.append(
            {
                "standing": [0, round(x * 100), round(y * 100), [round(view.to_scene(x, y)[1] * 100)]],
                "heading": heading,
                "positions": [[*tiles.floor_at(at).to_scene(*at)] for at in map(route.position, TIMES)],
            }
        )
    return walks
