"""Warns the operator before a command deletes data, and asks for confirmation at a terminal."""

from __future__ import annotations

import sys
from collections.abc import Sequence

import click

from connserver import system
from connserver.admin.host.checks.prerequisites import other_game_file
from connserver.cli.confirmation import ask_or_abort, confirm
from connserver.cli.development.typed_lines import can_answer
from connserver.cli.output import ChangingText, echo
from connserver.config import ClusterConfig

yes_option = click.option(
    "--yes",
    is_flag=True,
    is_eager=True,
    help="Do not ask for confirmation if the change deletes data, or takes over another directory's.",
)


def is_attended() -> bool:
    """Whether someone can see a question and answer it."""
    return can_answer() and system.is_terminal(sys.stderr)


def announce(lines: Sequence[str], question: str, *, yes: bool) -> None:
    """Print what a command is about to delete, if anything, and ask if an operator is at the terminal.

    This is for commands that normally ask nothing. Service managers and scripts run them, and cannot answer.
    """
    for line in lines:
        echo(line, err=True)
    if lines and not yes and is_attended():
        ask_or_abort(question)


def confirm_takeover(config: ClusterConfig, *, yes: bool) -> None:
    """Require consent before a copy of a game's directory runs on the original's data."""
    if other := other_game_file(config):
        confirm(
            f"The game data of {config.cluster.name} belongs to {other}, which last started it. To give this "
            "directory its own data, set a different `name` under [cluster]. Take over that data instead?",
            yes=yes,
        )


def confirm_start(config: ClusterConfig, *, yes: bool) -> None:
    """Announce what a start upgrades for good or deletes. If nobody can confirm it, say what is kept."""
    from connserver.admin.host.checks.retired_levels import no_way_back
    from connserver.admin.host.deletions import deletions_at_start
    from connserver.admin.host.held_retentions import confirm_retentions, unconfirmed_retentions

    if warning := no_way_back(config):
        announce([warning], "Start this version with this data?", yes=yes)
    if not (yes or is_attended()):
        for change in unconfirmed_retentions(config):
            echo(
                f"Not changing {change}, which can delete data. To confirm it, run `cs-cluster apply`, or "
                "start with --yes.",
                err=True,
            )
        return
    deletes = deletions_at_start(config, ChangingText().show)
    announce(deletes, "Start with these settings and delete this data?", yes=yes)
    confirm_retentions(config)
