"""Decides which backup files have expired. Pure. A directory and its remote copy expire separately.

Invariants: the newest moment stays, and so does every file that a remaining moment needs. The caller passes
only one game's files (`Catalog.kept_by`), so a server that starts empty never removes the backups of the
server that it should have restored.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import inf
from typing import Final, NamedTuple

from connserver.admin.backup.catalog import Catalog, Moment, latest_base, uncovered
from connserver.admin.backup.names import RESTORE, Full, records_descent
from connserver.admin.backup.series import CLOCK_TOLERANCE_S, last_scheduled_time
from connserver.config import BackupConfig

HOUR_S: Final = 3_600
DAY_HOURS: Final = 24


class Window(NamedTuple):
    """For how many hours every step is kept, and for how many the hourly moments and the marks are."""

    step_hours: int
    hours: int

    @classmethod
    def of(cls, config: BackupConfig) -> Window:
        """The window that the settings ask for."""
        return cls(config.keep_steps_hours, config.retained_days * DAY_HOURS)

    def shorter(self) -> Iterator[Window]:
        """Yield ever shorter windows, for a disk that is too small. Single steps go first."""
        step_hours, hours = self
        while step_hours:
            step_hours = step_hours * 3 // 4
            yield Window(step_hours, hours)
        while hours:
            hours = hours * 3 // 4
            yield Window(0, hours)


def expired(catalog: Catalog, config: BackupConfig, now: float, window: Window | None = None) -> list[str]:
    """Return the names of the files to remove."""
    window = window or Window.of(config)
    # Files from a clock that was ahead stay, and displace no others.
    catalog = catalog.without({each.name for each in catalog.entries if each.time > now + CLOCK_TOLERANCE_S})
    since = _start_of_window(catalog, config, now, window.hours)
    steps_since = _start_of_window(catalog, config, now, window.step_hours)

    kept = _scheduled_fulls(catalog, config, since)
    # What a restore has replaced exists nowhere else, so it does not give way to a full disk.
    undo_since = _start_of_window(catalog, config, now, Window.of(config).hours)
    marks = []
    for mark in catalog.marks:
        kept_since = undo_since if mark.label == RESTORE else since
        if mark.time >= kept_since:
            marks.append(mark)
    kept.update(mark.name for mark in marks)
    kept.update(file.name for file in catalog.change_files if file.time >= since)

    # These moments must remain restorable: the steps in the window, those of the marks, and the newest.
    wanted = [moment for moment in catalog.moments if moment.end and moment.time >= since]
    wanted += filter(None, (catalog.find_moment(mark.time, mark.cluster_id) for mark in marks))
    wanted += catalog.moments[-1:]
    if catalog.moments:  # later increments are waiting for the full backup that is being written
        since = min(since, catalog.moments[-1].time)
    for chain, increments in catalog.chains.items():
        needed_from = _keep_bases(catalog, chain, wanted, kept)
        needed = [each for each in increments if each.last > needed_from or each.time >= since]
        # Before `steps_since`, a merged file replaces the single steps that it covers.
        hourly = [each for each in needed if each.is_merged and each.time < steps_since]
        kept.update(each.name for each in (*hourly, *uncovered(needed, hourly)))
    kept.update(moment.full for moment in wanted if moment.end is None)
    kept.update(base.name for base in catalog.bases if base.full in kept)
    # Another machine may be uploading the full backup of a base.
    kept.update(base.name for base in catalog.bases if base.full not in catalog.names and base.time >= since)

    kept.update(entry.name for entry in catalog.entries if records_descent(entry))
    return [entry.name for entry in catalog.entries if entry.name not in kept]


def _scheduled_fulls(catalog: Catalog, config: BackupConfig, since: float) -> set[str]:
    """Return the full backups that stay whether or not an increment needs them."""
    newest = {full.name for full in catalog.fulls[-config.keep :]}
    one_per_interval = _first_of_periods(catalog.fulls, config, config.every_hours, config.keep)
    in_window = [full for full in catalog.fulls if full.time >= since]
    one_per_day = _first_of_periods(in_window, config, DAY_HOURS, config.retained_days)
    return newest | one_per_interval | one_per_day


def _start_of_window(catalog: Catalog, config: BackupConfig, now: float, hours: int) -> float:
    """Go back this many hours. A long pause counts only as one day, or as one interval of the schedule.

    Otherwise a clock that jumps ahead, or a start after a long outage, would delete the whole history.
    """
    longest_pause_s = max(config.every_hours, DAY_HOURS) * HOUR_S
    remaining_s: float = hours * HOUR_S
    later = now
    for entry in reversed(catalog.entries):
        pause_s = min(later - entry.time, longest_pause_s)
        if pause_s > remaining_s:
            break
        remaining_s -= pause_s
        later = entry.time
    return later - remaining_s


def _first_of_periods(fulls: Sequence[Full], config: BackupConfig, hours: int, count: int) -> set[str]:
    """Select each machine's first backup in each of the last `count` periods that have one.

    Further backups, such as those after a change of settings, therefore do not shorten the history.
    """
    periods: dict[float, dict[tuple[str, str], str]] = {}
    for full in fulls:
        firsts = periods.setdefault(last_scheduled_time(config, full.time, hours), {})
        firsts.setdefault((full.cluster_id, full.node), full.name)
    return {name for firsts in list(periods.values())[-count:] for name in firsts.values()}


def _keep_bases(catalog: Catalog, chain: str, wanted: Sequence[Moment], kept: set[str]) -> float:
    """Add the full backups that a chain's wanted moments need to `kept`. Return the first position needed."""
    bases = [base for base in catalog.bases if base.chain == chain and base.full in kept]
    needed_from = inf
    for moment in sorted(wanted, key=lambda moment: moment.time):
        if moment.base is None or moment.end is None or moment.end.chain != chain:
            continue
        base = latest_base(bases, moment.covered_from, moment.end.last)
        # The oldest moment takes its nearest base, because an older one would keep old increments too.
        if base is None or base.first < needed_from:
            base = moment.base
        if base.full not in kept:
            kept.add(base.full)
            bases = sorted([*bases, base], key=lambda base: base.last)
        needed_from = min(needed_from, base.first)
    return needed_from
