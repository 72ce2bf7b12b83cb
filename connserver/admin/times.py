"""Parses and formats times as operators write them.

The grammar is small on purpose. General date parsers guess, and a wrong guess here selects the wrong data to
undo or restore. A `zone` of None is this computer's, as in `datetime.astimezone`.
"""

from __future__ import annotations

import re
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from typing import Final
from uuid import UUID
from zoneinfo import ZoneInfo, available_timezones

_UNITS: Final = {
    1: "s sec secs second seconds",
    60: "m min mins minute minutes",
    3_600: "h hr hrs hour hours",
    86_400: "d day days",
    604_800: "w week weeks",
}
_UNIT_SECONDS: Final = {name: seconds for seconds, names in _UNITS.items() for name in names.split()}
_AMOUNT: Final = re.compile(r"(\d{1,9}(?:\.\d+)?) ?([a-z]+) ?")
_DAYS_AGO: Final = {"today": 0, "yesterday": 1, "tomorrow": -1}
_WALL_TIME: Final = re.compile(
    r"(?:(?P<day>\d{4}-\d\d-\d\d|today|yesterday|tomorrow)(?:T|,? (?:at )?))?"
    r"(?P<hour>\d\d?)(?P<rest>:\d\d(?::\d\d(?:\.\d+)?)?)?(?: ?(?P<half>[ap]m)\b)?"
    r"(?: ?(?P<zone>[a-z+-]\S*))?",
    re.IGNORECASE,
)
_OFFSET: Final = re.compile(r"(?:UTC|GMT)?([+-])(\d\d?)(?::?([0-5]\d))?", re.IGNORECASE)
_REGIONAL_DATE: Final = re.compile(r"\d\d?[/.-]\d\d?(?!\d)")
_DAY_AFTER_CLOCK: Final = re.compile(r"^(.+?),? (today|yesterday|tomorrow)\b", re.IGNORECASE)
_BOTH_ZONES: Final = re.compile(r"(?P<day>\S+) (?P<clock>\S+) (?P<zone>\S+) \((?P<utc>.+) UTC\)")
"""The result of `format_local_time`."""
_OFFSET_UNIT: Final = timedelta(minutes=15)
"""Every zone's offset from UTC is a multiple of this."""


class UnclearTime(ValueError):
    """A time is well-formed, but does not identify one moment. The message has the remedy."""


def parse_duration(text: str) -> timedelta | None:
    """Parse a duration such as `90s`, `1h30m` or `7 days`. Return None for any other string."""
    amounts = _AMOUNT.findall(text)
    if not amounts or _AMOUNT.sub("", text).strip():
        return None
    try:
        return timedelta(seconds=sum(float(count) * _UNIT_SECONDS[unit] for count, unit in amounts))
    except KeyError, OverflowError:
        return None


def parse_time(text: str, now: datetime, zone: tzinfo | None = UTC) -> datetime:
    """Parse a date and time, a time of day (its last occurrence) or an age (`90m`). Raises ValueError.

    `zone` applies if the text names none.
    """
    text = " ".join(text.split())
    if text.lower() == "now":
        return now
    age = parse_duration(re.sub(r"^an? ", "1 ", text).removesuffix(" ago"))
    if age is not None:
        return now - age
    if len(text) <= 2:
        raise ValueError("a bare number could be an hour, or an age without its unit")
    if text.lower() in _DAYS_AGO:
        raise UnclearTime(f'is a whole day; add the time, as in "{text} 18:30"')
    if _REGIONAL_DATE.match(text):
        raise UnclearTime("is ambiguous; write a date as year-month-day, as in 2026-12-22 14:05")
    if match := _BOTH_ZONES.fullmatch(text):
        return _parse_both_zones(match, now)
    match = _WALL_TIME.fullmatch(_DAY_AFTER_CLOCK.sub(r"\2 \1", text))
    if match and (match["rest"] or match["half"]):
        return _parse_wall_time(match, now, zone)
    return _parse_iso(text, now, zone)


def _parse_iso(text: str, now: datetime, zone: tzinfo | None) -> datetime:
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        clock = time.fromisoformat(text)
        zone = clock.tzinfo or zone
        return _only_moment(_last_occurrence(clock.replace(tzinfo=None), now, zone), zone)
    return moment if moment.tzinfo else _only_moment(moment, zone)


def _parse_wall_time(match: re.Match[str], now: datetime, zone: tzinfo | None) -> datetime:
    """Convert a match of _WALL_TIME, whose `rest` has the minutes and seconds, and `half` am or pm."""
    hour = int(match["hour"])
    if match["half"]:
        if not 1 <= hour <= 12:
            raise ValueError("not an hour of the 12-hour clock")
        hour %= 12
        if match["half"].lower() == "pm":
            hour += 12
    clock = time.fromisoformat(f"{hour:02}{match['rest'] or ':00'}")
    abbreviation = ""
    if match["zone"]:
        zone = _find_zone(match["zone"])
        if zone is None:
            # `zone` is now this computer's. `_only_moment` checks that it has this abbreviation.
            abbreviation = match["zone"]
    day = (match["day"] or "").lower()
    if not day:
        wall = _last_occurrence(clock, now, zone)
    elif day in _DAYS_AGO:
        wall = datetime.combine(now.astimezone(zone).date() - timedelta(days=_DAYS_AGO[day]), clock)
    else:
        wall = datetime.combine(date.fromisoformat(day), clock)
    return _only_moment(wall, zone, abbreviation)


