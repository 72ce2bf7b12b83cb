"""`Schedule`: each occurrence happens once, also across daylight saving changes."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from connserver.parts import Schedule


def times(schedule: Schedule, first: str, count: int) -> list[str]:
    """The next times after a moment, in UTC; each is also the last one until the next."""
    now, occurrences = datetime.fromisoformat(first).replace(tzinfo=UTC).timestamp(), []
    for _ in range(count):
        following = schedule.next(now)
        assert schedule.last(following) == following and schedule.last(following - 0.001) <= now
        now = following
        occurrences.append(datetime.fromtimestamp(now, UTC).strftime("%m-%d %H:%M"))
    return occurrences


def test_weekly_and_monthly_schedules() -> None:
    monday = Schedule("monday 08:00", "Europe/Berlin")
    assert times(monday, "2026-03-20", 3) == ["03-23 07:00", "03-30 06:00", "04-06 06:00"]
    assert times(Schedule("28 23:59"), "2026-12-28T23:59", 2) == ["01-28 23:59", "02-28 23:59"]


def test_daylight_saving_changes_neither_skip_nor_repeat_an_occurrence() -> None:
    night = Schedule("02:30", "Europe/Berlin")
    assert times(night, "2026-03-27T12:00", 3) == ["03-28 01:30", "03-29 01:30", "03-30 00:30"]
    assert times(night, "2026-10-23T12:00", 3) == ["10-24 00:30", "10-25 00:30", "10-26 01:30"]


@pytest.mark.parametrize("when", ["", "8:00", "24:00", "Monday 08:00", "31 08:00", "0 08:00", "monday"])
def test_malformed_schedules_are_refused(when: str) -> None:
    with pytest.raises(ValueError, match="write '08:00'"):
        Schedule(when)


@pytest.mark.parametrize("zone", ["", "Berlin", "../etc/passwd", "/etc/passwd"])
def test_unknown_zones_are_refused(zone: str) -> None:
    with pytest.raises(ValueError, match="not a time zone"):
        Schedule("08:00", zone)
