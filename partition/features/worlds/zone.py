"""One zone in memory: a spatial index of its entities, and of the ghosts of its neighbors' entities. No I/O.

Each entity has an `Entry`. An *own* entry has the `body` that stores the entity in this zone. A *ghost* is a
read-only copy, which the zone `source` reports. An entry's `epoch` rises with each handover.

    OWN ──hand_over──▶ EXPIRING GHOST ──no report for HANDOVER_GRACE_S──▶ REMOVED ──end_publication──▶ (none)
                          │      ▲
                      a report  hand_over
                          ▼      │
    (none) ──a report──▶   GHOST

A report is `update_ghost` or `mirror`. From any state, `update` leads to OWN, and `remove` to REMOVED, whose
cell is NOWHERE. A projectile that has started here has an entry with neither a body nor a source.

The map is divided into square *cells*. Positions are not updated with each tick, because they follow from an
entity's route and the time. Instead, `place` computes when the route will leave the entry's `bounds`, and
`advance` places only the entries whose time has come.

Changes go to two audiences: they are *published* to the zone's players (`frames`), and *shared* with the
neighboring zones (`ghosts`).

Invariants:

* There is one entry per ID, so an entity that crosses a border neither doubles nor flickers. No report
  replaces an own entry, or a ghost with a higher epoch.
* A cell can lag behind the position, by CELL_HYSTERESIS and by the distance walked since the last tick.
  Queries therefore search a wider area, and then measure exact distances.
* No avatar sees the cell of an entry that is asleep.
* `players` has exactly the own avatars.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Set
from heapq import heappush
from itertools import product
from math import dist, floor, hypot, inf
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from connserver.protocol.packing import reusable_item_packer, reusable_packer
from connserver.protocol.routes import Route, read_route
from connserver.world import Avatar, Entity
from connserver.world.blocking import ONE_SQUARE, nearest_squares
from connserver.world.declarations import CELL_HYSTERESIS, HANDOVER_MARGIN, VIEW_CELLS
from connserver.world.places import Point
from partition.declared.world_table import Classes, EntityKind, WorldKind
from partition.features.worlds.entries import NO_BOUNDS, NOWHERE, Entry, Player
from partition.features.worlds.layout import Region, neighbors_of
from partition.messages.operations import Binding
from partition.messages.world_operations import GhostRow, ZoneEvent

if TYPE_CHECKING:
    from partition.features.worlds.ghosts import Borders
    from partition.features.worlds.population import Population
    from partition.features.worlds.projectiles.flights import Flight
    from partition.features.worlds.views.interest import VisibleEntities
    from partition.features.worlds.views.tile_stream import TileStream

COLUMN: Final = 1 << 16
"""A cell's number is `column * COLUMN + row`, so that the cells around it are at fixed offsets."""

ROUNDING_TILES: Final = 0.1
"""A new route continues the previous one if it starts this close to it. Otherwise it is a teleport."""

_STEPS = range(-VIEW_CELLS, VIEW_CELLS + 1)
AROUND: Final = tuple(dx * COLUMN + dy for dx in _STEPS for dy in _STEPS)
"""The offsets of the cells that a player sees."""

_NEAREST_FIRST: Final = tuple(
    dx * COLUMN + dy for dx, dy in sorted(product(_STEPS, _STEPS), key=lambda step: hypot(*step))
)
# By the offset of a step between two cells: the cells that go out of view.
_BEHIND: Final = {
    step: tuple(offset for offset in AROUND if offset - step not in AROUND)
    for step in {first + second for first in AROUND for second in AROUND}
}

_SPANS = range(2 * VIEW_CELLS + 4)
_BLOCKS: Final = {
    last_x * COLUMN + last_y: tuple(dx * COLUMN + dy for dx in range(last_x + 1) for dy in range(last_y + 1))
    for last_x, last_y in product(_SPANS, _SPANS)
}
"""The offsets of the cells in each rectangle that a query can cover, by the offset of its last cell."""

