"""One zone in memory: a grid with its entities and the ghosts of its neighbors'.

The zone has one entry per ID, so an entity that crosses a border neither doubles nor flickers: its own entity
beats a ghost, and one that leaves stays as a ghost.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable
from heapq import heappush
from itertools import product
from math import floor, hypot, inf
from operator import itemgetter
from typing import TYPE_CHECKING, Final, TypeAlias

from connserver.protocol.packing import reusable_item_packer, reusable_packer
from connserver.protocol.routes import Route, read_route
from connserver.world import Entity
from connserver.world.declarations import CELL_HYSTERESIS, HANDOVER_MARGIN, VIEW_CELLS
from connserver.world.entity import MAX_SPEED
from partition.callbacks.world_table import EntityKind, WorldKind
from partition.group.messaging.operations import Binding, ZoneEvent
from partition.group.worlds.entries import NOWHERE, Entry, Player
from partition.group.worlds.layout import Region

if TYPE_CHECKING:
    from partition.group.worlds.ghosts import Borders
    from partition.group.worlds.population import Population

COLUMN: Final = 1 << 16
"""A cell's number is `column * COLUMN + row`, so that the cells around it are at fixed offsets."""

_STEPS = range(-VIEW_CELLS, VIEW_CELLS + 1)
AROUND: Final = tuple(dx * COLUMN + dy for dx in _STEPS for dy in _STEPS)
IN_VIEW: Final = frozenset(AROUND)
"""The offsets of the cells that a player sees."""

