"""What becomes of one entity's route and intent when the tiles around it have changed."""

from __future__ import annotations

from collections.abc import Container
from math import ceil, dist
from typing import Final

from msgspec import Struct

from connserver.protocol.elevations import elevated, elevation_of
from connserver.protocol.routes import Route, read_route
from connserver.world import TileMap
from connserver.world.avatar import MAX_STEER_DELAY_S
from connserver.world.floors import floors_of
from connserver.world.intents import DETOUR, HOLD, LAND, WALK
from connserver.world.maps.grid import MAX_SEARCH_TILES, POCKET_TILES, Tile
from connserver.world.places import LANDING_RANGE, Point, first_start, is_known_around, is_start
from partition.declared.world_table import EntityKind
from partition.features.worlds.terrain.routes import (
    SMALL_OBSTACLE_TILES,
    TOLERANCE,
    collision_time,
    cut_before_wall,
    is_small_obstacle,
    is_walkable,
    part_of,
    standing_at,
    step_out,
    tile_at,
)
from partition.features.worlds.terrain.terrain import Terrain

DETOUR_MARGIN: Final = 48
"""How much further than the interrupted route a search for a detour reaches."""

STEP_BACK_TILES: Final = 1.5
"""An entity that is crossing a new wall returns towards where it was this far back, before that tile."""


