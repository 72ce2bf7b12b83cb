"""The routes of one entity as they are drawn; see docs/reference/netcode.md, "Drawing an entity"."""

from __future__ import annotations

from math import dist, exp, inf
from typing import NamedTuple

from connserver.client_constants import BLEND_S, MAX_BLEND_TILES, TELEPORT_TILES
from connserver.protocol.elevations import elevation_of
from connserver.protocol.routes import Route


def is_teleport(previous: Route, route: Route) -> bool:
    """Whether a route takes a teleport. An older route is a failover's rollback, not a teleport."""
    return (
        route.start >= previous.start and dist(previous.position(route.start), route.origin) > TELEPORT_TILES
    )


class _Segment(NamedTuple):
    route: Route
    since: float = -inf
    error_x: float = 0.0
    error_y: float = 0.0
    direction: float = 0.0


class Trajectory:
    """Each route applies from its own time, with an error that fades."""

    def __init__(self, route: Route) -> None:
        self._segments = [_Segment(route)]

    @property
    def route(self) -> Route:
        """The newest route."""
        return self._segments[-1].route

    def _segment_at(self, time: float) -> _Segment:
        return next((each for each in reversed(self._segments) if each.since <= time), self._segments[0])

    def position(self, time: float) -> tuple[float, float]:
        segment = self._segment_at(time)
        x, y = segment.route.position(time)
        weight = exp(min(0.0, segment.since - time) / BLEND_S)
        return x + segment.error_x * weight, y + segment.error_y * weight

    def elevation(self, time: float) -> float | None:
        return elevation_of(self._segment_at(time).route.position(time))

    def direction(self, time: float) -> float:
        segment = self._segment_at(time)
        direction = segment.route.direction(time)
        return segment.direction if direction is None else direction

    def is_moving(self, time: float) -> bool:
        route = self._segment_at(time).route
        return route.start <= time < route.end

    def add(self, route: Route, since: float, time: float, *, has_teleported: bool) -> None:
        """Continue with `route` at `since`. `time`: the time that is being drawn."""
        drawn = self.position(since)
        x, y = route.position(since)
        if has_teleported or dist(drawn, (x, y)) > MAX_BLEND_TILES:
            drawn = x, y
        segment = _Segment(route, since, drawn[0] - x, drawn[1] - y, self.direction(since))
        oldest = self._segment_at(time).since
        self._segments = [*(each for each in self._segments if oldest <= each.since < since), segment]
