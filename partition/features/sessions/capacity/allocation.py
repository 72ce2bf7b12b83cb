"""Divides the free slots among the groups. It runs in the first group, and stores nothing.

The earliest logins of all groups get the free slots. Any others are spread evenly, so that a login needs no
message while the game has room.

Invariant: a slot moves to another group only after its holder has reported that it no longer has it.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from math import inf
from typing import Final

from connserver.protocol.ids import PARTITIONS, Groups
from partition.messages.slot_operations import SlotGrant, SlotReport

ROUND_S: Final = 0.25
"""Reports are answered together at this interval, because each round merges the lines of all groups."""

LATE_S: Final = 3.0
"""The order of arrival does not wait for a group whose report is this old."""

FULL_MEMORY_S: Final = 60.0
"""A game counts as full for this much longer, so that its alert does not flap."""

SILENT_S: Final = 10.0
"""A group that is out of contact for this long uses its proportional share of the limit."""


def share_of(limit: int, groups: Groups, group: int) -> int:
    """Return a group's proportional share of the limit."""
    first, last = groups.partitions(group)
    return limit * (last - first + 1) // PARTITIONS


@dataclass(slots=True)
class _Known:
    """A group's latest report, if any. `slots`: the most that it can have had since."""

    heard_at: float
    report: SlotReport | None = None
    slots: int = 0


class Allocation:
    """The reports of all groups. Times are Unix seconds."""

    def __init__(self) -> None:
        self._known: dict[int, _Known] = {}
        self._unanswered: dict[int, SlotReport] = {}
        self._answered_at = -inf
        self._full_at = -inf

    def was_full(self, now: float) -> bool:
        """Whether players have recently waited without a free slot."""
        return abs(now - self._full_at) < FULL_MEMORY_S

    def receive(self, report: SlotReport, now: float) -> None:
        """Record a report."""
        self._known[report.group] = _Known(now, report, report.slots)
        self._unanswered[report.group] = report

    def next_due(self) -> float:
        """Return when `answer` has something to do, or infinity."""
        return self._answered_at + ROUND_S if self._unanswered else inf

    def answer(self, limit: int, groups: Groups, now: float) -> dict[int, SlotGrant]:
        """Return the grants that are due, by group."""
        if not self._unanswered or self._answered_at <= now < self.next_due():
            return {}
        self._answered_at = now
        unanswered = self._unanswered
        self._unanswered = {}
        if not limit:
            self._known.clear()
            return dict.fromkeys(unanswered, SlotGrant(0))

        reports, free = self._count(limit, groups, now)
        waiting = sum(report.line[-1][0] for report in reports.values() if report.line)
        if waiting > free and len(reports) == len(groups):
            self._full_at = now
        wanted, places = _divide(free, reports, now)
        if len(reports) < len(groups):
            places = {group: [] for group in reports}  # they would leave out a part of the line
        unassigned = max(0, free - sum(self._known[group].slots for group in reports))
        # A group that does not report may not know of the limit.
        grants = {group: SlotGrant(limit) for group in groups if group not in reports}
        for group in sorted(unanswered.keys() & reports.keys()):
            known = self._known[group]
            slots = min(wanted[group], known.slots + unassigned)
            if slots > known.slots:
                unassigned -= slots - known.slots
                known.slots = slots
            grants[group] = SlotGrant(limit, reports[group].sent_at, slots, tuple(places[group]))
        return grants

    def _count(self, limit: int, groups: Groups, now: float) -> tuple[dict[int, SlotReport], int]:
        """Return the current reports, and the number of free slots."""
        reports = {}
        free = limit
        for group in groups:
            known = self._known.setdefault(group, _Known(now))
            players = known.report.players if known.report is not None else 0
            if abs(now - known.heard_at) >= SILENT_S:
                free -= max(players, share_of(limit, groups, group))
            elif known.report is None:
                free -= limit  # just after a failover or a split, it can have any number of players
            else:
                free -= players
                reports[group] = known.report
        return reports, max(free, 0)


def _divide(
    free: int, reports: dict[int, SlotReport], now: float
) -> tuple[Counter[int], dict[int, list[int]]]:
    """Return by group the slots that it should have, and the places of its first samples."""
    recent = [report.sent_at for report in reports.values() if now - report.sent_at < LATE_S]
    complete_until = min(recent, default=now)
    samples = sorted((arrived, group, rank) for group in reports for rank, arrived in reports[group].line)
    wanted = Counter[int]()
    ranks = Counter[int]()
    places: dict[int, list[int]] = {group: [] for group in reports}
    place = 0
    for arrived, group, rank in samples:
        if complete_until < arrived < now + LATE_S:  # far in the future, the clock has been set back
            break  # another group may yet report an earlier login
        logins = rank - ranks[group]
        ranks[group] = rank
        admitted = min(logins, free)
        wanted[group] += admitted
        free -= admitted
        place += logins
        places[group].append(place)
    for group in reports:
        wanted[group] += free // len(reports)
    return wanted, places
