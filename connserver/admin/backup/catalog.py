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
from math import inf
from operator import attrgetter
from typing import Literal, NamedTuple, TypeAlias

from connserver.admin.backup.names import (
    ID_CHARS,
    RESTORE,
    Base,
    ChangeFile,
    Entry,
    Full,
    Increment,
    parse_name,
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
    """The backup files at one location. All its lists are oldest first."""

    def __init__(self, entries: Iterable[Entry], location: str = "the backup directory") -> None:
        self.location = location
        self.entries = sorted(entries, key=attrgetter("time", "name"))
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

    def without(self, names: Collection[str]) -> Catalog:
        """The catalog of the other files."""
        return Catalog((entry for entry in self.entries if entry.name not in names), self.location)

    def of_game(self, cluster_id: str = "") -> Catalog:
        """Select the game data with this ID, and the earlier data that restores have replaced.

        Without an ID, raises ClusterError if there is a choice: the newest backup may be that of a server
        which was started empty by mistake.
        """
        replaced = {mark.cluster_id: mark.time for mark in self.marks if mark.label == RESTORE}
        if cluster_id:
            short_id = cluster_id[:ID_CHARS]
            ended = replaced.get(short_id, inf)
            chosen = {short_id, *(each for each, time in replaced.items() if time < ended)}
            return Catalog((entry for entry in self.entries if entry.cluster_id in chosen), self.location)
        candidates = [each for each in self.cluster_ids if each not in replaced]
        if len(candidates) > 1:
            raise ClusterError(
                f"{self.location} has backups of unrelated game data: "
                f"{'; '.join(map(self._describe, candidates))}. Choose one with --cluster-id"
            )
        return self

    def _describe(self, cluster_id: str) -> str:
        times = [moment.time for moment in self.moments if moment.cluster_id == cluster_id]
        return f"{cluster_id}, from {format_time(times[0])} to {format_time(times[-1])}"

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
        return sorted(moments, key=attrgetter("time"))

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
            return self.find_moment(clock.time() + CLOCK_TOLERANCE_S) or self.moments[-1]
        if moment := self.find_moment(time):
            return moment
        raise ClusterError(
            f"{self.location} has no backup from {format_time(time)} or earlier; the earliest is from "
            f"{format_time(self.moments[0].time)}"
        )

    def find_moment(self, time: float) -> Moment | None:
        """Return the latest moment that is not after `time`, if there is one."""
        count = bisect_right(self.moments, time, key=attrgetter("time"))
        return self.moments[count - 1] if count else None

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
        for _, group in groupby(self.moments, key=attrgetter("cluster_id", "resolution", "covered_from")):
            moments = list(group)
            first = moments[0]
            periods.append(
                Period(first.cluster_id, first.time, moments[-1].time, len(moments), first.resolution)
            )
        return periods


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
