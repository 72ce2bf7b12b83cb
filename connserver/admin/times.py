"""Parses and formats times as operators write them. A time without a zone is UTC."""

from __future__ import annotations

import re
from datetime import UTC, datetime, time, timedelta
from typing import Final
from uuid import UUID

_DURATION: Final = re.compile(r"(\d{1,9})(s|m|h|d)")
_UNIT_SECONDS: Final = {"s": 1, "m": 60, "h": 3_600, "d": 86_400}


def parse_duration(text: str) -> timedelta | None:
    """Parse a duration such as `90s`, `30m`, `2h` or `7d`. Return None for any other string."""
    match = _DURATION.fullmatch(text.strip())
    return timedelta(seconds=int(match[1]) * _UNIT_SECONDS[match[2]]) if match is not None else None


def parse_time(text: str, now: datetime) -> datetime:
    """Parse a date and time, a time of day (its last occurrence) or an age (`90m`). Raises ValueError."""
    age = parse_duration(text)
    if age is not None:
        return now - age
    if len(text.strip()) <= 2:
        raise ValueError("a bare number could be an hour, or an age without its unit")
    try:
        moment = datetime.fromisoformat(text.strip())
    except ValueError:
        time_of_day = time.fromisoformat(text.strip())
        moment = datetime.combine(now.date(), time_of_day, time_of_day.tzinfo or UTC)
        return moment if moment <= now else moment - timedelta(days=1)
    return moment if moment.tzinfo is not None else moment.replace(tzinfo=UTC)


def parse_past_time(text: str) -> datetime:
    """Parse a time that must not be in the future. Raises ValueError with a message for the operator."""
    now = datetime.now(UTC)
    try:
        moment = parse_time(text, now)
    except (ValueError, OverflowError):
        raise ValueError(
            f"{text!r} is not a valid time; use, for example, 2026-12-22 14:05 or 14:05 (UTC), or an age "
            "such as 90m, 2h or 3d"
        ) from None
    if moment > now:
        raise ValueError(f"{format_time(moment)} UTC is in the future: it is {format_time(now)} UTC")
    return moment


def format_time(moment: datetime) -> str:
    """Format a time in UTC, so that `parse_time` can read it again."""
    return moment.astimezone(UTC).replace(tzinfo=None).isoformat(" ", "milliseconds")


def action_start(action: UUID) -> datetime:
    """Return the time at which an action began, which is part of its id."""
    return datetime.fromtimestamp((action.int >> 80) / 1000, UTC)


def iso_time(unix_time: float) -> str:
    """Format a Unix time as ISO 8601, to the second."""
    return f"{datetime.fromtimestamp(unix_time, UTC):%Y-%m-%dT%H:%M:%SZ}"
