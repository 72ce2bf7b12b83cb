"""How all commands read and print times and durations."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Final

import click

from connserver.admin.times import depends_on_zone, format_local_time, parse_duration, parse_past_time
from connserver.cli import confirmation, output


class PastTime(click.ParamType):  # type: ignore[type-arg] # not generic in older versions of click
    """A past time. It can lack a zone only if somebody sees how it is read, before anything changes."""

    name = "TIME"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Return the time in ISO 8601 format, as operations take it. Print the zone if it was implied."""
        now = datetime.now(UTC)
        try:
            moment = parse_past_time(value, now, None)
        except ValueError as error:
            self.fail(str(error), param, ctx)
        if depends_on_zone(value, now):
            # --yes is parsed before any time.
            if not confirmation.at_terminal() or click.get_current_context().params.get("yes") is True:
                problem = (
                    f"{value!r} needs a zone in a script or with --yes; put the whole time and its zone in "
                    'quotes, as in "14:05 UTC" or "14:05 Europe/Paris"'
                )
                self.fail(problem, param, ctx)
            output.echo(f"{value} is read as this computer's time: {format_local_time(moment)}.", err=True)
        return moment.astimezone(UTC).isoformat()


PAST_TIME: Final = PastTime()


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
    """Format a record's time with its zone, which is this computer's at a terminal, and otherwise UTC."""
    moment = datetime.fromisoformat(iso_time).astimezone(None if output.at_terminal() else UTC)
    return moment.isoformat(" ", "milliseconds" if "." in iso_time else "seconds").replace("+00:00", " UTC")