_CELL_SLACK: Final = CELL_HYSTERESIS + ROUNDING_TILES

Grid: TypeAlias = dict[int, dict[str, Entry]]

HANDOVER_GRACE_S: Final = 1.5
"""How long an entity that was handed over stays as a ghost until its new zone reports it."""

_pack, _pack_each = reusable_packer(), reusable_item_packer()
_first = itemgetter(0)


class Zone:
    """The index of one zone. It is *awake*, and ticks, while an avatar is in it or sees into it."""

    def __init__(self, world: WorldKind, region: Region, now: float) -> None:
        self.world = world
        self.region = region
        self.name = region.name
        self.adjacent = neighbors_of(world.declared, region)
        self.cell_size = world.declared.cell_size
        self.used_at = now
        self.awake_until = 0.0
        self.busy_s = 0.0
        """The time that its ticks and inputs have taken since `load` was computed."""
        self.load = 0.0
        """The fraction of one core that it has taken in the last second."""

        self.entries: dict[str, Entry] = {}
        self._grid_of_class: dict[Classes, Grid] = {}
        """Only avatars and the classes that queries name have a grid, because each slows down every move."""
        self._finds_large: dict[Classes, bool] = {}
        self._grids_of_kind: list[list[Grid]] = [[] for _ in world.kinds]
        self._avatars = self._grid_of_class[Avatar] = self._grid_of(world.avatar.cls)
        self._asleep: Grid = {}
        """The entries with `is_asleep`."""
        self.moving: dict[str, Entry] = {}
        """The entries that may leave their bounds."""
        self.crossing: dict[str, Entry] = {}
        """The entries that have `crossings`."""
        self.expiring: dict[str, Entry] = {}
        self.leaving: dict[str, Entry] = {}
        """Own entities that have walked beyond the margin."""
        self.flights: dict[str, Flight] = {}
        """The projectiles that have started here. Their entries have neither a body nor a source."""
        self.think_queue: list[tuple[float, str]] = []
        """A heap of (`think_at`, ID), which also has outdated items."""

        self.players: dict[str, Player] = {}
        self.by_binding: dict[Binding, Player] = {}
        self.has_waiting_moves = False
        self.visible: VisibleEntities | None = None
        """What the players can see. It is kept only while some are connected."""
        self.unpublished: dict[str, Entry] = {}
        """The entries that have changed since the last frames."""
        self.unshared: dict[str, Entry] = {}
        """The own entries that have changed since the neighbors were last told."""
        self.events: list[ZoneEvent] = []
        self.own_events: dict[str, list[bytes]] = {}
        """By avatar, its packed events since the last frames. Its player gets them wherever it is."""
        self.events_ahead: list[tuple[str, ZoneEvent]] = []
        """The events of entities that have teleported out and await their handovers, each with its place."""
        self.state = b""
        """The packed map of the world's state, or empty if it has none."""
        self.sent_state = b""
        self.tile_stream: TileStream | None = None
        self.published_at = now
        self.borders: Borders | None = None
        self.population: Population | None = None
        self.placed_at = 0.0
        """When the last tick began that has put all entries, including ghosts, into their cells."""
        self._top_speed = 0.0
        """The highest speed that an entry in the grids has had."""
        self._max_drift = max(self.cell_size, 2.0)
        """Bounds the area of a query after a long pause between ticks."""

    def cell_at(self, x: float, y: float) -> int:
        """Return the cell that contains a point."""
        return floor(x / self.cell_size) * COLUMN + floor(y / self.cell_size)

    # --- entries ---

    def update(self, entity: Entity, kind: EntityKind, now: float) -> Entry:
        """Add one of the zone's own entities, or note its changes."""
        attributes = entity.__dict__
        key = attributes["entity_id"]
        route = read_route(attributes["route"])
        entry = self.entries.get(key) or self._add(str(key), kind, route)
        # The entity is new here, or was a ghost until its handover arrived.
        if not entry.body:
            entry.body = entity._oid
            entry.source = ""
            entry.epoch = entity.epoch
            entry.user = str(attributes.get("user", ""))
            entry.bounds = NO_BOUNDS  # those of a ghost ignore the zone's borders
            self.expiring.pop(key, None)
            self.unpublished[entry.id] = self.unshared[entry.id] = entry
            if kind.is_avatar:
                self.players[entry.id] = Player(
                    entry, alone_since=now, own=_pack([]), ack=attributes["input_ack"]
                )
            if attributes["place"] == self.region.place:
                # Every transaction reads these strings, which stay in the CPU's cache if they are shared.
                attributes["zone"] = self.name
                attributes["place"] = self.region.place
        # `update_within_cell` recognizes the live object by this very `Ref`.
        entry.ref = key
        self._pack_changes(entry, attributes, route, kind.kind.visible)
        self.place(entry, now)
        return entry

    def update_within_cell(self, entity: Entity, changed: Set[str] | None, now: float) -> Entry | None:
        """Like `update`, for a known entity that is still in its bounds. Returns None for any other.

        `changed` has the visible fields that may have changed.
        """
        attributes = entity.__dict__
        key = attributes["entity_id"]
        entry = self.entries.get(key)
        if entry is None or not entry.body:
            return None
        if entry.ref is not key:
            return None  # a live object that was loaded again has a new `Ref`, and any field may differ
        if attributes["place"] != self.region.place:
            return None
        route = entry.route
        if attributes["route"] != route.data or entry.check_at <= now:
            route = read_route(attributes["route"])
            x, y = route.position(now)
            left, top, right, bottom = entry.bounds
            if not (left <= x < right and top <= y < bottom):
                return None
            self._schedule_check(entry, route.exit_time(left, top, right, bottom, now), route.speed)
        self._pack_changes(entry, attributes, route, changed)
        return entry

    def _pack_changes(
        self, entry: Entry, attributes: dict[str, Any], route: Route, changed: Set[str] | None
    ) -> None:
        """Update an entry's row, and an avatar's private fields. Unchanged groups of fields stay packed."""
        values = entry.values
        if changed:
            kind = entry.kind
            if not changed.isdisjoint(kind.public):
                values = b"".join(_pack_each(map(attributes.__getitem__, kind.public)))
            if kind.is_avatar and not changed.isdisjoint(kind.private):
                self.players[entry.id].own = _pack(list(map(attributes.__getitem__, kind.private)))
        if entry.set_row(route, values):
            self.unpublished[entry.id] = entry
            if entry.links:
                self.unshared[entry.id] = entry

    def show_projectile(self, key: str, kind: EntityKind, route: Route, values: bytes, now: float) -> Entry:
        """Add one of the zone's own projectiles, or change its route."""
        entry = self.entries.get(key) or self._add(key, kind, route)
        entry.set_row(route, values)
        self.unpublished[key] = self.unshared[key] = entry
        self.place(entry, now)
        return entry

    def update_ghost(self, row: GhostRow, source: str, now: float) -> None:
        """Add an entity of a neighbor in another group, or note its changes."""
        route = read_route(row.route)
        entry = self.entries.get(row.id) or self._add(row.id, self.world.kinds[row.kind], route)
        if not self._claim_ghost(entry, row.epoch, source, row.user):
            return
        # A ghost that was removed and returns with the same row has no bounds, and needs a cell again.
        if entry.set_row(route, row.values) or entry.bounds is NO_BOUNDS:
            self.unpublished[entry.id] = entry
            self.place(entry, now)

    def mirror(self, originals: Iterable[Entry], neighbor: Zone) -> None:
        """Like `update_ghost`, for a neighbor in this group, whose rows and cells the ghosts take over."""
        entries = self.entries
        unpublished = self.unpublished
        source = neighbor.name
        is_faster = neighbor._top_speed > self._top_speed
        for original in originals:
            key = original.id
            entry = entries.get(key) or self._add(key, original.kind, original.route)
            # A mirrored ghost has no bounds, because its original tracks the cell. One that has bounds was
            # placed here, for example as an own entry before its handover.
            if entry.bounds is not NO_BOUNDS or entry.source != source or entry.epoch != original.epoch:
                if not self._claim_ghost(entry, original.epoch, source, original.user):
                    continue
                entry.bounds = NO_BOUNDS
                entry.ref = original.ref
                self.moving.pop(key, None)
            if entry.row != original.row:
                entry.route = original.route
                entry.previous = original.previous
                entry.values = original.values
                entry.row = original.row
                entry.item = original.item
                entry.copy = None
                unpublished[key] = entry
                if is_faster and not entry.kind.flight:
                    self._top_speed = max(self._top_speed, original.route.speed)
            if entry.cell != original.cell:
                self._move(entry, original.cell)

    def _claim_ghost(self, entry: Entry, epoch: int, source: str, user: str) -> bool:
        """Record who owns a ghost, or return False if the zone has newer knowledge of it."""
        # After a handover from zone A to B, A's last report can arrive here after B's first.
        if entry.body or (epoch < entry.epoch and entry.cell != NOWHERE):
            return False
        entry.epoch = epoch
        entry.source = source
        entry.user = user
        self.expiring.pop(entry.id, None)
        return True

    def _add(self, key: str, kind: EntityKind, route: Route) -> Entry:
        # 0xb0 is MessagePack's header for a string of 16 bytes, the length of an ID.
        entry = self.entries[key] = Entry(key, kind, route, b"\xb0" + key.encode())
        return entry

    def remove(self, entry: Entry) -> None:
        """Take an entry out of the grid. It is forgotten once players have been told."""
        self._disown(entry)
        entry.source = ""
        entry.bounds = NO_BOUNDS
        self.moving.pop(entry.id, None)
        self.expiring.pop(entry.id, None)
        self._move(entry, NOWHERE)

    def hand_over(self, entry: Entry, destination: str, now: float) -> None:
        """Keep an entity that has gone to another zone as a ghost, until that zone reports it."""
        if entry.body:
            self._disown(entry)
            entry.epoch += 1
        else:
            # A ghost passes from one neighbor to another. Until the second reports it, nobody else tracks
            # its cell.
            self.place(entry, now)
        entry.source = destination
        entry.expires = now + HANDOVER_GRACE_S
        self.expiring[entry.id] = entry

    def _disown(self, entry: Entry) -> None:
        """Drop what only an own entry has: its body, AI updates, crossings and player."""
        if entry.body:
            if entry.is_asleep:
                self._end_sleep(entry)
            entry.body = 0
            entry.think_at = inf
            self.unshared[entry.id] = entry
            self.leaving.pop(entry.id, None)
            self.crossing.pop(entry.id, None)
            entry.crossings = ()
            entry.planned = None
            player = self.players.pop(entry.id, None)
            if player is not None:
                self.unbind(player)

    def take_events_ahead(self, key: str, place: str) -> list[ZoneEvent]:
        """Remove the `events_ahead` of an entity, and return those in the place where it has ended up."""
        events = [event for at, event in self.events_ahead if event.entity == key and at == place]
        self.events_ahead = [ahead for ahead in self.events_ahead if ahead[1].entity != key]
        return events

    def unbind(self, player: Player) -> None:
        """Stop taking inputs from a player's connection."""
        # The connection may control another player by now, who must keep it.
        if player.controller is not None and self.by_binding.get(player.controller.binding) is player:
            del self.by_binding[player.controller.binding]

    def end_publication(self) -> None:
        """Forget the changes and events that players have been sent."""
        published, self.unpublished = self.unpublished, {}
        for key, entry in published.items():
            if entry.cell == NOWHERE and key in self.unshared:
                # The neighbors have not been told of the removal. If the entity returned now, a new entry
                # would not know which of them have its ghost.
                self.unpublished[key] = entry
            elif entry.cell == NOWHERE:
                del self.entries[key]
        self.events.clear()
        self.own_events.clear()
        self.events_ahead = [ahead for ahead in self.events_ahead if ahead[1].entity in self.leaving]
        if not self.by_binding:
            self.visible = None

    # --- the grid ---

    @property
    def cells(self) -> Grid:
        """The grid of all entries but projectiles, which are in none."""
        return self._grid_of(Entity)

    def _grid_of(self, cls: Classes) -> Grid:
        if cls not in self._grid_of_class:
            grid: Grid = {}
            numbers = self.world.numbers_of(cls)
            for key, entry in self.entries.items():
                if entry.kind.number in numbers and entry.cell != NOWHERE:
                    grid.setdefault(entry.cell, {})[key] = entry
            for number in numbers:
                self._grids_of_kind[number].append(grid)
            self._grid_of_class[cls] = grid  # last, because the time limit may interrupt a query at any step
        return self._grid_of_class[cls]

    def advance(self, now: float) -> None:
        """Move the walking entities to their cells, and drop the ghosts that no zone has claimed."""
        for entry in [entry for entry in self.moving.values() if entry.check_at <= now]:
            self.place(entry, now)
        if self.expiring:
            for entry in [entry for entry in self.expiring.values() if entry.expires <= now]:
                self.remove(entry)

    def place(self, entry: Entry, now: float) -> None:
        """Put an entry into the cell of its position, and schedule the next check."""
        route = entry.route
        x, y = route.position(now)
        left, top, right, bottom = entry.bounds
        if not (left <= x < right and top <= y < bottom):
            size = self.cell_size
            column, row = floor(x / size), floor(y / size)
            left, top = column * size - CELL_HYSTERESIS, row * size - CELL_HYSTERESIS
            right, bottom = left + size + 2 * CELL_HYSTERESIS, top + size + 2 * CELL_HYSTERESIS
            if (cell := column * COLUMN + row) != entry.cell:
                self._move(entry, cell)
            region = self.region
            margin = HANDOVER_MARGIN
            is_inner = (
                region.left < left and region.top < top and right < region.right and bottom < region.bottom
            )
            # A cell at the border can reach beyond the margin. Clipping the bounds makes the next check
            # happen when the handover is due, even if the entity is still in this cell.
            if entry.body and not is_inner:
                left, top = max(left, region.left - margin), max(top, region.top - margin)
                right, bottom = min(right, region.right + margin), min(bottom, region.bottom + margin)
                if not region.holds(x, y):
                    self.leaving[entry.id] = entry
            entry.bounds = left, top, right, bottom
        self._schedule_check(entry, route.exit_time(left, top, right, bottom, now), route.speed)

    def _schedule_check(self, entry: Entry, exit_time: float, speed: float) -> None:
        if speed > self._top_speed and not entry.kind.flight:
            self._top_speed = speed
        entry.check_at = exit_time
        if exit_time < inf:
            self.moving[entry.id] = entry
        else:
            self.moving.pop(entry.id, None)

    def take_leaving(self) -> list[Entry]:
        """Empty `leaving`. The next update of each of its entries checks the position again."""
        entries = list(self.leaving.values())
        for entry in entries:
            entry.check_at = -inf
        self.leaving.clear()
        return entries

    def _move(self, entry: Entry, cell: int) -> None:
        """Change the cell of an entry in all grids, and wake the sleepers that an avatar now sees."""
        if was_asleep := entry.is_asleep:
            self._end_sleep(entry)
        key = entry.id
        before = entry.cell
        entry.cell = cell
        self.unpublished[key] = entry
        if entry.body:
            self.unshared[key] = entry
        for grid in self._grids_of_kind[entry.kind.number]:
            if before != NOWHERE:
                entries = grid[before]
                del entries[key]
                if not entries:
                    del grid[before]
            if cell in grid:
                grid[cell][key] = entry
            elif cell != NOWHERE:
                grid[cell] = {key: entry}
        # A sleeping entity still follows its route, and may have walked into view.
        if was_asleep and not self.sleep_if_unseen(entry):
            self.schedule_think(entry, 0.0)
        if self._asleep and entry.kind.is_avatar:
            # These cells were out of view before the step, and are in view now.
            for offset in out_of_view(cell, before):
                if cell + offset in self._asleep:
                    for sleeper in list(self._asleep[cell + offset].values()):
                        self.schedule_think(sleeper, 0.0)

    # --- AI updates ---

    def is_watched(self, cell: int) -> bool:
        """Whether an avatar, which may be a ghost, sees a cell."""
        avatars = self._avatars
        for offset in _NEAREST_FIRST:  # noqa: SIM110 (a generator takes three times as long)
            if cell + offset in avatars:
                return True
        return False

    def sleep_if_unseen(self, entry: Entry) -> bool:
        """If no avatar sees an entity, postpone its AI update until one does, and return True."""
        if self.is_watched(entry.cell):
            return False
        entry.think_at = 0.0
        entry.is_asleep = True
        self._asleep.setdefault(entry.cell, {})[entry.id] = entry
        return True

    def _end_sleep(self, entry: Entry) -> None:
        entry.is_asleep = False
        del self._asleep[entry.cell][entry.id]
        if not self._asleep[entry.cell]:
            del self._asleep[entry.cell]

    def schedule_think(self, entry: Entry, due: float) -> None:
        """Let an entity think at the first tick from `due` on."""
        if entry.is_asleep:
            self._end_sleep(entry)
        entry.think_at = due
        heappush(self.think_queue, (due, entry.id))

    # --- queries ---

    def neighbors(
        self,
        key: str,
        point: Point,
        cls: Classes,
        radius: float,
        limit: int | None,
        now: float,
        present: float,
    ) -> list[Entity]:
        """Return up to `limit` entities of a class within `radius` of a point, nearest first, without the
        entity `key`. `now` is the time of the handler, which may be behind the `present`.
        """
        grid = self._grid_of_class.get(cls) or self._grid_of(cls)
        if not grid:
            return []
        x, y = point
        # Entities may have walked this far out of their cells, or, for a time in the past, into them.
        drift = self._top_speed * (present - (now if now < self.placed_at else self.placed_at))
        reach = radius + _CELL_SLACK + (drift if drift < self._max_drift else self._max_drift)
        size = self.cell_size
        found = []
        first = floor((x - reach) / size) * COLUMN + floor((y - reach) / size)
        for offset in _BLOCKS[floor((x + reach) / size) * COLUMN + floor((y + reach) / size) - first]:
            if first + offset in grid:
                for entry in grid[first + offset].values():
                    route = entry.route if now >= entry.route.start else entry.route_at(now)
                    distance = dist(route.destination, point)
                    # Most walkers cannot be in range on the rest of their way, which saves their position.
                    if (
                        now < route.end
                        and distance - route.speed * (route.end - now) < radius + ROUNDING_TILES
                    ):
                        distance = dist(route.position(now), point)
                    if distance <= radius and entry.id != key:
                        found.append((distance, entry))
        copies = []
        if found:
            found.sort(key=_first)
            for _, entry in found[:limit]:
                copies.append(entry.read_only_copy(self.region.place, now))
        return copies

    def finds_large(self, cls: Classes) -> bool:
        """Whether a class includes entities that cover more than one tile."""
        if cls not in self._finds_large:
            sizes = {self.world.kinds[number].declared.size for number in self.world.numbers_of(cls)}
            self._finds_large[cls] = not sizes <= {None, ONE_SQUARE}
        return self._finds_large[cls]

    def neighbors_by_footprint(
        self,
        entity: Entity,
        point: Point,
        cls: Classes,
        radius: float,
        limit: int | None,
        now: float,
        present: float,
    ) -> list[Entity]:
        """Like `neighbors`, but slower, because it measures between the nearest tiles of both entities."""
        found = []
        size = entity.DECLARATION.size
        for entry in self.entries_around(
            cls, point, radius + self.world.overhang, present - min(now, self.placed_at)
        ):
            line = nearest_squares(point, size, entry.route_at(now).position(now), entry.kind.declared.size)
            if (distance := dist(*line)) <= radius and entry.id != entity.entity_id:
                found.append((distance, entry))
        found.sort(key=_first)
        return [entry.read_only_copy(self.region.place, now) for _, entry in found[:limit]]

    def entries_around(self, cls: Classes, point: Point, radius: float, past_s: float) -> list[Entry]:
        """Return at least those entries of a class that have recently been within `radius` of a point."""
        grid = self._grid_of(cls)
        declared = self.world.declared
        size = self.cell_size
        x, y = point
        drift = self._top_speed * (past_s + 1 / declared.hz)  # the cells of ghosts are a tick old
        reach = radius + _CELL_SLACK + min(drift, declared.zone_size)
        top, bottom = floor((y - reach) / size), floor((y + reach) / size) + 1
        entries: list[Entry] = []
        for column in range(floor((x - reach) / size), floor((x + reach) / size) + 1):
            for cell in range(column * COLUMN + top, column * COLUMN + bottom):
                if cell in grid:
                    entries += grid[cell].values()
        return entries

    def avatar_cells(self) -> Set[int]:
        """Return the cells that have an avatar, which may be a ghost."""
        return self._avatars.keys()

    def avatar_positions(self, now: float) -> list[tuple[float, float]]:
        """Return the position of one avatar, which may be a ghost, in each cell that has any."""
        return [next(iter(entries.values())).route.position(now) for entries in self._avatars.values()]

    def watched(self, cells: Collection[int]) -> list[int]:
        """Return those of some cells that an avatar sees."""
        if len(cells) <= len(self._avatars):
            return list(filter(self.is_watched, cells))
        return list({cell + offset for cell in self._avatars for offset in AROUND if cell + offset in cells})

    def check_invariants(self) -> None:
        """Assert that the grids agree with the entries."""
        placed = {key: entry.cell for key, entry in self.entries.items() if entry.cell != NOWHERE}
        in_grid = {key: cell for key, cell in placed.items() if not self.entries[key].kind.flight}
        assert self.flights.keys() <= placed.keys()
        assert in_grid == {key: cell for cell, entries in self.cells.items() for key in entries}
        assert all(key in placed for key, entry in self.entries.items() if entry.body)
        asleep = {key: entry.cell for key, entry in self.entries.items() if entry.is_asleep}
        assert asleep == {key: cell for cell, entries in self._asleep.items() for key in entries}
        self.check_entries(())

    def check_entries(self, keys: Iterable[str]) -> None:
        """Like `check_invariants`, for the avatars and the entries with these IDs."""
        for key in keys:
            entry = self.entries.get(key)
            if entry is not None and entry.cell != NOWHERE and not entry.kind.flight:
                assert key in self.cells.get(entry.cell, ()), key
        assert not self.watched(self._asleep)
        avatars = {key for entries in self._avatars.values() for key in entries if entries[key].body}
        assert avatars == self.players.keys()
        assert all(self.players.get(player.entry.id) is player for player in self.by_binding.values())


def out_of_view(cell: int, other: int) -> tuple[int, ...]:
    """Return the offsets from `cell` of the cells that are seen from there, but not from `other`."""
    return () if cell == NOWHERE else _BEHIND.get(other - cell, AROUND)