class Repair(Struct):
    """Changes `route` and `intent`, and sets `needs_chunks` if it must be repeated once more are known."""

    tiles: TileMap
    kind: EntityKind
    route: Route
    intent: str
    max_speed: float
    now: float
    needs_chunks: bool = False
    is_at_solid_start: bool = False

    def keep_if_clear(self) -> bool:
        """Handle the usual case, in which the route touches no wall, or else return False."""
        if self.intent == LAND or not is_walkable(self.tiles, self.route):
            return False
        if self.intent.startswith(HOLD):
            self._slide_again(self.now, False)
        return True

    def avoid_walls(self, since: float, closed: Container[Tile]) -> None:
        """Respect the tiles from a time on, at which the `closed` ones became solid."""
        point = self.route.position(since)
        former = self.route
        tiles = self.tiles = self.tiles.floor_at(point)
        if self.intent == LAND:
            self._land(point)
            return
        if tiles.is_free(*point) or not tiles.is_known(*point):
            self.route = cut_before_wall(tiles, former, since)
        elif since < former.end or not is_scenery(self.kind):
            self._leave_wall(point, since, closed)
        is_interrupted = self.route is not former
        if is_interrupted and self.intent == WALK and since < former.end:
            self._plan_detour(former)
        self._drop_blocked_past(since)
        if self.intent.startswith(HOLD):
            self._slide_again(since if is_interrupted else self.now, is_interrupted)

    def restart_at(self, point: Point) -> None:
        """Put the entity back to a point of its trail, from where a walk or a held key continues."""
        if self.intent == WALK:
            self._plan_detour(self.route)
        self.route = standing_at(point, self.now, self.route.speed)

    def _plan_detour(self, route: Route) -> None:
        bounds = route.bounds()
        limit = MAX_SEARCH_TILES // self.tiles.resolution
        reach = min(round(dist(bounds[:2], bounds[2:])) + DETOUR_MARGIN, limit)
        self.intent = "{} {} {} {}".format(DETOUR, *route.destination, reach)
        if (elevation := elevation_of(route.destination)) is not None:
            self.intent += f" {elevation}"

    def find_detour(self) -> None:
        """Continue to the goal of a walk that a wall has cut, or stop if there is no path."""
        start = max(self.now, self.route.start)
        point = self.route.position(start)
        x, y, reach, *elevation = map(float, self.intent.split()[1:])  # see DETOUR
        goal = elevated(x, y, elevation[0] if elevation else None)
        tiles = self.tiles.floor_at(point)
        if (path := tiles.path_between(point, goal, reach)) is not None:
            self.route = read_route(tiles._pack_route(start, self.route.speed, path))
            self.intent = WALK
        elif self._require_chunks(point, dist(point, (x, y)) + SMALL_OBSTACLE_TILES):
            self.route = standing_at(point, start, 0)
            self.intent = ""

    def leave_start(self, terrain: Terrain, reach_tiles: int) -> None:
        """Move an avatar that `is_at_solid_start` to open ground, if there is some within reach."""
        point = self.route.origin
        n = terrain.resolution
        free = terrain.open_ground(point, reach_tiles)
        if free and reach_tiles < MAX_SEARCH_TILES:  # no pocket, so the chunks beyond it do not matter
            reach_tiles = ceil(dist(point, free) * n) + POCKET_TILES
        is_known = self._require_chunks(point, reach_tiles / n)
        if is_known and free:
            self.intent = ""
            self.is_at_solid_start = False
            self._move_to(free)

    def _drop_blocked_past(self, time: float) -> None:
        """Start the route behind the walls that were built on it after the entity had passed.

        It starts as early as possible, because a key cannot be backdated to before that.
        """
        for start in (time - MAX_STEER_DELAY_S, time):
            route = self.route
            if collision_time(self.tiles, route, route.start, min(time, route.end)) is None:
                return
            self.route = part_of(self.tiles, route, max(start, route.start), route.end)

    def _slide_again(self, time: float, is_interrupted: bool) -> None:
        """Recompute the route of a held key, because walls along it have appeared or disappeared."""
        _, dx, dy, until = self.intent.split()
        route = self.route
        speed = min(self.route.speed, self.max_speed)
        time = max(time, route.start)
        if float(until) <= time or speed <= 0:
            return

        def slide_from(start: float) -> Route:
            distance = speed * (float(until) - start)
            point = route.position(start)
            tiles = self.tiles.floor_at(point)
            return read_route(
                tiles._pack_route(start, speed, tiles.slide(*point, int(dx), int(dy), distance))
            )

        rest = slide_from(time)
        if is_interrupted or dist(rest.destination, route.destination) > TOLERANCE:
            # The whole slide is what the client predicts, and a key that is on its way can still change it.
            whole = slide_from(route.start)
            self.route = whole if dist(whole.position(time), rest.origin) <= TOLERANCE else rest

    def _leave_wall(self, point: Point, time: float, closed: Container[Tile]) -> None:
        """Move an entity out of the wall in which it is at a time."""
        route = self.route
        tiles = self.tiles
        free = None
        # An avatar that logs in inside a long wall could step out on the wrong side, for example into a
        # stranger's base. It goes to the start instead.
        if tile_at(tiles, point) in closed or not self.kind.is_avatar or is_small_obstacle(tiles, point):
            back = STEP_BACK_TILES if time < route.end else TOLERANCE
            toward = route.position(min(time, route.end) - back / route.speed) if route.speed else point
            free = step_out(tiles, point, closed, toward)
        self._move_to(free or point)
        if free is not None:
            return
        is_known = self._require_chunks(point, SMALL_OBSTACLE_TILES)
        if is_known and self.kind.is_avatar:
            self._land(first_start(tiles))

    def _land(self, point: Point) -> None:
        """Finish a teleport: move to the free point that is nearest to its destination."""
        self.tiles = self.tiles.floor_at(point)
        self.intent = LAND
        free = self.tiles.nearest_free(*point, LANDING_RANGE)
        if self.kind.is_avatar and not self.tiles.is_free(*point) and is_start(self.tiles, point):
            self.is_at_solid_start = True
            self._move_to(point)
            return
        reach = LANDING_RANGE if free is None else dist(point, free)
        if not self._require_chunks(point, reach):
            self._move_to(point)  # it waits there, because a missing chunk may have a nearer point
        elif free is None and self.kind.is_avatar:
            self._land(first_start(self.tiles))
        else:
            self.intent = ""
            self._move_to(free or point)

    def _move_to(self, point: Point) -> None:
        if not self.route.origin == self.route.destination == point:
            floors = floors_of(self.tiles)
            self.route = standing_at(floors.on_ground(point) if floors else point, self.now, self.route.speed)

    def _require_chunks(self, point: Point, reach: float) -> bool:
        """Return whether the chunks around a point are known, and set `needs_chunks` accordingly."""
        self.needs_chunks = not is_known_around(self.tiles, *point, reach)
        return not self.needs_chunks


def is_scenery(kind: EntityKind) -> bool:
    """Whether entities of a kind stay inside a wall that is built where they stand."""
    return not (kind.is_avatar or "think" in kind.hooks or "arrival" in kind.hooks)