_NEAREST_FIRST: Final = tuple(
    dx * COLUMN + dy for dx, dy in sorted(product(_STEPS, _STEPS), key=lambda step: hypot(*step))
)
_BEHIND: Final = {
    step: tuple(offset for offset in AROUND if offset - step not in IN_VIEW)
    for step in {first + second for first in AROUND for second in AROUND}
}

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
        self.cell_size = world.declared.cell_size
        self.used_at = now
        self.awake_until = 0.0
        self.busy_s = 0.0
        """The time that its ticks and inputs have taken since `load` was computed."""
        self.load = 0.0
        """The fraction of one core that it has taken in the last second."""

        self.entries: dict[str, Entry] = {}
        self._grid_of_class = _grids_by_class(world)
        self._grids_of_kind = [
            list({id(grid): grid for grid in map(self._grid_of_class.__getitem__, kind.cls.__mro__)}.values())
            for kind in world.kinds
        ]
        self.cells = self._grid_of_class[Entity]
        self._avatars = self._grid_of_class[world.avatar.cls]
        self._sleeping_cells: set[int] = set()
        """The cells that may have an entry that `is_asleep`."""
        self.moving: dict[str, Entry] = {}
        """The entries that may leave their bounds."""
        self.crossing: dict[str, Entry] = {}
        """The entries that have `crossings`."""
        self.expiring: dict[str, Entry] = {}
        self.leaving: dict[str, Entry] = {}
        """Own entities that have walked beyond the margin."""
        self.think_queue: list[tuple[float, str]] = []
        """A heap of (`think_at`, ID), which also has outdated items."""

        self.players: dict[str, Player] = {}
        self.by_binding: dict[Binding, Player] = {}
        self.subscribers: defaultdict[int, list[Player]] = defaultdict(list)
        """The connected players who see each cell."""
        self.unpublished: dict[str, Entry] = {}
        """The entries that have changed since the last frames."""
        self.unshared: dict[str, Entry] = {}
        """The own entries that have changed since the neighbors were last told."""
        self.events: list[ZoneEvent] = []
        self.published_at = now
        self.borders: Borders | None = None
        self.population: Population | None = None
        self._slack = CELL_HYSTERESIS + min(MAX_SPEED / world.declared.hz, 2.0)
        """How far outside its cell an entity can be between two ticks."""

    def cell_at(self, x: float, y: float) -> int:
        """Return the cell that contains a point."""
        return floor(x / self.cell_size) * COLUMN + floor(y / self.cell_size)

    # --- entries ---

    def update(self, entity: Entity, kind: EntityKind, now: float) -> Entry:
        """Add one of the zone's own entities, or note its changes."""
        attributes = entity.__dict__
        key, route = attributes["entity_id"], read_route(attributes["route"])
        entry = self.entries.get(key) or self._add(str(key), kind, route)
        is_new = not entry.body
        if is_new:
            entry.body, entry.source, entry.epoch = entity._oid, "", entity.epoch
            entry.user = str(attributes.get("user", ""))
            entry.bounds = inf, inf, -inf, -inf  # those of a ghost ignore the zone's borders
            self.expiring.pop(key, None)
        values = b"".join(_pack_each(map(attributes.__getitem__, kind.public)))
        if entry.set_row(kind, route, values) or is_new:
            self.unpublished[entry.id] = self.unshared[entry.id] = entry
            self.place(entry, now)
        if kind.is_avatar:
            player = self.players.get(key) or self.players.setdefault(
                entry.id, Player(entry, alone_since=now)
            )
            player.own = _pack([attributes[name] for name in kind.private])
            player.ack = attributes["input_ack"]
        return entry

    def update_ghost(
        self,
        key: str,
        epoch: int,
        source: str,
        user: str,
        kind: EntityKind,
        route: Route,
        values: bytes,
        now: float,
    ) -> None:
        """Add a neighbor's entity or note its changes, unless the zone has newer knowledge of it."""
        entry = self.entries.get(key) or self._add(key, kind, route)
        if entry.body or (epoch < entry.epoch and entry.cell != NOWHERE):
            return
        entry.epoch, entry.source, entry.user = epoch, source, user
        self.expiring.pop(key, None)
        if entry.set_row(kind, route, values) or entry.cell == NOWHERE:
            self.unpublished[key] = entry
            self.place(entry, now)

    def _add(self, key: str, kind: EntityKind, route: Route) -> Entry:
        entry = self.entries[key] = Entry(key, kind, route)
        return entry

    def remove(self, entry: Entry) -> None:
        """Take an entry out of the grid. It is forgotten once players have been told."""
        self._disown(entry)
        entry.source, entry.bounds = "", (inf, inf, -inf, -inf)
        self.moving.pop(entry.id, None)
        self.expiring.pop(entry.id, None)
        self._move(entry, NOWHERE)

    def hand_over(self, entry: Entry, destination: str, now: float) -> None:
        """Keep an entity that has gone to another zone as a ghost, until that zone reports it."""
        self._disown(entry)
        entry.source, entry.epoch, entry.expires = destination, entry.epoch + 1, now + HANDOVER_GRACE_S
        self.expiring[entry.id] = entry

    def _disown(self, entry: Entry) -> None:
        if entry.body:
            entry.body, entry.think_at, entry.is_asleep = 0, inf, False
            self.unshared[entry.id] = entry
            self.leaving.pop(entry.id, None)
            self.crossing.pop(entry.id, None)
            entry.crossings, entry.planned = (), None
            player = self.players.pop(entry.id, None)
            if player is not None:
                self.unbind(player)

    def unbind(self, player: Player) -> None:
        """Stop taking inputs from a player's connection, and queueing news for it."""
        self.subscribe(player, NOWHERE)
        if player.controller is not None and self.by_binding.get(player.controller.binding) is player:
            del self.by_binding[player.controller.binding]

    def subscribe(self, player: Player, cell: int) -> None:
        """Subscribe a player to the cells around `cell`, instead of its former ones."""
        subscribers, before, player.cell = self.subscribers, player.cell, cell
        for offset in out_of_view(before, cell):
            subscribers[before + offset].remove(player)
        for offset in out_of_view(cell, before):
            subscribers[cell + offset].append(player)

    def end_publication(self) -> None:
        """Forget the changes and events that players have been sent."""
        published, self.unpublished = self.unpublished, {}
        for key, entry in published.items():
            entry.published_cell = entry.cell
            if entry.cell == NOWHERE and key in self.unshared:
                self.unpublished[key] = entry  # a new entry would not know which neighbors have the ghost
            elif entry.cell == NOWHERE:
                del self.entries[key]
        self.events.clear()

    # --- the grid ---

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
        x, y = entry.x, entry.y = route.position(now)
        left, top, right, bottom = entry.bounds
        if not (left <= x < right and top <= y < bottom):
            left, top, right, bottom = entry.bounds = self._bounds_at(x, y, is_own=bool(entry.body))
            if (cell := self.cell_at(x, y)) != entry.cell:
                self._move(entry, cell)
            if entry.body and not self.region.holds(x, y):
                self.leaving[entry.id] = entry
        check_at = route.exit_time(left, top, right, bottom, now)
        if check_at == inf:
            self.moving.pop(entry.id, None)
        else:
            self.moving[entry.id], entry.check_at = entry, check_at

    def _bounds_at(self, x: float, y: float, *, is_own: bool) -> tuple[float, float, float, float]:
        size, region = self.cell_size, self.region
        left, top = floor(x / size) * size - CELL_HYSTERESIS, floor(y / size) * size - CELL_HYSTERESIS
        right, bottom = left + size + 2 * CELL_HYSTERESIS, top + size + 2 * CELL_HYSTERESIS
        if not is_own:
            return left, top, right, bottom
        margin = HANDOVER_MARGIN
        return (
            max(left, region.left - margin),
            max(top, region.top - margin),
            min(right, region.right + margin),
            min(bottom, region.bottom + margin),
        )

    def _move(self, entry: Entry, cell: int) -> None:
        before, entry.cell = entry.cell, cell
        self.unpublished[entry.id] = entry
        if entry.body:
            self.unshared[entry.id] = entry
        for grid in self._grids_of_kind[entry.kind.number]:
            if before != NOWHERE:
                del grid[before][entry.id]
                if not grid[before]:
                    del grid[before]
            if cell != NOWHERE:
                grid.setdefault(cell, {})[entry.id] = entry
        if entry.is_asleep and not self.sleep_if_unseen(entry):
            self.schedule_think(entry, 0.0)
        if self._sleeping_cells and entry.kind.is_avatar:
            for offset in out_of_view(cell, before):
                if cell + offset in self._sleeping_cells:
                    self._wake_cell(cell + offset)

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
        entry.think_at, entry.is_asleep = 0.0, True
        self._sleeping_cells.add(entry.cell)
        return True

    def _wake_cell(self, cell: int) -> None:
        self._sleeping_cells.remove(cell)
        for entry in self.cells.get(cell, {}).values():
            if entry.is_asleep:
                self.schedule_think(entry, 0.0)

    def schedule_think(self, entry: Entry, due: float) -> None:
        """Let an entity think at the first tick from `due` on."""
        entry.think_at, entry.is_asleep = due, False
        heappush(self.think_queue, (due, entry.id))

    # --- queries ---

    def neighbors(
        self, key: str, x: float, y: float, cls: type[Entity], radius: float, limit: int | None, now: float
    ) -> list[Entity]:
        """Return up to `limit` entities of a class within `radius` of a point, nearest first, without the
        entity `key`.
        """
        grid = self._grid_of_class.get(cls)
        if not grid:
            return []
        size, reach, found = self.cell_size, radius + self._slack, []
        top, bottom = floor((y - reach) / size), floor((y + reach) / size) + 1
        for column in range(floor((x - reach) / size), floor((x + reach) / size) + 1):
            for cell in range(column * COLUMN + top, column * COLUMN + bottom):
                if cell in grid:
                    for entry in grid[cell].values():
                        route = entry.route if now >= entry.route.start else entry.route_at(now)
                        other_x, other_y = route.position(now)
                        if (distance := hypot(other_x - x, other_y - y)) <= radius and entry.id != key:
                            found.append((distance, entry))
        if not found:
            return []
        found.sort(key=_first)
        return [entry.read_only_copy(self.region.place, now) for _, entry in found[:limit]]

    def avatar_positions(self, now: float) -> list[tuple[float, float]]:
        """Return the position of one avatar, which may be a ghost, in each cell that has any."""
        return [next(iter(entries.values())).route.position(now) for entries in self._avatars.values()]

    def watched(self, cells: Collection[int]) -> list[int]:
        """Return those of some cells that an avatar sees."""
        if len(cells) <= len(self._avatars):
            return list(filter(self.is_watched, cells))
        return list({cell + offset for cell in self._avatars for offset in AROUND if cell + offset in cells})

    def check_invariants(self) -> None:
        """Assert that the grids and the sleeping cells agree with the entries."""
        placed = {key: entry.cell for key, entry in self.entries.items() if entry.cell != NOWHERE}
        assert placed == {key: cell for cell, entries in self.cells.items() for key in entries}
        assert all(key in placed for key, entry in self.entries.items() if entry.body)
        assert all(entry.cell in self._sleeping_cells for entry in self.entries.values() if entry.is_asleep)
        self.check_entries(())

    def check_entries(self, keys: Iterable[str]) -> None:
        """Like `check_invariants`, for the avatars and the entries with these IDs."""
        for key in keys:
            entry = self.entries.get(key)
            assert entry is None or entry.cell == NOWHERE or key in self.cells.get(entry.cell, ()), key
        assert not self.watched(self._sleeping_cells)
        avatars = {key for entries in self._avatars.values() for key in entries if entries[key].body}
        assert avatars == self.players.keys()
        assert all(self.players.get(player.entry.id) is player for player in self.by_binding.values())


def out_of_view(cell: int, other: int) -> tuple[int, ...]:
    """Return the offsets from `cell` of the cells that are seen from there, but not from `other`."""
    return () if cell == NOWHERE else _BEHIND.get(other - cell, AROUND)


def _grids_by_class(world: WorldKind) -> dict[type, Grid]:
    """Return a grid for each class that a query can name. Classes with the same kinds share one."""
    kinds_of_class: defaultdict[type, list[int]] = defaultdict(list)
    for kind in world.kinds:
        for cls in kind.cls.__mro__:
            kinds_of_class[cls].append(kind.number)
    grids: dict[tuple[int, ...], Grid] = {}
    return {cls: grids.setdefault(tuple(kinds), {}) for cls, kinds in kinds_of_class.items()}
