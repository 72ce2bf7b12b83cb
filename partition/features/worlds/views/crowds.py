"""Selects what a player is sent when its news exceeds the byte budget.

The credit goes to these in turn, and each leaves a part of it to the next:

1. Events, the nearest first. The others are dropped.
2. *Urgent* rows, which changed while their entities were among the avatar's nearest.
3. Other rows of the backlog, the nearest first.
4. The whole backlog in round-robin order, so that every row is sent eventually.

Events get about a third of the budget, and the nearest entities are 35 to 70. The player's own avatar and
removals never wait.

Nothing is sorted per player: distance is measured in widening squares, each of which is a mask.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable
from functools import reduce
from itertools import accumulate
from operator import and_, or_
from statistics import median_low
from typing import Final

from connserver.world.places import Point
from partition.features.worlds.entries import Player
from partition.features.worlds.views.interest import VisibleEntities, VisibleEvents, slots_in

REACHES: Final = (1.25, 1.75, 2.25, 2.75, 3.5, 4.5, 6, 8, 11, 16)
"""How many tiles each square extends from the avatar."""

NEIGHBORS: Final = 34
"""A square with this many entities covers the nearest 20, and its changes go first. Idle entities, such as
scenery, do not count. Changes are urgent among twice as many, because neighbors move apart during a tick,
unless the entity has also changed in the last RESTLESS_TICKS: those would leave little for the rest.
"""
RESTLESS_TICKS: Final = 4

STEPS_PER_TILE: Final = 4
"""The precision of the squares."""

URGENT_PART: Final = 0.7
NEAREST_PART: Final = 0.2
"""The part of the remaining credit that the second and the third step can take."""

LARGE_ROW: Final = 2
"""A row of n times this multiple of the median size is in the squares only at every n-th tick, or it would
delay many others.
"""

FAIR_EVENT_BYTES: Final = 256
"""What an entity emits beyond this in one tick comes last, so that it cannot drown out the others."""


class _Axis(dict[int, list[int]]):
    """Maps a coordinate to the masks of what is within each reach of it, and finally at any distance."""

    def __init__(self, masks: dict[int, int]) -> None:
        self._coordinates = sorted(masks)
        self._before = [0, *accumulate(map(masks.__getitem__, self._coordinates), or_)]

    def __missing__(self, center: int) -> list[int]:
        spans = self[center] = [
            self._before[bisect_left(self._coordinates, center - reach * STEPS_PER_TILE)]
            ^ self._before[bisect_right(self._coordinates, center + reach * STEPS_PER_TILE)]
            for reach in REACHES
        ] + self._before[-1:]
        return spans


class _Squares:
    """Finds the slots that are near a point."""

    def __init__(self, positions: Iterable[tuple[int, Point]]) -> None:
        by_x, by_y = defaultdict[int, int](int), defaultdict[int, int](int)
        for slot, (x, y) in positions:
            by_x[int(x * STEPS_PER_TILE)] |= 1 << slot
            by_y[int(y * STEPS_PER_TILE)] |= 1 << slot
        self._x, self._y = _Axis(by_x), _Axis(by_y)

    def around(self, x: float, y: float) -> Iterable[int]:
        """Return a mask for each of REACHES, and one of everything."""
        return map(and_, self._x[int(x * STEPS_PER_TILE)], self._y[int(y * STEPS_PER_TILE)])


class _Selection:
    """Takes items until their total `size` reaches a limit. The methods return the rest of their mask.

    The last item may exceed the limit, or a large one would never be sent.
    """

    __slots__ = ("_items", "size", "taken")

    def __init__(self, items: list[bytes]) -> None:
        self._items = items
        self.taken: list[bytes] = []
        self.size = 0

    def take_nearest(self, mask: int, squares: Iterable[int], limit: int) -> int:
        """Take from one square after the other."""
        for square in squares:
            if not mask or self.size >= limit:
                break
            if inside := mask & square:
                mask ^= inside ^ self._take(inside, limit)
        return mask

    def take_in_turn(self, mask: int, cursor: int, limit: int) -> tuple[int, int]:
        """Take the slots below `cursor`, and then start again from the top. Also returns the next cursor."""
        below = mask & ((1 << cursor) - 1)
        if rest := below and self._take(below, limit):
            return mask ^ below ^ rest, rest.bit_length()
        rest = self._take(mask ^ below, limit)
        return rest, rest.bit_length()

    def _take(self, mask: int, limit: int) -> int:
        items = self._items
        taken = self.taken
        size = self.size
        while mask and size < limit:
            slot = mask.bit_length() - 1
            mask ^= 1 << slot
            item = items[slot]
            taken.append(item)
            size += len(item)
        self.size = size
        return mask


class Crowd:
    """The selections of one tick of one zone."""

    def __init__(
        self, players: list[Player], entities: VisibleEntities, events: VisibleEvents, now: float
    ) -> None:
        self._now = now
        self._rows = entities.items
        self._events = events.items
        self._changed = entities.changes[-1]
        recent = reduce(or_, entities.changes)
        self._restless = reduce(or_, [*entities.changes][-1 - RESTLESS_TICKS : -1], 0)
        active = reduce(or_, [player.backlog | player.view & recent for player in players])
        sizes = {slot: len(self._rows[slot]) for slot in slots_in(active)}
        large = LARGE_ROW * median_low(sizes.values() or [0])
        positions = []
        for slot, size in sizes.items():
            if size >= 2 * large:
                if (entities.ticks + slot) % (size // large):
                    continue
                self._changed |= 1 << slot  # it may have changed between its turns
            positions.append((slot, entities.entries[slot].route.position(now)))
        self._row_squares = _Squares(positions)
        self._event_squares = _Squares(enumerate((event.x, event.y) for event in events.events))
        self._excess_events = 0
        emitted = Counter[str]()
        for slot, event in reversed(list(enumerate(events.events))):
            emitted[event.entity] += len(event.data)
            self._excess_events |= (emitted[event.entity] > FAIR_EVENT_BYTES) << slot

    def select_rows(self, player: Player, credit: int) -> list[bytes]:
        """Take rows out of a player's backlog."""
        if credit <= 0:
            return []
        squares = list(self._row_squares.around(*player.entry.route.position(self._now)))
        inner = bisect_left(squares, NEIGHBORS, 0, len(REACHES), key=int.bit_count)
        outer = bisect_left(squares, 2 * NEIGHBORS, inner, len(REACHES), key=int.bit_count)
        near = squares[inner] | squares[outer] & ~self._restless
        urgent = (player.urgent | self._changed & near) & player.backlog
        selection = _Selection(self._rows)
        limit = int(credit * URGENT_PART)
        closest = urgent & squares[inner]
        rest, player.urgent_cursor = selection.take_in_turn(closest, player.urgent_cursor, limit)
        rest |= selection.take_nearest(urgent ^ closest, squares[inner + 1 :], limit)

        limit = selection.size + int((credit - selection.size) * NEAREST_PART)
        rest |= selection.take_nearest(player.backlog ^ urgent, squares, limit)

        limit = max(credit, selection.size + 1)  # one row, even if the other steps have used up the credit
        player.backlog, player.cursor = selection.take_in_turn(rest, player.cursor, limit)
        player.urgent = urgent & player.backlog
        return selection.taken

    def select_events(self, player: Player, events: int, credit: int) -> tuple[int, int]:
        """Return some of a mask of events, and their size."""
        x, y = player.entry.route.position(self._now)
        selection = _Selection(self._events)
        excess = events & self._excess_events
        dropped = selection.take_nearest(events ^ excess, self._event_squares.around(x, y), credit)
        dropped |= excess and selection.take_nearest(excess, self._event_squares.around(x, y), credit)
        return events ^ dropped, selection.size
