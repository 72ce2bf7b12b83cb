"""Finds the moments that a set of backup files can restore, and the files that each one needs. Pure.

Increments hold whole objects, so they may overlap each other and their base. A full backup that was written
between the positions A and B, followed by increments that cover everything from A to a position C, is exactly
the state at C, provided that C is not before B.
"""

from __future__ import annotations

import time as clock
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import groupby
from operator import attrgetter
from typing import Literal, NamedTuple, TypeAlias

from connserver.admin.backup.branches import Branch
from connserver.admin.backup.descent import Descent
from connserver.admin.backup.names import (
    ID_CHARS,
    MAX_CHAINS,
    Base,
    ChangeFile,
    Ending,
    Entry,
    Full,
    Increment,
    Role,
    is_restore_mark,
    parse_name,
    records_descent,
)
from connserver.admin.backup.names import Mark as Mark
from connserver.admin.backup.series import CLOCK_TOLERANCE_S
from connserver.admin.backup.targets import format_time
from connserver.errors import ClusterError
from connserver.storage.increment_file import Position

Resolution: TypeAlias = Literal["step", "hour", "full"]


class Moment(NamedTuple):
    """A state that can be restored: the backup named `full`, alone or continued from `base` to `end`.

    `covered_from` is the earliest position from which increments lead to `end` without a gap.
    """

    time: float
    cluster_id: str
    full: str
    base: Base | None = None
    end: Increment | None = None
    covered_from: int = 0

    @property
    def position(self) -> Position | None:
        """The cut at which the moment's increments end."""
        return Position(self.end.chain, self.end.last) if self.end else None

    @property
    def resolution(self) -> Resolution:
        """Which kind of file ends at this moment."""
        if self.end is None:
            return "full"
        return "hour" if self.end.is_merged else "step"


@dataclass(frozen=True, slots=True)
class Period:
    """Consecutive moments of one kind, without a gap in their chain."""

    cluster_id: str
    start: float
    end: float
    moments: int
    resolution: Resolution


