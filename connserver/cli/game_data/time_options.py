"""How all commands read and print times and durations."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import Final

import click

from connserver.admin.times import depends_on_zone, format_local_time, parse_duration, parse_past_time
from connserver.cli import confirmation, output

_WITH_MILLISECONDS: Final = re.compile(r"\s*\d{4}-\d\d-\d\d\s+\d\d:\d\d:\d\d\.\d{1,3}\s*")
"""A time of the history without its zone. Scripts get the history in UTC, so they mean UTC by it."""


def _may_be_script() -> bool:
    """--dry-run counts, because it must show what --yes would do. These flags are parsed before any time."""
    if not (confirmation.at_terminal() and output.at_terminal()):
        return True
    options = click.get_current_context().params
    return any(options.get(flag) is True for flag in ("yes", "dry_run", "as_json"))


class PastTime(click.ParamType):  # type: ignore[type-arg] # not generic in older versions of click
    """A time in the past. Its default zone is this computer's, except that some are UTC in scripts."""

    name = "TIME"

    def __init__(self, *, is_utc_in_scripts: bool = False) -> None:
        self._is_utc_in_scripts = is_utc_in_scripts

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Return the time in ISO 8601 format, as operations take it. Print the zone if it was implied."""
        is_utc = _may_be_script() and (self._is_utc_in_scripts or _WITH_MILLISECONDS.fullmatch(value))
        now = datetime.now(UTC)
        try:
            moment = parse_past_time(value, now, UTC if is_utc else None)
        except ValueError as error:
            self.fail(str(error), param, ctx)
        if depends_on_zone(value, now):
            zone = "UTC in scripts and with --yes, --dry-run or --json" if is_utc else "this computer's time"
            output.echo(f"{value} is read as {zone}: {format_local_time(moment)}.", err=True)
        return moment.astimezone(UTC).isoformat()


HISTORY_TIME: Final = PastTime(is_utc_in_scripts=True)


class Duration(click.ParamType):  # type: ignore[type-arg] # not generic in older versions of click
    """A positive duration: `90s`, `30m`, `2h` or `7d`."""

    name = "TIME"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> timedelta:
        """Return the duration."""
        duration = value if isinstance(value, timedelta) else parse_duration(str(value))
        if not duration:
            self.fail(f"{value!r} is not a valid duration; use, for example, 90s, 30m, 2h or 7d", param, ctx)
        return duration


def readable_time(iso_time: str) -> str:
    """Format a record's time with its zone, which is the one in which `undo` would read a typed time."""
    moment = datetime.fromisoformat(iso_time).astimezone(UTC if _may_be_script() else None)
    return moment.isoformat(" ", "milliseconds" if "." in iso_time else "seconds").replace("+00:00", " UTC")
