"""Forms balanced teams from waiting parties. A solo player is a party of one.

Each party, the longest-waiting first, is the *anchor* of an attempt to fill a match with the nearest parties
inside its window. Only the anchor's window counts. If all had to agree, an outlier would starve in a busy
queue, where nobody else waits long enough for a wide window.

A window compares means, and reaches to both sides. `max_gap` is stricter: all players of a match must lie in
one *band*, which reaches from some player's rating, its *floor*, to `max_gap` above that.

Parties that are in *conflict*, because of a block, never share a match. Finding a set without conflicts is
the independent set problem, so the search is greedy, and can miss a match of more than two parties.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from functools import cache, lru_cache
from itertools import combinations, islice
from math import inf
from typing import Final, NamedTuple

BALANCING_ROUNDS: Final = 4
MAX_BANDS: Final = 4
"""How many full bands an anchor tries. One fails only because of conflicts, or a window below `max_gap`."""


class Party(NamedTuple):
    """Players who stay together. `rating` is their mean, and `window` the difference that they accept.

    `lowest` and `highest` are the ratings of single players, which matter only with a `max_gap`.
    """

    rating: float
    since: float
    size: int
    window: float
    ticket: int
    lowest: float = 0.0
    highest: float = 0.0


Team = list[Party]
Shape = tuple[int, ...]
"""The sizes of a team's parties."""


