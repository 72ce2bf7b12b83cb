"""Interest management: which entities and events are seen from a cell, and which entities have changed.

Each entity of a zone has a *slot*, and a set of entities is a *mask*: an integer with the bits of their
slots. What has entered, left or changed in a view is then a few operations on integers, whether the entities
have moved or the viewer has, and even a long backlog takes a few bytes. A tick's events have slots of their
own.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping
from heapq import heappop, heappush
from math import dist
from typing import Final

from connserver.world.declarations import VIEW_CELLS
from partition.features.worlds.entries import NOWHERE, Entry, Player
from partition.features.worlds.zone import COLUMN, Zone
from partition.messages.world_operations import ZoneEvent

RECENT_TICKS: Final = 20

_STEPS: Final = tuple(range(-VIEW_CELLS, VIEW_CELLS + 1))

_MARGIN: Final = (VIEW_CELLS + 1) * (COLUMN + 1)
"""Added to a cell, so that no column or row around it is negative, even if rounding has put it at -1."""


class Visible:
    """Packed `items` by slot. A cell sees those that are in the masks of both its column and its row."""

    def __init__(self, size: int) -> None:
        self.items: list[bytes] = []
        self.from_column, self.from_row = [0] * size, [0] * size

    def _toggle(self, bit: int, cell: int) -> tuple[int, int]:
        """Add a slot to a cell or take it out again, and return the cell's column and row."""
        column, row = coordinates = divmod(cell + _MARGIN, COLUMN)
        from_column, from_row = self.from_column, self.from_row
        farthest = column if column > row else row
        while len(from_row) <= farthest + VIEW_CELLS:
            from_column.append(0)
            from_row.append(0)
        for step in _STEPS:
            from_column[column + step] ^= bit
            from_row[row + step] ^= bit
        return coordinates


class VisibleEntities(Visible):
    """A zone's entities as of its last frames. The lists are indexed by slot."""

    def __init__(self) -> None:
        super().__init__(0)
        self.slots: dict[str, int] = {}
        self.entries: list[Entry] = []
        self.columns: list[int] = []
        self.rows: list[int] = []
        """With `columns`, each entity's cell, as indexes into `from_row` and `from_column`."""
        self.paths: list[bytes] = []
        """The packed items for a frame's `gone`."""
        self.changes: deque[int] = deque(maxlen=RECENT_TICKS)
        """For each recent tick, the mask of the items that have changed."""
        self.ticks = 0
        """How often `update` has run."""
        self._cells: list[int] = []
        self._free: list[int] = []
        """A heap, because low slots keep the masks short."""

    def update(self, entries: Mapping[str, Entry]) -> None:
        """Take the entries that have changed, moved or been removed."""
        slots = self.slots
        items = self.items
        cells = self._cells
        changed = 0
        freed = []
        for key, entry in entries.items():
            slot = slots.get(key)
            cell = entry.cell
            if slot is None:
                slot = slots[key] = self._add(entry)
            if entry.item is not items[slot]:
                items[slot] = entry.item
                changed |= 1 << slot
            if cell != cells[slot]:
                if cells[slot] != NOWHERE:
                    self._toggle(1 << slot, cells[slot])
                if cell != NOWHERE:
                    self.columns[slot], self.rows[slot] = self._toggle(1 << slot, cell)
                cells[slot] = cell
            if cell == NOWHERE:
                freed.append(slots.pop(key))
        for slot in freed:  # not earlier, because this tick's frames must report their entities as gone
            heappush(self._free, slot)
        self.changes.append(changed)
        self.ticks += 1

    def _add(self, entry: Entry) -> int:
        # The packed list ["near", ID].
        path = b"\x92\xa4near" + entry.packed_id
        if self._free:
            slot = heappop(self._free)
            self.entries[slot] = entry
            self.paths[slot] = path
            return slot
        self.entries.append(entry)
        self.paths.append(path)
        self.items.append(b"")
        self.columns.append(0)
        self.rows.append(0)
        self._cells.append(NOWHERE)
        return len(self.entries) - 1


class VisibleEvents(Visible):
    """The events of one tick by slot. The first has the highest, because masks are read from the top."""

    def __init__(self, zone: Zone, entities: VisibleEntities) -> None:
        super().__init__(len(entities.from_row))
        self.events = zone.events[::-1]
        self.with_radius = 0
        """The mask of the events that reach only the players within their radius."""
        self._own_events = zone.own_events
        self.emitted = dict.fromkeys(zone.own_events, 0)
        """By entity, the mask of its events. It has all the avatars that need `with_own`."""
        for slot, event in enumerate(self.events):
            self.emitted[event.entity] = self.emitted.get(event.entity, 0) | 1 << slot
            self.items.append(event.data)
            self._toggle(1 << slot, zone.cell_at(event.x, event.y))
            if event.radius:
                self.with_radius |= 1 << slot

    def with_own(self, player: Player, mask: int, now: float) -> int:
        """Return a mask in which the events of a player's avatar are exactly its `Zone.own_events`.

        After a teleport they are out of view, or came with the handover. After a walk across a border, the
        former zone shares events that it has already sent to the player.
        """
        key = player.entry.id
        own = self._own_events.get(key, [])
        in_view = mask & self.emitted[key]
        seen = [self.items[slot] for slot in slots_in(in_view)]
        if seen == own or (player.needs_shared_events and set(own) <= set(seen)):
            return mask
        mask ^= in_view
        x, y = player.entry.route.position(now)
        for data in reversed(own):  # in slots that no other player sees
            mask |= 1 << len(self.items)
            self.items.append(data)
            self.events.append(ZoneEvent(x, y, 0.0, data, key))
        return mask

    def reaching(self, player: Player, mask: int, now: float) -> int:
        """Return a mask without the events whose radius ends before a player's avatar."""
        position = player.entry.route.position(now)
        for slot in slots_in(mask & self.with_radius):
            event = self.events[slot]
            if dist(position, (event.x, event.y)) > event.radius and event.entity != player.entry.id:
                mask ^= 1 << slot
        return mask


def slots_in(mask: int) -> Iterator[int]:
    """Yield the slots in a mask, the highest first."""
    while mask:
        yield (slot := mask.bit_length() - 1)
        mask ^= 1 << slot
