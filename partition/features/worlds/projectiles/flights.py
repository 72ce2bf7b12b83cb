"""Flies projectiles. Each is an entry without a body, which players and neighbors get like any other.

The zone in which a flight starts decides all of it, so no projectile hits twice. Its range is at most the
world's sight, within which that zone has ghosts. A hit is a message to the target, or to the wall's zone.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import dist, floor, inf
from typing import Final, TypeAlias

from msgspec import Struct

from connserver.protocol.model import Message
from connserver.protocol.routes import Route, read_route
from connserver.world import TileMap
from connserver.world.blocking import ONE_SQUARE
from connserver.world.places import Point, split_place
from partition.context.projectiles import pack_impact
from partition.declared.world_table import FlightKind
from partition.features.core import Core
from partition.features.worlds.entries import Entry
from partition.features.worlds.ghosts import GhostExchange
from partition.features.worlds.layout import Region, region_at, world_of
from partition.features.worlds.messages import Messages
from partition.features.worlds.projectiles.collisions import ROUNDING, contacts
from partition.features.worlds.projectiles.courses import ending_at, is_level, wall_ahead, wall_between
from partition.features.worlds.zone import Zone
from partition.features.worlds.zones import ZoneRegistry
from partition.kernel.handlers.methods import Method
from partition.messages.callers import Caller
from partition.messages.launches import Launch
from partition.messages.pending_requests import PendingRequest
from partition.messages.world_operations import EntityMessage, StartFlight

MAX_FLIGHTS: Final = 1_024
"""Per zone."""
REPORT_INTERVAL_S: Final = 60.0

MIN_TICKS: Final = 2
"""A projectile is shown for this many ticks, or another group could learn of its start and end at once."""

MAX_WAIT_S: Final = 0.5
"""How long hits can wait for chunks, and for the ghosts of a zone that was asleep."""

Bounds: TypeAlias = tuple[int, int, int, int]
"""Left, top, right and bottom. The last two are exclusive."""


class Flight(Struct, eq=False, gc=False):
    """A projectile. `course` covers its whole range, while the route of its entry ends where it hits."""

    start: StartFlight
    kind: FlightKind
    entry: Entry
    course: Route
    checked_until: float
    """The world time up to which its path has been tested for targets."""
    cover: Bounds
    """The tiles of its shooter."""
    in_open_from: float
    """When it leaves `cover`, or -inf if it has not started inside something opaque."""
    end: float
    """When it reaches its target, the next wall or the end of its range, as far as is known."""
    wall: Point | None = None
    """The first wall on the rest of its course, if there is one."""
    ticks: int = 0
    has_ended: bool = False


class Flights:
    """Starts, moves and ends the projectiles of a group's zones."""

    def __init__(self, core: Core, zones: ZoneRegistry, ghosts: GhostExchange, messages: Messages) -> None:
        self._zones = zones
        self._ghosts = ghosts
        self._messages = messages
        self._dispatcher = core.dispatcher
        self._router = core.router
        self._turn = core.turn
        self._reported_at = -inf
        core.outcomes.handle(Launch, self._launch)
        core.router.handle(StartFlight, self._start)

    def _launch(self, launch: Launch, caller: Caller, request: PendingRequest | None) -> None:
        world = self._dispatcher.plugins.worlds.get(world_of(launch.zone))
        if world is None:
            return  # the shooter is offline
        zone = self._zones.loaded.get(launch.zone)
        origin = read_route(launch.course).origin
        region = zone.region if zone is not None else None
        if region is None or region.place != launch.place or not region.holds(*origin):
            region = region_at(world.declared, launch.place, *origin)  # the handler has teleported it
        if region is not None:
            start = StartFlight(
                zone=region.name,
                row_format=world.row_format,
                launch=launch,
                caller=caller,
                allowance=self._messages.allowance,
            )
            self._router.send_volatile(region.address, start)

    def _start(self, start: StartFlight) -> None:
        zone = self._zones.get_if_local(start.zone)
        launch = start.launch
        now = self._turn.world_time
        if zone is None or zone.world.row_format != start.row_format:
            return
        kind = zone.world.kinds[launch.kind]
        course = read_route(launch.course)
        if kind.flight is not None and len(zone.flights) < MAX_FLIGHTS:
            key = f"{self._dispatcher.random.getrandbits(64):016x}"
            entry = zone.show_projectile(key, kind, course, launch.values, now)
            shooter = zone.entries.get(launch.shooter)
            is_shot_from_cover = shooter is not None and shooter.route.origin == course.origin
            cover = _bounds(course.origin, shooter if is_shot_from_cover else None)
            zone.flights[key] = Flight(
                start, kind.flight, entry, course, course.start, cover, -inf, course.end
            )
            self._zones.wake(zone)
        elif now - self._reported_at >= REPORT_INTERVAL_S:
            self._reported_at = now
            self._dispatcher.report(
                f"projectile {kind.kind.name}: launches were dropped, because zone {zone.name} has "
                f"{MAX_FLIGHTS} projectiles in flight; launch fewer, or make them faster"
            )

    def advance(self, zone: Zone) -> Iterator[Zone]:
        """Test the paths that a zone's projectiles have flown since the last tick."""
        world = zone.world
        place = zone.region.place
        tiles = world.declared.maps[split_place(place)[0]]
        if world.declared.editable:
            tiles = self._zones.terrains.get(world, place).in_units
        unheard = self._ghosts.unheard_neighbors(zone)
        for flight in list(zone.flights.values()):
            entry = flight.entry
            if not flight.has_ended:
                self._fly(zone, flight, tiles, unheard)
            elif flight.ticks >= MIN_TICKS:
                del zone.flights[entry.id]
                zone.remove(entry)
            flight.ticks += 1
            if entry.cell != entry.shared_cell or entry.id in zone.unpublished:
                zone.unshared[entry.id] = entry
            yield zone

    def _fly(self, zone: Zone, flight: Flight, tiles: TileMap, unheard: list[Region]) -> None:
        """Advance a projectile to the present. `unheard`: the neighbors whose ghosts have yet to arrive."""
        now = self._turn.world_time
        course = flight.course
        former_end = flight.end
        if not flight.ticks or zone.world.declared.editable:
            _find_wall(flight, tiles)
        # An unloaded chunk only looks like a wall, and a target across the border may still be missing.
        is_unknown = flight.wall is not None and not tiles.is_known(*flight.wall)
        if unheard and not is_unknown:
            is_unknown = any(
                region.is_near(course.bounds(), flight.kind.declared.radius) for region in unheard
            )
        if not is_unknown or now >= flight.checked_until + MAX_WAIT_S:
            time, target = _first_target(zone, flight, tiles, now)
            flight.checked_until = max(now, course.start)
            if target is not None or now >= flight.end:
                flight.end = min(time, flight.end)
                flight.has_ended = True
                self._send_hit(zone, flight, tiles, target)
        if flight.end != former_end:
            entry = flight.entry
            zone.show_projectile(entry.id, entry.kind, ending_at(course, flight.end), entry.values, now)

    def _send_hit(self, zone: Zone, flight: Flight, tiles: TileMap, target: Entry | None) -> None:
        if target is not None:
            self._send(flight, zone.region, target.id, flight.kind.on_hit, {})
        elif flight.wall is not None:
            x, y = flight.wall
            region = region_at(zone.world.declared, zone.region.place, x, y)
            is_on_map = 0 < x < tiles.width and 0 < y < tiles.height
            if region is not None and is_on_map and tiles.is_known(x, y):
                self._send(flight, region, "", flight.kind.on_hit_wall, {"zone": region.name, "x": x, "y": y})

    def _send(
        self, flight: Flight, to: Region, target: str, method: Method | None, arguments: Message
    ) -> None:
        """Send a hit to the entity `target`, or with "" to a wall, if the projectile has such a handler."""
        if method is not None:
            start = flight.start
            entry = flight.entry
            point = flight.course.position(flight.end)
            arguments["impact"] = pack_impact(start.launch, entry.kind.kind.name, entry.id, point)
            message = EntityMessage(
                zone=to.name,
                target=target,
                method=method.name,
                arguments=arguments,
                caller=start.caller,
                allowance=start.allowance,
            )
            self._router.send_volatile(to.address, message)