class Pool:
    """The parties that are not matched yet. None may be larger than a team. `conflicts` is by ticket."""

    def __init__(
        self,
        parties: Sequence[Party],
        teams: int,
        team_size: int,
        conflicts: Mapping[int, Set[int]] | None = None,
        max_gap: float = inf,
    ) -> None:
        self._max_gap = max_gap
        self._floors = sorted({party.lowest for party in parties})
        self._band_counts: dict[float, tuple[int, ...]] = {}
        self._conflicts = conflicts or {}
        self._teams = teams
        self._team_size = team_size
        self._anchors = sorted(parties, key=lambda party: party.since)
        self._by_size: dict[int, list[Party]] = {}
        for party in sorted(parties):
            self._by_size.setdefault(party.size, []).append(party)

    def matches(self) -> Iterator[list[Team]]:
        """Yield matches, and remove their parties from the pool."""
        matched: set[int] = set()
        for anchor in self._anchors:
            if anchor.ticket in matched:
                continue
            if teams := self._match(anchor):
                for party in (party for team in teams for party in team):
                    matched.add(party.ticket)
                    self._by_size[party.size].remove(party)
                self._band_counts.clear()
                yield _balance(teams)

    def highest(self) -> list[Party]:
        """Return the highest-rated parties of each size, as many as one match can use."""
        return [party for size, parties in self._by_size.items() for party in parties[-self._usable(size) :]]

    def _usable(self, size: int) -> int:
        """Return how many parties of this size fit into one match."""
        return self._teams * (self._team_size // size)

    def _match(self, anchor: Party) -> list[Team]:
        if self._max_gap == inf:
            return self._match_in_window(anchor)
        floors = list(islice(self._full_bands(anchor), MAX_BANDS))
        if not floors:
            return []
        teams = self._match_in_window(anchor)
        if not teams or _gap(teams) <= self._max_gap:
            return teams
        # The nearest parties are too far from each other, as 7 and 13 are around an anchor of 10.
        for floor in floors:
            band = Pool(self._band(floor), self._teams, self._team_size, self._conflicts)
            if teams := band._match_in_window(anchor):
                return teams
        return []

    def _full_bands(self, anchor: Party) -> Iterator[float]:
        """Yield the floors of the bands that contain the anchor, and enough parties for a match."""
        for floor in reversed(self._floors[: bisect_right(self._floors, anchor.lowest)]):
            if anchor.highest - floor > self._max_gap:
                return
            if _pack(self._count_band(floor), anchor.size, self._teams):
                yield floor

    def _count_band(self, floor: float) -> tuple[int, ...]:
        if floor not in self._band_counts:
            counts = [0] * (self._team_size + 1)
            for size, count in Counter(party.size for party in self._band(floor)).items():
                counts[size] = min(count, self._usable(size))
            self._band_counts[floor] = tuple(counts)
        return self._band_counts[floor]

    def _band(self, floor: float) -> list[Party]:
        return [
            party
            for parties in self._by_size.values()
            for party in parties
            if floor <= party.lowest and party.highest - floor <= self._max_gap
        ]

    def _match_in_window(self, anchor: Party) -> list[Team]:
        nearby: list[Party] = []
        counts = [0] * (self._team_size + 1)
        for size, parties in self._by_size.items():
            middle = bisect_left(parties, anchor)
            usable = self._usable(size)
            low = max(middle - usable, bisect_left(parties, (anchor.rating - anchor.window,)))
            high = min(middle + usable, bisect_left(parties, (anchor.rating + anchor.window, inf)))
            nearby += parties[low:high]
            counts[size] = min(high - low, usable)
        if not _pack(tuple(counts), anchor.size, self._teams):
            return []
        teams = self._fill(anchor, _by_distance(anchor, nearby))
        if not teams and self._conflicts:
            return self._match_around_conflicts(anchor)
        return teams

    def _match_around_conflicts(self, anchor: Party) -> list[Team]:
        """Try the whole window: the nearest parties first, and then those that exclude the fewest others."""
        excluded = self._conflicts.get(anchor.ticket, ())
        everyone = (party for parties in self._by_size.values() for party in parties)
        low, high = anchor.rating - anchor.window, anchor.rating + anchor.window
        _, *others = _by_distance(
            anchor,
            [party for party in everyone if low <= party.rating <= high and party.ticket not in excluded],
        )
        if teams := self._fill(anchor, [anchor, *others]):
            return teams
        others.sort(key=lambda party: len(self._conflicts.get(party.ticket, ())))
        return self._fill(anchor, [anchor, *others])

    def _fill(self, anchor: Party, candidates: Iterable[Party]) -> list[Team]:
        """Take candidates in order, of which the anchor is the first, until they fill all teams."""
        nearest: list[list[Party]] = [[] for _ in range(self._team_size + 1)]
        excluded: set[int] = set()
        free_seats = self._teams * self._team_size
        for party in candidates:
            if party.ticket in excluded or len(nearest[party.size]) == self._usable(party.size):
                continue
            excluded.update(self._conflicts.get(party.ticket, ()))
            nearest[party.size].append(party)
            free_seats -= party.size
            if free_seats > 0:
                continue
            # Enough players need not fit: three pairs cannot form two teams of three.
            if shapes := _pack(tuple(map(len, nearest)), anchor.size, self._teams):
                return [[nearest[size].pop(0) for size in shape] for shape in shapes]
        return []


def _gap(teams: list[Team]) -> float:
    parties = [party for team in teams for party in team]
    return max(party.highest for party in parties) - min(party.lowest for party in parties)


def _by_distance(anchor: Party, parties: list[Party]) -> list[Party]:
    return sorted(
        parties, key=lambda party: (party is not anchor, abs(party.rating - anchor.rating), party.since)
    )


@lru_cache(maxsize=4096)
def _pack(counts: tuple[int, ...], anchor_size: int, teams: int) -> tuple[Shape, ...]:
    """Fill all teams from `counts[size]` parties of each size, or return nothing.

    This is bin packing. The greedy choice finds every solution for teams of up to five.
    """
    team_size = len(counts) - 1
    unused = list(counts)
    if sum(size * count for size, count in enumerate(counts)) < teams * team_size:
        return ()
    packed: list[Shape] = []
    for _ in range(teams):
        for shape in _shapes(team_size):
            if not packed and anchor_size not in shape:
                continue  # the first team is the anchor's
            if all(unused[size] >= shape[size] for size in shape):
                packed.append(tuple(shape.elements()))
                unused = [count - shape[size] for size, count in enumerate(unused)]
                break
        else:
            return ()
    return tuple(packed)


@cache
def _shapes(team_size: int) -> list[Counter[int]]:
    """Return all ways to fill a team. Solo players fit any gap, so the ways that need fewest come first."""

    def split(seats: int, largest: int) -> list[Shape]:
        if not seats:
            return [()]
        sizes = range(min(seats, largest), 0, -1)
        return [(size, *rest) for size in sizes for rest in split(seats - size, size)]

    return sorted(map(Counter, split(team_size, team_size)), key=lambda shape: shape[1])


def _balance(teams: list[Team]) -> list[Team]:
    """Swap parties between strong and weak teams. The result is optimal for two teams of up to five."""
    for _ in range(BALANCING_ROUNDS):
        ordered = sorted(teams, key=_strength)
        has_improved = False
        for index in range(len(teams) // 2):
            if _swap(ordered[index], ordered[-1 - index]):
                has_improved = True
        if not has_improved:
            break
    return teams


def _swap(weak: Team, strong: Team) -> bool:
    """Make the exchange that narrows the gap between two teams most. Return whether there was one."""
    gap = _strength(strong) - _strength(weak)
    offers = _subsets(strong)
    best_gap = gap - 1e-6  # rounding errors are no improvement
    best = None
    for size, strength, given in _subsets(weak):
        for other_size, other_strength, taken in offers:
            if size != other_size:
                continue
            new_gap = abs(gap - 2 * (other_strength - strength))
            if new_gap < best_gap:
                best_gap = new_gap
                best = (given, taken)
    if best is not None:
        given, taken = best
        weak[:] = [party for party in (*weak, *taken) if party not in given]
        strong[:] = [party for party in (*strong, *given) if party not in taken]
    return best is not None


def _subsets(team: Team) -> list[tuple[int, float, Sequence[Party]]]:
    subsets = (subset for count in (1, 2) for subset in combinations(team, count))
    return [(sum(party.size for party in subset), _strength(subset), subset) for subset in subsets]


def _strength(parties: Sequence[Party]) -> float:
    return sum(party.rating * party.size for party in parties)
