"""Times as operators write them. All are UTC, unless they say something else."""

from __future__ import annotations

import re
from datetime import UTC, datetime, time, timedelta
from typing import Final
from uuid import UUID

import click

_LENGTH: Final = re.compile(r"(\d{1,9})(s|m|h|d)")
_UNITS: Final = {"s": 1, "m": 60, "h": 3_600, "d": 86_400}


class Moment(click.ParamType):  # type: ignore[type-arg] # older versions of click have none
    """A time in the past: `2026-12-22 14:05`, `14:05` or, for how long ago, `90m`."""

    name = "TIME"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> datetime:
        """The time; fails if it is none, or in the future."""
        if isinstance(value, datetime):
            return value
        try:
            return past_moment(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)


def past_moment(text: str) -> datetime:
    """The time that a text means; ValueError if it means none, or one in the future."""
    now = datetime.now(UTC)
    try:
        found = read_moment(text, now)
    except (ValueError, OverflowError):
        raise ValueError(
            f"{text!r} is not a time: write one such as 2026-12-22 14:05 or 14:05 (UTC), or 90m, 2h, 3d for "
            "how long ago"
        ) from None
    if found > now:
        raise ValueError(f"{shown_moment(found)} UTC is in the future: it is {shown_moment(now)} UTC")
    return found


class Duration(click.ParamType):  # type: ignore[type-arg] # older versions of click have none
    """How long something lasts: `90s`, `30m`, `2h` or `7d`."""

    name = "TIME"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> timedelta:
        """The duration; fails if it is none."""
        found = value if isinstance(value, timedelta) else _read_length(str(value))
        if not found:
            self.fail(f"{value!r} is not a duration: write one such as 90s, 30m, 2h or 7d", param, ctx)
        return found


def _read_length(text: str) -> timedelta | None:
    found = _LENGTH.fullmatch(text.strip())
    return timedelta(seconds=int(found[1]) * _UNITS[found[2]]) if found is not None else None


def read_moment(text: str, now: datetime) -> datetime:
    """The time that a text means; ValueError if it means none."""
    ago = _read_length(text)
    if ago is not None:
        return now - ago
    try:
        found = datetime.fromisoformat(text.strip())
    except ValueError:
        of_day = time.fromisoformat(text.strip())
        found = datetime.combine(now.date(), of_day, of_day.tzinfo or UTC)
        return found if found <= now else found - timedelta(days=1)
    return found if found.tzinfo is not None else found.replace(tzinfo=UTC)


def shown_moment(moment: datetime) -> str:
    """A time as it is shown, which can be written as an argument again."""
    return moment.astimezone(UTC).replace(tzinfo=None).isoformat(" ", "milliseconds")


def begin_of_action(action: UUID) -> datetime:
    """Return the time at which an action began, which is part of its id."""
    return datetime.fromtimestamp((action.int >> 80) / 1000, UTC)