def _parse_both_zones(match: re.Match[str], now: datetime) -> datetime:
    """Read the UTC half, because the text may come from a computer in another zone."""
    day, _, clock = match["utc"].rpartition(" ")
    moment = datetime.fromisoformat(f"{day or match['day']} {clock}Z")
    wall = f"{match['day']} {match['clock']}"
    try:
        is_edited = parse_time(f"{wall} {match['zone']}", now) != moment
    except UnclearTime:
        # The zone's abbreviation is unknown here, so check only that the difference is a possible offset.
        is_edited = bool((datetime.fromisoformat(f"{wall}Z") - moment) % _OFFSET_UNIT)
    if is_edited:
        raise UnclearTime("names two different times; give only one of them")
    return moment


def _find_zone(name: str) -> tzinfo | None:
    """Return None for an abbreviation: IST, for one, is used in India, Ireland and Israel."""
    if name.upper() in ("Z", "UTC", "GMT"):
        return UTC
    if match := _OFFSET.fullmatch(name):
        offset = timedelta(hours=int(match[2]), minutes=int(match[3] or 0))
        return timezone(-offset if match[1] == "-" else offset)
    if name.startswith(("+", "-")):  # ISO 8601 with seconds
        return time.fromisoformat(f"00:00{name}").tzinfo
    if "/" not in name:
        return None
    for key in available_timezones():
        if key.lower() == name.lower():
            return ZoneInfo(key)
    raise UnclearTime("has an unknown zone; use UTC, an offset such as +02:00, or a name like Europe/Paris")


def _last_occurrence(clock: time, now: datetime, zone: tzinfo | None) -> datetime:
    wall = datetime.combine(now.astimezone(zone).date(), clock)
    is_past = wall.replace(tzinfo=zone).timestamp() <= now.timestamp()
    return wall if is_past else wall - timedelta(days=1)


def _only_moment(wall: datetime, zone: tzinfo | None, abbreviation: str = "") -> datetime:
    """Return the moment at which the clocks of a zone showed `wall`, unless they skipped or repeated it."""
    instants = sorted({wall.replace(tzinfo=zone, fold=fold).astimezone(UTC) for fold in (0, 1)})
    moments = [instant.astimezone(zone) for instant in instants]
    moments = [moment for moment in moments if moment.replace(tzinfo=None) == wall]
    if not moments:
        raise UnclearTime("does not exist, because the clocks went forward then; give the time in UTC")
    if abbreviation:
        moments = [moment for moment in moments if str(moment.tzname()).lower() == abbreviation.lower()]
    if not moments:
        raise UnclearTime(
            f"is ambiguous, because {abbreviation} is not this computer's zone at that time; use UTC, an "
            "offset such as +02:00, or a name like Europe/Paris"
        )
    if len(moments) > 1:
        first, second = (moment.isoformat() for moment in moments)
        raise UnclearTime(f"is ambiguous, because the clocks went back then; write {first} or {second}")
    return moments[0].astimezone(UTC)


def parse_past_time(text: str, now: datetime | None = None, zone: tzinfo | None = UTC) -> datetime:
    """Parse a time that must not be in the future. Raises ValueError with a message for the operator."""
    now = now or datetime.now(UTC)
    try:
        moment = parse_time(text, now, zone)
        shown = format_local_time(moment, zone)
    except UnclearTime as error:
        raise ValueError(f"{text!r} {error}") from None
    except ValueError, OverflowError, OSError:
        raise ValueError(
            f"{text!r} is not a valid time; use, for example, 2026-12-22 14:05, yesterday 18:30 or 14:05 "
            f"({now.astimezone(zone).tzname()}), or an age such as 90m, 2h or 3d"
        ) from None
    if moment - now > timedelta(seconds=1):  # `backup list` rounds the present up
        raise ValueError(
            f"{shown} is in the future: it is {format_local_time(now, zone)}. If you meant another zone, "
            "add it, as in 14:05 Europe/Paris"
        )
    return moment


def depends_on_zone(text: str, now: datetime) -> bool:
    """Whether a valid time is neither an age nor names its zone."""
    return parse_time(text, now, UTC) != parse_time(text, now, timezone(_OFFSET_UNIT))


def format_local_time(moment: datetime, zone: tzinfo | None = None) -> str:
    """Format a time to the second, in a zone and in UTC: `2026-12-22 14:05:00 CET (13:05:00 UTC)`."""
    local = moment.astimezone(zone)
    utc = moment.astimezone(UTC)
    if not local.utcoffset():
        return f"{utc:%Y-%m-%d %H:%M:%S} UTC"
    name = str(local.tzname())
    if not (name.isascii() and name.isalpha()):  # Windows has long, translated names
        name = f"{local:%z}"
    day = "" if utc.date() == local.date() else f"{utc:%Y-%m-%d} "
    return f"{local:%Y-%m-%d %H:%M:%S} {name} ({day}{utc:%H:%M:%S} UTC)"


def format_time(moment: datetime) -> str:
    """Format a time in UTC, to the millisecond. The caller adds the zone."""
    return moment.astimezone(UTC).replace(tzinfo=None).isoformat(" ", "milliseconds")


def action_start(action: UUID) -> datetime:
    """Return the time at which an action began, which is part of its id."""
    return datetime.fromtimestamp((action.int >> 80) / 1000, UTC)  # its top 48 bits are Unix milliseconds


def iso_time(unix_time: float) -> str:
    """Format a Unix time as ISO 8601, to the second."""
    return f"{datetime.fromtimestamp(unix_time, UTC):%Y-%m-%dT%H:%M:%SZ}"