def _find_wall(flight: Flight, tiles: TileMap) -> None:
    """Let a flight end just before the first wall on the rest of its course."""
    course = flight.course
    gap_s = ROUNDING / course.speed
    x, y = course.origin
    if not flight.ticks and not tiles.floor_at(course.origin).line_of_sight(x, y, x, y):
        # It starts inside something opaque, such as the tower that has shot it, which must not stop it.
        flight.in_open_from = course.exit_time(*flight.cover, course.start) + gap_s
    since = max(flight.checked_until, flight.in_open_from)
    found = wall_ahead(tiles, course, since) if since < course.end else None
    if found is None:
        flight.end = course.end
        flight.wall = None
        return
    fraction, wall = found
    if wall != flight.wall:
        flight.end = since + fraction * (course.end - since) - gap_s
        flight.wall = wall


def _first_target(zone: Zone, flight: Flight, tiles: TileMap, now: float) -> tuple[float, Entry | None]:
    """Return the time and entity of a projectile's first hit since its last check, or (inf, None)."""
    course = flight.course
    launch = flight.start.launch
    radius = flight.kind.declared.radius
    since, until = flight.checked_until, min(now, flight.end)
    wall = flight.wall if now >= flight.end else None
    # The candidates are in a circle around the middle of the stretch that it has flown.
    middle = (since + until) / 2
    half_s = abs(until - since) / 2
    center = course.position(middle)
    margin = radius if wall is None else max(radius, 1.0)  # the wall itself may be an entity
    reach = course.speed * half_s + margin + 1.5 * zone.world.overhang
    first_time, first = inf, None
    for entry in zone.entries_around(flight.kind.targets, center, reach, now - since):
        route = entry.route
        if route.start <= since and dist(route.position(middle), center) > reach + route.speed * half_s:
            continue
        if entry.id == launch.shooter or entry.id in launch.spared:
            continue
        if wall is not None and until < first_time and _is_in_wall(tiles, route.position(now), entry, wall):
            first_time, first = until, entry  # it blocks that tile
        for time, point, position in contacts(course, entry, radius, since, until):
            if time < first_time and _is_exposed(tiles, flight, point, position, entry):
                first_time, first = time, entry
    return first_time, first


