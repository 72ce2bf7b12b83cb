"""`Avatar`, the entity that a player controls.

A key press takes effect at the moment at which the player made it, so the last part of an avatar's route is
only a guess. Two rules keep a client from exploiting that:

1. The avatar's handlers run behind the present by the player's latency, `cs_input_lag_s`. They see the avatar
   and its neighbors at a time for which the player's keys have arrived.
2. Once a handler has changed anything, the route is final up to the handler's time, `cs_route_final_at`.
   Because of the first rule, that does not delay the keys of an honest player.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import ceil, dist
from typing import Annotated, Any, Final

from connserver.client_constants import HEADING_SCALE
from connserver.plugin.context import Context, Target
from connserver.plugin.results import Result
from connserver.plugin.rooms import method
from connserver.plugin.unfinished import finished
from connserver.protocol.annotations import Bounds
from connserver.protocol.elevations import MAX_ELEVATION, elevated
from connserver.protocol.headings import is_heading
from connserver.protocol.objects import Object, transient
from connserver.protocol.references import Ref
from connserver.protocol.routes import PRECISION, read_route, round_within_tile, to_units
from connserver.world.context import running
from connserver.world.entity import Entity
from connserver.world.intents import DETOUR, HOLD, LAND
from connserver.world.maps import TileMap
from connserver.world.places import Position, out_of_wall

STEER: Final = "avatar.steer"
CLICK: Final = "avatar.walk"
MOVES: Final = (STEER, CLICK)

STEER_S: Final = 2.0
"""How long one `avatar.steer` keeps an avatar walking. Clients repeat it while a key is held."""

MAX_STEER_DELAY_S: Final = 0.3
"""How far into the past a change of direction is moved, to the moment at which the player made it."""

MAX_LAG_S: Final = 0.15
"""How far behind the present an avatar's handlers can run."""

LAG_MARGIN: Final = 1.2
LAG_DECAY: Final = 0.98
"""To cover jitter, the lag rises at once above the age of a late key, and falls slowly with other keys."""

CLICK_RANGE: Final = 2
"""A click on a solid tile leads to a free one within this distance."""

Direction = Annotated[int, Bounds(min=-1, max=1)]
"""A component of one of eight directions, for an override of `Avatar.steer` that takes no others."""

Heading = Annotated[int, Bounds(min=-HEADING_SCALE, max=HEADING_SCALE)]
"""A component of a direction at any angle: an integer from -100 to 100. See `Avatar.steer`.

Example:

    from connserver.world import Avatar, Heading, TileMap, World

    swamp = World(plugin, "swamp", TileMap.empty(64, 64))

    @swamp.avatar("wader")
    class Wader(Avatar):
        is_dizzy: bool = False

        def steer(self, ctx: Context, dx: Heading, dy: Heading) -> None:
            super().steer(ctx, *((-dx, -dy) if self.is_dizzy else (dx, dy)))
"""


