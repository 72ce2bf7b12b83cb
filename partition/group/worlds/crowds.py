"""Selects what a player is sent when its queues exceed the byte budget.

Events get a part of the credit, and those that do not fit are dropped. Rows are taken from widening *rings*
of the nearest entities, and finally from the whole view. Each ring leaves a part of the credit to the next,
and serves the rows that have waited longest, so every row is sent eventually.

This module needs the `world` extra.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from functools import cached_property
from typing import Final, Generic, TypeVar

import numpy as np

from partition.group.worlds.entries import Player
from partition.group.worlds.interest import TYPICAL_ITEM_BYTES
from partition.group.worlds.zone import AROUND, Zone

K = TypeVar("K")

EVENTS_PART: Final = 0.35
"""The part of the credit that events can take while rows wait."""

RINGS: Final = (32, 80)
"""How many of the nearest active entities each ring has."""

RING_PART: Final = 0.7
"""The part of the remaining credit that a ring can take."""

ACTIVE_S: Final = 5.0
"""An entity that has not changed for this long is in no ring, so that scenery does not fill them."""

SPOTS_PER_CELL: Final = 6
"""Along each axis. The players in one *spot* share the ranking of what is nearest."""


class _Ranking(Generic[K]):
    """Orders keys by their weighted distance from a spot. Points are complex numbers."""

    def __init__(self, candidates: list[tuple[K, complex, float]], limit: int | None = None) -> None:
        keys, points, weights = zip(*candidates, strict=True) if candidates else ((), (), ())
        self._keys, self._points, self._weights = np.array(keys, object), np.array(points), np.array(weights)
        self._limit = limit
        self._by_spot: dict[complex, list[K]] = {}

    def nearest(self, spot: complex) -> list[K]:
        """Return the first `limit` keys."""
        if spot not in self._by_spot:
            ranks = (abs(self._points - spot) + 1) * self._weights
            self._by_spot[spot] = self._keys[ranks.argsort()[: self._limit]].tolist()
        return self._by_spot[spot]


class Crowd:
    """The selections of one tick of one zone."""

    def __init__(self, zone: Zone, now: float) -> None:
        self._zone = zone
        self._now = now
        self._active: dict[int, list[tuple[str, complex, float]]] = {}
        self._views: dict[int, _Ranking[str]] = {}

    def select(self, player: Player, credit: float) -> tuple[dict[str, bytes], dict[int, bytes]]:
        """Take rows and events out of a player's queues. The last may overdraw the credit."""
        (x, y), step = player.entry.route.position(self._now), self._zone.cell_size / SPOTS_PER_CELL
        spot = complex(x // step + 0.5, y // step + 0.5) * step
        rows: dict[str, bytes] = {}
        events: dict[int, bytes] = {}
        if player.events:
            audible = filter(player.events.__contains__, self._events.nearest(spot))
            credit -= _take(player.events, audible, events, credit * EVENTS_PART)
            events = dict(sorted(events.items()))
            player.events.clear()
        queue, nearest = player.rows, self._view_from(player.cell).nearest(spot)
        for size in RINGS:
            waiting: Iterable[str] = [*filter(queue.__contains__, nearest[:size])]
            if sum(map(len, map(queue.__getitem__, waiting))) > credit * RING_PART:
                waiting = filter(set(waiting).__contains__, queue)
            credit -= _take(queue, waiting, rows, credit * RING_PART)
        _take(queue, queue, rows, credit)
        return rows, events

    @cached_property
    def _events(self) -> _Ranking[int]:
        """The more an entity emits, the lower its events rank, so that it cannot drown out others."""
        emitted, candidates = Counter[str](), []
        for index, event in enumerate(self._zone.events):
            emitted[event.entity] += len(event.data)
            candidates.append((index, complex(event.x, event.y), _weight(emitted[event.entity])))
        return _Ranking(candidates)

    def _view_from(self, cell: int) -> _Ranking[str]:
        if cell not in self._views:
            candidates = [each for offset in AROUND for each in self._active_in(cell + offset)]
            self._views[cell] = _Ranking(candidates, RINGS[-1])
        return self._views[cell]

    def _active_in(self, cell: int) -> list[tuple[str, complex, float]]:
        if cell not in self._active:
            self._active[cell] = [
                (entry.id, complex(*entry.route.position(self._now)), _weight(len(entry.item)))
                for entry in self._zone.cells.get(cell, {}).values()
                if self._now - entry.changed_at < ACTIVE_S
            ]
        return self._active[cell]


def _weight(size: int) -> float:
    """Large items count as farther away, so that a few of them do not delay many small ones."""
    return max(size / TYPICAL_ITEM_BYTES, 1.0)


def _take(queue: dict[K, bytes], keys: Iterable[K], taken: dict[K, bytes], credit: float) -> int:
    """Move items from `queue` to `taken` until they have used up the credit, and return their size."""
    size, limit, moved = 0, int(credit), []
    for key in keys:
        if size >= limit:
            break
        item = taken[key] = queue[key]
        size += len(item)
        moved.append(key)
    for key in moved:
        del queue[key]
    return size