def _is_exposed(tiles: TileMap, flight: Flight, point: Point, target: Point, entry: Entry) -> bool:
    """Whether no wall is between a projectile and an entity in its radius, but the shooter or the entity."""
    if not is_level(point, target):
        return False
    found = wall_between(tiles, point, target)
    if found is None:
        return True
    _, wall = found
    if _is_in_wall(tiles, target, entry, wall):
        return True
    is_shot_from_cover = flight.in_open_from > -inf
    return is_shot_from_cover and _contains(flight.cover, wall)


def _is_in_wall(tiles: TileMap, point: Point, entry: Entry, wall: Point) -> bool:
    # On a 3D map, a wall can be thinner than the unit square, whose rest is then behind it.
    is_there = _contains(_bounds(point, entry), wall) and is_level(point, wall)
    return is_there and not tiles.floor_at(point).line_of_sight(*point, *point)


def _bounds(point: Point, entry: Entry | None) -> Bounds:
    """Return the tiles that an entity covers at a point, or else the one that contains the point."""
    width, height = (entry.kind.declared.size if entry is not None else None) or ONE_SQUARE
    left, top = floor(point[0]), floor(point[1])
    return left, top, left + width, top + height


def _contains(bounds: Bounds, point: Point) -> bool:
    return bounds[0] <= point[0] < bounds[2] and bounds[1] <= point[1] < bounds[3]