class Catalog:
    """The backup files at one location. All its lists are oldest first: by `order`, and then by time.

    `order` has cluster IDs, each before its successor. The last one is the `head`.
    """

    def __init__(
        self, entries: Iterable[Entry], location: str = "the backup directory", order: Sequence[str] = ()
    ) -> None:
        self.location = location
        self.order = order
        self.head = order[-1] if order else ""
        self.ranks = defaultdict(int, {cluster_id: rank for rank, cluster_id in enumerate(order, 1)})
        self.entries = sorted(entries, key=lambda each: (self.age_key(each), each.name))
        self.fulls = [entry for entry in self.entries if isinstance(entry, Full)]
        self.bases = [entry for entry in self.entries if isinstance(entry, Base)]
        self.change_files = [entry for entry in self.entries if isinstance(entry, ChangeFile)]
        by_time = {time: tuple(files) for time, files in groupby(self.change_files, attrgetter("time"))}
        marks = (entry for entry in self.entries if isinstance(entry, Mark))
        self.marks = [replace(mark, change_files=by_time.get(mark.time, ())) for mark in marks]
        self.increments = [entry for entry in self.entries if isinstance(entry, Increment)]

    @classmethod
    def of(cls, names: Iterable[str], cluster: str) -> Catalog:
        """The catalog of the files that belong to the game with this name."""
        return cls(entry for entry in map(parse_name, names) if entry and entry.cluster == cluster)

    @cached_property
    def names(self) -> set[str]:
        """The names of all files."""
        return {entry.name for entry in self.entries}

    @property
    def cluster_ids(self) -> list[str]:
        """The IDs of the game data that has a backup. A reset and a restore each create a new one."""
        return list(dict.fromkeys(full.cluster_id for full in self.fulls))

    @cached_property
    def chains(self) -> dict[str, list[Increment]]:
        """The increments of each chain."""
        chains = defaultdict(list)
        for increment in self.increments:
            chains[increment.chain].append(increment)
        return dict(chains)

    def age_key(self, item: Entry | Moment) -> tuple[int, float]:
        """Return what sorts a file or moment after the earlier ones."""
        return self.ranks[item.cluster_id], item.time

    def without(self, names: Collection[str]) -> Catalog:
        """The catalog of the other files."""
        return Catalog(
            (entry for entry in self.entries if entry.name not in names), self.location, self.order
        )

    def of_game(self, cluster_id: str = "") -> Catalog:
        """Select a line: the game data with this ID, and its predecessors up to where it left them.

        Without an ID, raises ClusterError if there is a choice: the newest backup may be that of a server
        which was started empty by mistake.
        """
        if not cluster_id and not self.fulls:
            return self
        head = cluster_id[:ID_CHARS] or self._only_head()
        descent = Descent.of(self.entries, head)
        order = [head]
        entries = set(self._by_id[head])
        for parent in descent.line(head):
            order.append(parent.ending.cluster_id)
            entries.update(self._files_until(parent.ending))
            marks = filter(is_restore_mark, self._by_id[parent.ending.cluster_id])
            entries.update(mark for mark in marks if mark.time == parent.time)
        return Catalog(entries, self.location, order[::-1])

    def _only_head(self) -> str:
        descent = Descent.of(self.entries).leading_to(self.cluster_ids)
        heads = [each for each in self.cluster_ids if not descent.replacement(each)] or self.cluster_ids
        if len(heads) > 1:
            are_related = descent.relatives(heads[0]).issuperset(heads)
            what = "several servers that went on from the same data" if are_related else "unrelated game data"
            spans = "; ".join(str(self.span(each)) for each in heads)
            raise ClusterError(
                f"{self.location} has backups of {what}: {spans}. Each lacks the others' changes and "
                "payments. Choose one with --cluster-id"
            )
        return heads[0]

    def kept_by(self, cluster_id: str) -> Catalog:
        """Select what a server may expire: its own files, and those of replaced data that has not gone on."""
        head = cluster_id[:ID_CHARS]
        descent = Descent.of(self.entries, head).leading_to([head])
        ended = set()
        for ending in (each.ending for each in descent.successions):
            later = set(self._by_id[ending.cluster_id]).difference(self._files_until(ending))
            if not any(isinstance(entry, Full | Increment) for entry in later):
                ended.add(ending.cluster_id)
        order = [*sorted(ended - {head}, key=lambda each: (len(descent.ancestry(each)), each)), head]
        return Catalog((entry for each in order for entry in self._by_id[each]), self.location, order)

    def rivals(self, head: str) -> set[str]:
        """Return the related IDs that this one has not replaced, or that have gone on since."""
        return Descent.of(self.entries, head).relatives(head).difference(self.kept_by(head).order)

    def ending(self, cluster_id: str, role: Role) -> Ending:
        """Say where some game data ends now."""
        files = self._by_id[cluster_id]
        chains = tuple(sorted({entry.chain for entry in files if isinstance(entry, Increment | Base)}))
        # The record of a restore may be dated by another server's clock.
        time = max((entry.time for entry in files if not records_descent(entry)), default=0.0)
        return Ending(cluster_id, role, time, chains if len(chains) <= MAX_CHAINS else ())

    def _files_until(self, ending: Ending) -> list[Entry]:
        files = self._by_id[ending.cluster_id]
        later = {entry.name for entry in files if entry.time > ending.time}
        if ending.chains:
            chained = (entry for entry in files if isinstance(entry, Increment | Base))
            later.update(entry.name for entry in chained if entry.chain not in ending.chains)
        later.update([base.full for base in self.bases if base.name in later])
        return [entry for entry in files if entry.name not in later]

    @cached_property
    def _by_id(self) -> defaultdict[str, list[Entry]]:
        by_id = defaultdict(list)
        for entry in self.entries:
            by_id[entry.cluster_id].append(entry)
        return by_id

    def span(self, cluster_id: str) -> Branch:
        """Return the first and last moment of one of the `cluster_ids`."""
        times = [moment.time for moment in self.moments if moment.cluster_id == cluster_id]
        return Branch(cluster_id, times[0], times[-1])

    @cached_property
    def moments(self) -> list[Moment]:
        """Every state that these files can restore."""
        moments = [moment for chain in self.chains for moment in self._chain_moments(chain)]
        continued = {moment.full for moment in moments}
        # A full backup has changes from after the time in its name.
        finished = {base.full: base.time for base in self.bases}
        for full in self.fulls:
            if full.name not in continued:
                moments.append(Moment(finished.get(full.name, full.time), full.cluster_id, full.name))
        return sorted(moments, key=self.age_key)

    def _chain_moments(self, chain: str) -> Iterable[Moment]:
        bases = [base for base in self.bases if base.chain == chain and base.full in self.names]
        by_position = {}  # a step sorts after the merged increment that ends with it, and wins
        for increment, covered_from in coverage(self.chains[chain]):
            if base := latest_base(bases, covered_from, increment.last):
                moment = Moment(
                    increment.time, increment.cluster_id, base.full, base, increment, covered_from
                )
                by_position[increment.last] = moment
        return by_position.values()

    def moment_at(self, time: float | None) -> Moment:
        """Return the latest moment that is not after `time`, or the newest one. Raises ClusterError."""
        if not self.moments:
            raise ClusterError(
                f"{self.location} has no complete backup of this game; check the location, and see "
                "`cs-cluster backup list`"
            )
        if time is None:
            last = self.moments[-1]
            current = self.find_moment(clock.time() + CLOCK_TOLERANCE_S) or last
            # A successor whose clock is ahead must not lose to the data that it has replaced.
            return current if current.cluster_id == last.cluster_id else last
        if moment := self.find_moment(time):
            return moment
        raise ClusterError(
            f"{self.location} has no backup from {format_time(time)} or earlier; the earliest is from "
            f"{format_time(self.moments[0].time)}"
        )

    def find_moment(self, time: float, cluster_id: str = "") -> Moment | None:
        """Return the latest moment that is not after `time`, nor of a successor of `cluster_id`."""
        rank = self.ranks[cluster_id or self.head]
        earlier = (moment for moment in reversed(self.moments) if moment.time <= time)
        return next((moment for moment in earlier if self.ranks[moment.cluster_id] <= rank), None)

    def route(self, moment: Moment) -> list[Increment]:
        """Return the fewest increments that lead from a moment's full backup to the moment, in order."""
        if moment.base is None or moment.end is None:
            return []
        reached = moment.base.first
        usable = [each for each in self.chains[moment.end.chain] if reached < each.last <= moment.end.last]
        usable.sort(key=attrgetter("first"), reverse=True)
        route = []
        while reached < moment.end.last:
            adjoining = []
            while usable and usable[-1].first <= reached:
                adjoining.append(usable.pop())
            route.append(max(adjoining, key=attrgetter("last")))
            reached = route[-1].last
        return route

    def files_of(self, moment: Moment) -> list[str]:
        """Return the names of all files that a moment needs."""
        if moment.base is None:
            return [moment.full]
        return [moment.full, moment.base.name, *(increment.name for increment in self.route(moment))]

    def periods(self) -> list[Period]:
        """Summarize the moments."""
        periods = []
        by_id = sorted(self.moments, key=attrgetter("cluster_id"))  # two servers may have written at once
        for _, group in groupby(by_id, key=attrgetter("cluster_id", "resolution", "covered_from")):
            moments = list(group)
            first = moments[0]
            periods.append(
                Period(first.cluster_id, first.time, moments[-1].time, len(moments), first.resolution)
            )
        return sorted(periods, key=attrgetter("start"))


def coverage(increments: Iterable[Increment]) -> Iterator[tuple[Increment, int]]:
    """Yield each increment of a chain with the earliest position from which it is reached without a gap."""
    intervals: list[tuple[int, int]] = []
    for increment in increments:
        start = increment.first
        while intervals and intervals[-1][1] >= start:
            start = min(start, intervals.pop()[0])
        intervals.append((start, increment.last))
        yield increment, start


def latest_base(bases: Sequence[Base], first: int, last: int) -> Base | None:
    """Return the latest of a chain's bases that lies between two positions."""
    for index in reversed(range(bisect_right(bases, last, key=attrgetter("last")))):
        if bases[index].first >= first:
            return bases[index]
    return None


def uncovered(increments: Iterable[Increment], others: Iterable[Increment]) -> list[Increment]:
    """Select the increments that have changes which `others` of the same chain lack."""
    ends = {start: other.last for other, start in coverage(others)}
    return [
        each
        for each in increments
        if not any(start <= each.first and each.last <= end for start, end in ends.items())
    ]