class Avatar(Entity):
    """The base class of the entity that a player controls. Subclass it and apply `@world.avatar`.

    Each user has one avatar per world, which the first join creates. The field `user` refers to the user
    object. The player's client calls its `@method`s, whose signature is `(self, ctx, …)`.

    Clients move it with `avatar.walk` and `avatar.steer`. Override those to restrict them, or assign None to
    remove them.

    Example:

        from connserver.world import Avatar, TileMap, World, nearby

        plaza = World(plugin, "plaza", TileMap.empty(64, 64))

        @plaza.avatar("visitor")
        class Visitor(Avatar):
            name: str = nearby("")

            def on_join(self, ctx: Context) -> None:
                self.name = ctx.user_name

            @method("plaza.wave", fast=True, rate_hz=1)
            def wave(self, ctx: Context) -> None:
                self.emit("waved", radius=8)
    """

    user: Ref[Object]
    input_ack: int = transient(0)
    input_source: str = transient("")
    cs_input_lag_s: float = transient(0.0)
    cs_route_final_at: float = transient(0.0)
    teleported_at: float = transient(0.0)

    def on_join(self, ctx: Context) -> None:
        """Called before the avatar appears in the world. Raise `Refused` to keep the player out.

        It runs in the user's partition, so `ctx.objects.get(self.user)` works here and in `on_spawn`. It does
        not run for a player who returns while the avatar still lingers.
        """

    def on_leave(self, ctx: Context) -> None:
        """Called before the avatar disappears, `linger_s` after its player has left or disconnected."""

    def on_delete(self, ctx: Context) -> None:
        """Called before the avatar is deleted with its user. Remove what it owns here, with `ctx.call`.

        If it fails, it is [parked](handlers.md#parked-work), and the avatar remains. An erasure waits for it.

        A later user with the same login name gets the same `ref`.
        """

    @method(CLICK, fast=True, rate_hz=20)
    def walk(self, ctx: Context, x: float, y: float, elevation: float | None = None) -> None:
        """Walk to the point that the player has clicked. On a map with floors, `elevation` chooses one."""
        if ctx.render_time < self.teleported_at <= ctx.now + MAX_LAG_S:  # or the clock was set back
            return  # the player clicked on the place that the avatar has left
        handler = running.get()
        handler.world_time = handler.present  # clients do not predict clicks
        if self.cs_input_lag_s:
            self.cs_input_lag_s = 0.0
        tiles = self.tiles
        point = (x, y)
        if elevation is not None:
            point = elevated(x, y, min(max(elevation, -MAX_ELEVATION), MAX_ELEVATION))
            tiles = tiles.floor_at(point)
        if tiles.is_free(x, y):
            self._cs_walk_to(point)
        elif self._cs_is_obstacle(point) and self._walk_beside(point):
            return
        elif (
            0 <= x < tiles.width and 0 <= y < tiles.height and (goal := tiles.nearest_free(x, y, CLICK_RANGE))
        ):
            self._cs_walk_to(goal)

    @method(STEER, fast=True, rate_hz=40)
    def steer(self, ctx: Context, dx: Heading, dy: Heading) -> None:
        """Walk in the direction that the player holds, at full speed and sliding along walls; (0, 0) stops.

        Only the angle of (dx, dy) matters; see `TileMap.slide`. An override gets any angle if it annotates
        both as `Heading`. Otherwise, client libraries send it the nearest of eight directions, as -1, 0 or 1.
        """
        present = running.get().present
        age_s = ctx.now - ctx.render_time
        self.cs_input_lag_s = min(max(LAG_MARGIN * age_s, LAG_DECAY * self.cs_input_lag_s), MAX_LAG_S)
        time = max(present - min(age_s, MAX_STEER_DELAY_S), self._final_time(present))
        tiles = self.tiles
        speed = self._checked_speed(None)
        if self._cs_has_floors:  # on stairs, the floor can differ from that at the handler's time
            tiles = tiles.floor_at(read_route(self.route).position(round(time, 3)))
        start, x, y = self._departure(tiles, round(time, 3), to_nearest=is_heading(dx, dy))
        if self._has_intent and self.cs_intent != LAND:
            self._cs_set_intent(f"{HOLD} {dx} {dy} {start + STEER_S:.3f}" if dx or dy else "")
        self.route = tiles._pack_route(start, speed, tiles.slide(x, y, dx, dy, speed * STEER_S))

    def teleport(self, to: Position | str | None = None, *, map: str = "", instance: str = "") -> None:
        """Like `Entity.teleport`. Clicks that the player made before seeing it are ignored."""
        super().teleport(to, map=map, instance=instance)
        self.teleported_at = running.get().now

    def track(self, targets: Iterable[Target]) -> None:
        """Send the player the positions of up to 32 entities once a second, at any distance and on any map.

        `targets` are entities or their references, and replace the former ones; `[]` stops. The set is
        stored, so call this only when it changes. Clients read `world.tracked`.
        """
        running.get().entities.track(self, targets)

    def _slow_down(self, former_speed: float) -> None:
        """Apply a lowered `speed` to the rest of the route, or a client could keep a boost by waiting."""
        route = read_route(self.route)
        time = running.get().world_time
        has_former_speed = abs(route.speed - former_speed) < 1 / PRECISION
        continues = time < route.end or self.cs_intent.startswith(DETOUR)
        if continues and has_former_speed and 0 <= self.speed < former_speed:
            tiles = self.tiles
            start, x, y = self._departure(tiles, time)
            rest = [coordinate for end, point in route.corners() if end > time for coordinate in point]
            self.route = tiles._pack_route(start, self.speed, [x, y, *rest])
            if self._has_intent and not read_route(self.route).speed:
                self.cs_intent = ""

    # These run for every input, where `min` and `max` would cost more than the rest.

    def _own_time(self, present: float) -> float:
        if not self.cs_input_lag_s:
            return present
        lagged = present - self.cs_input_lag_s
        final = self._final_time(present)
        return lagged if lagged > final else final

    def _final_time(self, present: float) -> float:
        start = read_route(self.route).start
        final_at = self.cs_route_final_at
        final = start if start > final_at else final_at
        return final if final < present else present

    def _departure(self, tiles: TileMap, time: float, to_nearest: bool = False) -> tuple[float, float, float]:
        """Like `Entity._departure`, but rounded. `to_nearest` is for steering at a free angle."""
        route = read_route(self.route)
        x, y = exact = route.position(time)
        if not tiles.is_free(x, y) and not self.DECLARATION.world.editable:
            x, y = exact = out_of_wall(tiles, x, y)
        if time < route.start:
            time = min(route.start, time + STEER_S)
        # The point is rounded as clients predict it, which can move it ahead. The route then starts as much
        # later as walking there would take, or repeating an input would be faster than holding a key.
        if to_nearest:
            x, y = round_within_tile(x, tiles.resolution), round_within_tile(y, tiles.resolution)
        else:
            x, y = to_units(x) / PRECISION, to_units(y) / PRECISION
        if time < route.end and route.speed:
            corner = route.last_corner(time)
            if (ahead := dist(corner, (x, y)) - dist(corner, exact)) > 0.0:
                time += ahead / route.speed
        # Round up to a millisecond. The 0.01 keeps a floating-point error from adding a whole one.
        return ceil(time * 1000.0 - 0.01) / 1000, x, y

    def _cs_on_delete(self, ctx: Context, removes: bool = False) -> Any:
        """Run a stored call of `on_delete`. The server's own also `removes` the avatar."""
        if not removes:
            return self.on_delete(ctx)
        finished(self.on_delete(ctx))  # type: ignore[func-returns-value]
        self.remove()
        return None

    def _cs_delete(self, ctx: Context) -> None:
        """Begin a deletion that was stored before feature level 10."""
        ctx.call(self, type(self).on_delete, then=Avatar._cs_deleted)

    def _cs_deleted(self, ctx: Context, result: Result) -> None:
        if not result.ok and result.error != "refused":
            ctx.call(self, type(self).on_delete)  # nothing awaits this call, so its failure gets listed
        ctx.call(self, Avatar._remove)

    def _export(self, ctx: Context, for_player: bool = False) -> dict[str, Any]:
        """Return the game's fields, for an export of the user's data."""
        return running.get().entities.export(self, for_player=for_player)
