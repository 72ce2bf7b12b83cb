"""The options that select a moment in the scheduled backups."""

from __future__ import annotations

import time

import click

from connserver.cli.vocabulary import FunctionT
from connserver.errors import ClusterError


def refuse_empty(context: click.Context, parameter: click.Parameter, value: str | None) -> str:
    """Keep a script's unset variable from selecting the newest moment."""
    if value is not None and not value.strip():
        raise click.BadParameter("it is empty; give a value, or leave the option out")
    return value or ""


def _pin_time(context: click.Context, parameter: click.Parameter, value: str | None) -> str:
    from datetime import UTC, datetime

    from connserver.admin.backup.targets import parse_time

    if not (text := refuse_empty(context, parameter, value)):
        return ""
    try:
        return datetime.fromtimestamp(parse_time(text, time.time()), UTC).isoformat()
    except ClusterError as error:
        raise click.BadParameter(str(error)) from None


def moment_options(function: FunctionT) -> FunctionT:
    """Add `--at`, `--before` and `--cluster-id`, which are "" by default.

    `at` arrives in ISO 8601 with its offset, so it means the same later, and on a server in another zone.
    """
    at = click.option(
        "--at",
        metavar="TIME",
        callback=_pin_time,
        help='The moment, such as 14:05, "yesterday 6pm" or "10 minutes ago". It is in this computer\'s '
        "time zone unless you add one.",
    )
    before = click.option(
        "--before",
        metavar="MARK",
        callback=refuse_empty,
        help="The moment just before the latest update, reload, rollback, deploy or restore, or before a "
        "mark from `backup list`.",
    )
    cluster_id = click.option(
        "--cluster-id", metavar="ID", default="", help="Which game data to use, if the backups have several."
    )
    return at(before(cluster_id(function)))


leave_out_option = click.option(
    "--leave-out",
    multiple=True,
    metavar="ENTRIES",
    help="Do not apply these entries of the ledger again: an ID, a type such as ban, ban:game, or all.",
)
