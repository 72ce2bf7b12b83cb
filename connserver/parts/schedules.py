"""`Schedule`: a recurring local time, and the calendar arithmetic that the scheduled parts share."""

from __future__ import annotations

import re
from datetime import date, datetime, time, timedelta
from functools import lru_cache
from typing import Final
from zoneinfo import ZoneInfo

from msgspec import Struct

DAY_S: Final = 86_400.0
DAYS: Final = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_PATTERN: Final = re.compile(r"(?:(\w+) )?([01]\d|2[0-3]):([0-5]\d)")


class Schedule(Struct, frozen=True):
    """A daily, weekly or monthly schedule in local time, which follows daylight saving time.

    * `when`: `"08:00"` is every day, `"monday 08:00"` every week, and `"1 08:00"` the first of every month
      (days 1 to 28).
    * `zone`: the IANA time zone.

    A time that is skipped when the clocks go forward occurs an hour later. A time that is repeated when the
    clocks go back occurs only the first time.

    Example:

        monday = Schedule("monday 08:00", "Europe/Berlin")

        @plugin.method("week.left")
        def left(ctx: Context, me: Object) -> dict[str, float]:
            return {"began": monday.last(ctx.now), "ends": monday.next(ctx.now)}
    """

    when: str
    zone: str = "UTC"

    def __post_init__(self) -> None:
        match = _PATTERN.fullmatch(self.when)
        if match is None or not _is_valid_day(match[1]):
            raise ValueError(f"schedule {self.when!r}: write '08:00', 'monday 08:00' or '1 08:00'")
        try:
            ZoneInfo(self.zone)
        except ValueError, OSError, LookupError:
            raise ValueError(
                f"schedule: {self.zone!r} is not a time zone; write an IANA name such as 'Europe/Berlin'"
            ) from None

    def last(self, now: float) -> float:
        """Return the latest occurrence at or before `now`, in Unix seconds. It identifies the period."""
        return max(at for at in self._around(now) if at <= now)

    def next(self, now: float) -> float:
        """Return the first occurrence after `now`, in Unix seconds."""
        return min(at for at in self._around(now) if at > now)

    def _around(self, now: float) -> tuple[float, ...]:
        return _occurrences_near(self, local_date(self, now))


def _is_valid_day(day: str | None) -> bool:
    if day is None or day in DAYS:
        return True
    return day.isdecimal() and 1 <= int(day) <= 28


def period_s(schedule: Schedule) -> float:
    """Return the length of a day, a week or the shortest month, ignoring daylight saving time."""
    day = _parse(schedule)[0]
    if day is None:
        return DAY_S
    if day in DAYS:
        return 7 * DAY_S
    return 28 * DAY_S


def local_date(schedule: Schedule, at: float) -> date:
    """Return the date of a Unix time in the schedule's time zone."""
    return datetime.fromtimestamp(at, ZoneInfo(schedule.zone)).date()


def occurrence_in_period(schedule: Schedule, within: date) -> float:
    """Return the occurrence in the calendar day, week (from Monday) or month that includes a date."""
    day, time_of_day = _parse(schedule)
    if day in DAYS:
        within += timedelta(days=DAYS.index(day) - within.weekday())
    elif day is not None:
        within = within.replace(day=int(day))
    return datetime.combine(within, time_of_day, ZoneInfo(schedule.zone)).timestamp()


def _parse(schedule: Schedule) -> tuple[str | None, time]:
    """Return the day of the week or month, if the schedule has one, and the time of day."""
    match = _PATTERN.fullmatch(schedule.when)
    assert match is not None
    return match[1], time(int(match[2]), int(match[3]))


@lru_cache(maxsize=64)
def _occurrences_near(schedule: Schedule, today: date) -> tuple[float, ...]:
    """Return the occurrences of the period that includes a date, and of at least one on each side."""
    step = timedelta(seconds=period_s(schedule))
    return tuple(occurrence_in_period(schedule, today + number * step) for number in range(-2, 3))
