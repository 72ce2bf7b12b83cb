"""The route that a steer will get; see docs/reference/netcode.md, "Predicting the avatar" and "Floors"."""

from __future__ import annotations

from math import ceil, floor

from connserver.client.worlds.tiles import WorldMap
from connserver.client_constants import STEER_S
from connserver.protocol.elevations import elevation_of, max_rise
from connserver.protocol.headings import is_heading
from connserver.protocol.routes import PRECISION, Route, new_route, round_within_tile, to_units
from connserver.protocol.sliding import slide_on
from connserver.protocol.staircases import IsFree, Pair


def predict_steer(route: Route, time: float, dx: int, dy: int, speed: float, tiles: WorldMap) -> Route:
    """Return the route with which the server replaces `route` for a steer at `time`."""
    start = max(time, route.start)
    resolution = tiles.resolution
    point = route.position(start)
    x, y = (
        resolution * (round_within_tile(at, resolution) if is_heading(dx, dy) else to_units(at) / PRECISION)
        for at in point
    )

    def slide(is_free: IsFree) -> list[int]:
        points = slide_on(is_free, x, y, dx, dy, speed * STEER_S * resolution)
        return [round(start * 1000), round(speed * PRECISION), *(to_units(at / resolution) for at in points)]

    if (elevation := elevation_of(point)) is None:
        return new_route(slide(lambda column, row: tiles._ground(column, row, 0)[1] is not False))
    sheet = _Sheet(tiles, floor(x), floor(y), elevation)
    numbers = slide(sheet.is_free)
    return new_route([*numbers, [elevation * PRECISION, *sheet.profile(new_route(numbers))]])


class _Sheet:
    """A flat view of the floors around the avatar, like the server's `Sheet`, but made from chunks."""

    def __init__(self, tiles: WorldMap, column: int, row: int, elevation: float) -> None:
        self._tiles = tiles
        self._levels: dict[Pair, float] = {}
        """A tile gets its level when it is first asked for. 0 if the ground does not continue there."""
        self._last = (elevation - tiles.origin[1]) * PRECISION
        self.is_free(column, row)

    def is_free(self, column: int, row: int) -> bool:
        levels = self._levels
        ground = self._tiles._ground
        if (column, row) not in levels:
            neighbors = (column + 1, row), (column, row + 1), (column - 1, row), (column, row - 1)
            around = [tile for tile in neighbors if levels.get(tile)]
            level, is_free = ground(column, row, levels[around[0]] if around else self._last)
            is_linked = all(
                abs(level - levels[tile]) <= max_rise(self._tiles.resolution)
                and ground(*tile, level)[0] == levels[tile]
                and ground(column, row, levels[tile])[0] == level
                for tile in around
            )
            levels[column, row] = level if is_linked and is_free is not False else 0
            self._last = levels[column, row] or self._last
        return bool(levels[column, row])

    def profile(self, route: Route) -> list[float]:
        """Return distances along a route, a tile apart, each followed by its elevation, in hundredths."""
        resolution = self._tiles.resolution
        samples = list[float]()
        for step in range(1, ceil((route.end - route.start) * route.speed * resolution) + 1):
            x, y = route.position(route.start + step / resolution / route.speed)
            if level := self._levels.get((floor(x * resolution), floor(y * resolution))):
                samples += step * PRECISION / resolution, self._tiles.origin[1] * PRECISION + level
        return samples
