"""The options that select a moment in the scheduled backups."""

from __future__ import annotations

from functools import wraps
from typing import Any, cast

import click

from connserver.admin.backup.ambiguity import AmbiguousMark
from connserver.cli.confirmation import at_terminal, choose
from connserver.cli.game_data.time_options import PAST_TIME
from connserver.cli.output import echo, on_one_line
from connserver.cli.vocabulary import FunctionT


def refuse_empty(context: click.Context, parameter: click.Parameter, value: str | None) -> str:
    """Keep a script's unset variable from selecting the newest moment."""
    if value is not None and not value.strip():
        raise click.BadParameter("it is empty; give a value, or leave the option out")
    return value or ""


def _pin_time(context: click.Context, parameter: click.Parameter, value: str | None) -> str:
    text = refuse_empty(context, parameter, value)
    return PAST_TIME.convert(text, parameter, context) if text else ""


def can_ask() -> bool:
    """Whether this command may ask a question that a script cannot answer."""
    options = click.get_current_context().params
    return at_terminal() and not (options.get("yes") or options.get("as_json"))


def _asking_for_mark(function: FunctionT) -> FunctionT:
    """Repeat a command whose `--before` is ambiguous, with the mark that the user chooses."""

    @wraps(function)
    def command(*arguments: Any, **options: Any) -> Any:
        try:
            return function(*arguments, **options)
        except AmbiguousMark as error:
            if not at_terminal():
                raise
            ambiguity = error.ambiguity
        echo(f"Several marks could be meant: {ambiguity.reason}.", err=True)
        index = choose("Go back to before number", [*map(on_one_line, ambiguity.lines)])
        options["before"] = list(ambiguity.candidates)[index]
        return function(*arguments, **options)

    return cast("FunctionT", command)


def moment_options(function: FunctionT) -> FunctionT:
    """Add `--at`, `--before` and `--cluster-id`, which are "" by default.

    `at` arrives in ISO 8601 with its offset, so it means the same later, and on a server in another zone.
    """
    at = click.option(
        "--at",
        metavar="TIME",
        callback=_pin_time,
        help='The moment, such as 14:05, "yesterday 6pm" or "10 minutes ago". At a terminal, the default '
        "zone is this computer's.",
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
    return at(before(cluster_id(_asking_for_mark(function))))


leave_out_option = click.option(
    "--leave-out",
    multiple=True,
    metavar="ENTRIES",
    help="Do not apply these entries of the ledger again: an ID, a type such as ban, a type and source "
    "such as ban:game or payment:/pay, secret, secret:NAME, or all. Repeatable.",
)
