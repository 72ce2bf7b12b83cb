"""`Route`, an entity's position as a function of time.

A route is stored and sent as the MessagePack list `[start, speed, x0, y0, x1, y1, …]`, with the start in
milliseconds of world time and the rest in hundredths of a tile. Server and clients compute positions from
these integers, so they agree, and a walking entity causes no updates.

On a map with floors, the list ends with another, `[e0, d1, e1, …]`: the elevation at the start, and after
each of some distances along the route, all in hundredths.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from math import atan2, floor, inf, sqrt
from typing import Any, Final

import msgpack

from connserver.protocol.elevations import elevated, elevation_of
from connserver.protocol.packing import reusable_packer

PRECISION: Final = 100
"""Coordinates and speeds are multiples of 1 / PRECISION."""

MAX_CACHED_ROUTES: Final = 32_768

_pack = reusable_packer()


def to_units(coordinate: float) -> int:
    """Convert tiles to hundredths. It rounds down, because rounding up could cross into a solid tile."""
    return floor(coordinate * PRECISION + 1e-6)


def to_hundredths(coordinate: float) -> int:
    """Round a coordinate to hundredths of a tile, but never up into the next tile, which may be solid."""
    hundredths = floor(coordinate * 100.0 + 0.5)
    return hundredths if hundredths % 100 or hundredths // 100 <= coordinate else hundredths - 1


def round_within_tile(coordinate: float, resolution: int) -> float:
    """Round to the nearest hundredth. Rounding down would pull a player who keeps turning to one side.

    `resolution` is the number of tiles per unit of `coordinate`. It never rounds up onto the edge of a tile.
    """
    units = to_units(coordinate)
    rounds_up = coordinate * PRECISION - units >= 0.5 and (units + 1) * resolution % PRECISION != 0
    return (units + rounds_up) / PRECISION


class Route:
    """A polyline that is walked at constant `speed` from `start` to `end`. `data` is its packed form."""

    __slots__ = ("_legs", "data", "destination", "end", "origin", "speed", "start")

    def __init__(self, numbers: Sequence[int], data: bytes) -> None:
        self.data = data
        time = self.start = numbers[0] / 1000
        speed = self.speed = numbers[1] / PRECISION
        x, y = self.origin = numbers[2] / PRECISION, numbers[3] / PRECISION
        legs = []
        # The further points follow the start, the speed and the origin. Without a speed, there are no legs.
        index, count = 4, len(numbers) if speed else 0
        while index < count:
            next_x, next_y = numbers[index] / PRECISION, numbers[index + 1] / PRECISION
            dx, dy = next_x - x, next_y - y
            if duration := sqrt(dx * dx + dy * dy) / speed:
                x, y = next_x, next_y
                time += duration
                legs.append((time, x, y, dx / duration, dy / duration))
            index += 2
        self._legs = tuple(legs)
        """For each leg: the time and place at which it ends, and its velocity."""
        self.end = time
        self.destination = (x, y) if legs else self.origin

    def position(self, now: float) -> tuple[float, float]:
        """Return the position at a time."""
        if now >= self.end:
            return self.destination
        if now > self.start:
            for end, x, y, velocity_x, velocity_y in self._legs:
                if now < end:
                    return x - velocity_x * (end - now), y - velocity_y * (end - now)
        return self.origin

    def direction(self, now: float) -> float | None:
        """Return the direction of the current or last leg in radians, or None if there are no legs."""
        if not self._legs:
            return None
        *_, velocity_x, velocity_y = next((leg for leg in self._legs if now < leg[0]), self._legs[-1])
        return atan2(velocity_y, velocity_x)

    def corners(self) -> list[tuple[float, tuple[float, float]]]:
        """Return when and where each leg ends."""
        return [(end, (x, y)) for end, x, y, _, _ in self._legs]

    def last_corner(self, now: float) -> tuple[float, float]:
        """Return the last point of the polyline that has been reached at a time."""
        corner = self.origin
        for end, x, y, _, _ in self._legs:
            if end > now:
                break
            corner = x, y
        return corner

    def bounds(self) -> tuple[float, float, float, float]:
        """Return the left, top, right and bottom of the bounding box."""
        left, top = right, bottom = self.origin
        for _, x, y, _, _ in self._legs:
            left, right = x if x < left else left, x if x > right else right
            top, bottom = y if y < top else top, y if y > bottom else bottom
        return left, top, right, bottom

    def restarted(self, start: float) -> bytes:
        """Return the same route with another start, packed."""
        return _pack([round(start * 1000), *msgpack.unpackb(self.data)[1:]])

    def exit_time(self, left: float, top: float, right: float, bottom: float, now: float) -> float:
        """Return when the route leaves a rectangle in which it is `now`, or infinity if it never does."""
        for end, x, y, velocity_x, velocity_y in self._legs:
            if end > now and not (left <= x < right and top <= y < bottom):
                # The seconds between crossing the edge ahead and the end of the leg; negative if it is not
                # crossed.
                beyond_x = (x - (right if velocity_x > 0 else left)) / velocity_x if velocity_x else 0.0
                beyond_y = (y - (bottom if velocity_y > 0 else top)) / velocity_y if velocity_y else 0.0
                return end - max(beyond_x, beyond_y, 0.0)
        return inf


class ElevatedRoute(Route):
    """A route on a map with floors. Its points know their elevations."""

    __slots__ = ("_distances", "_elevations")

    def __init__(self, numbers: Sequence[Any], data: bytes) -> None:
        super().__init__(numbers[:-1], data)
        self._distances: list[float] = [0.0, *(number / PRECISION for number in numbers[-1][1::2])]
        self._elevations: list[float] = [number / PRECISION for number in numbers[-1][::2]]
        self.origin = elevated(*self.origin, self._elevations[0])
        self.destination = elevated(*self.destination, self.elevation(self.end))

    def elevation(self, now: float) -> float:
        """Return the elevation at a time."""
        distances, elevations = self._distances, self._elevations
        distance = (min(now, self.end) - self.start) * self.speed
        if distance <= 0.0 or (index := bisect_right(distances, distance)) == len(distances):
            return elevations[0 if distance <= 0.0 else -1]
        part = (distance - distances[index - 1]) / (distances[index] - distances[index - 1])
        return elevations[index - 1] + part * (elevations[index] - elevations[index - 1])

    def profile(self) -> list[tuple[float, float]]:
        """Return the distances along the route between which the elevation is linear, with its values."""
        return list(zip(self._distances, self._elevations, strict=True))

    def position(self, now: float) -> tuple[float, float]:
        """Return the position at a time."""
        return self.destination if now >= self.end else elevated(*super().position(now), self.elevation(now))

    def corners(self) -> list[tuple[float, tuple[float, float]]]:
        """Return when and where each leg ends."""
        return [(end, elevated(x, y, self.elevation(end))) for end, x, y, _, _ in self._legs]


def new_route(numbers: Sequence[Any]) -> Route:
    """Return the route for an unpacked one."""
    # Only the final list of elevations makes the length odd.
    return ElevatedRoute(numbers, b"") if len(numbers) & 1 else Route(numbers, b"")


class _Routes(dict[bytes, Route]):
    def __missing__(self, data: bytes) -> Route:
        numbers = msgpack.unpackb(data)
        return self.add(ElevatedRoute(numbers, data) if len(numbers) & 1 else Route(numbers, data))

    def add(self, route: Route) -> Route:
        if len(self) >= MAX_CACHED_ROUTES:
            self.clear()
        self[route.data] = route
        return route


_routes = _Routes()

read_route = _routes.__getitem__
"""Return the `Route` for a packed one."""


def forget_route(route: Route) -> None:
    """Drop a route that has been replaced from the cache, so that its memory is reused."""
    _routes.pop(route.data, None)


def pack_route(start: float, speed: float, points: Sequence[float]) -> bytes:
    """Pack a route along `points`, which is a flat list of coordinates."""
    numbers = [round(start * 1000), round(speed * PRECISION)]
    for coordinate in points:
        numbers.append(floor(coordinate * 100.0 + 1e-6))  # `to_units`, without the cost of a call
    return _routes.add(Route(numbers, _pack(numbers))).data


def pack_position(start: float, point: Sequence[float], speed: float = 0) -> bytes:
    """Pack a route that stays at a point, and at its elevation if it has one."""
    if (elevation := elevation_of(point)) is None:
        return pack_route(start, speed, point)
    return pack_elevated_route(start, speed, point, [(0.0, elevation)])


def pack_elevated_route(
    start: float, speed: float, points: Sequence[float], profile: Sequence[tuple[float, float]]
) -> bytes:
    """Like `pack_route`, with the `ElevatedRoute.profile`."""
    # The first distance is always 0, and is left out.
    elevations = [round(number * PRECISION) for sample in profile for number in sample][1:]
    numbers = [round(start * 1000), round(speed * PRECISION), *map(to_units, points), elevations]
    return _routes.add(ElevatedRoute(numbers, _pack(numbers))).data
