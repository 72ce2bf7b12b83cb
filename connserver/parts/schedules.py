"""`Schedule`: times that come again, on the clocks of a place."""

from __future__ import annotations

import re
from datetime import date, datetime, timedelta
from functools import lru_cache
from typing import Final
from zoneinfo import ZoneInfo

from msgspec import Struct

DAYS: Final = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_FORM: Final = re.compile(r"(?:(\w+) )?([01]\d|2[0-3]):([0-5]\d)")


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
        form = _FORM.fullmatch(self.when)
        day = form[1] if form else None
        if form is None or not (day is None or day in DAYS or (day.isdecimal() and 1 <= int(day) <= 28)):
            raise ValueError(f"schedule {self.when!r}: write '08:00', 'monday 08:00' or '1 08:00'")
        try:
            ZoneInfo(self.zone)
        except (ValueError, OSError, LookupError):
            raise ValueError(
                f"schedule: {self.zone!r} is no time zone that this machine knows; write one such as "
                "'Europe/Berlin', and install the package tzdata if it is missing"
            ) from None

    def last(self, now: float) -> float:
        """Return the latest occurrence at or before `now`, in Unix seconds. It identifies the period."""
        return max(at for at in self._around(now) if at <= now)

    def next(self, now: float) -> float:
        """Return the first occurrence after `now`, in Unix seconds."""
        return min(at for at in self._around(now) if at > now)

    def _around(self, now: float) -> tuple[float, ...]:
        return _times(self.when, self.zone, datetime.fromtimestamp(now, ZoneInfo(self.zone)).date())


@lru_cache(maxsize=64)
def _times(when: str, zone: str, today: date) -> tuple[float, ...]:
    """The times of a schedule near a date: at least the two before and the two after."""
    form = _FORM.fullmatch(when)
    assert form is not None
    day, hour, minute = form[1], int(form[2]), int(form[3])
    span = 2 if day is None else 15 if day in DAYS else 62
    found = []
    for number in range(-span, span + 1):
        one = today + timedelta(days=number)
        if day is None or (one.day == int(day) if day.isdecimal() else DAYS[one.weekday()] == day):
            at = datetime(one.year, one.month, one.day, hour, minute, tzinfo=ZoneInfo(zone))
            found.append(at.timestamp())
    return tuple(found)
