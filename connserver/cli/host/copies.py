"""Says at a start whether this machine is a copy, and asks if a restore has left that open."""

from __future__ import annotations

import click

from connserver.admin.copies import copy_notice, is_undecided
from connserver.cli.host.deletions import is_attended
from connserver.cli.output import echo
from connserver.config import ClusterConfig
from connserver.config.rehearsals import Purpose, store_purpose
from connserver.errors import ClusterError


def announce_copy(config: ClusterConfig, *, yes: bool, needs_answer: bool = False) -> None:
    """If nobody can be asked, the game starts as production, or with `needs_answer` not at all."""
    if is_undecided(config):
        echo("This game data comes from another machine.", err=True)
        if is_attended() and not yes:
            _ask(config)
        elif needs_answer:
            raise ClusterError(
                "the backup is loaded, but this could be a rehearsal or a recovery; run `cs-cluster up` with "
                "CS_RUNS_AS=copy or CS_RUNS_AS=production"
            )
        else:
            echo("It starts as production. For a rehearsal, restore it with CS_RUNS_AS=copy.", err=True)
    if notice := copy_notice(config):
        echo(f"{notice}.", err=True)


def _ask(config: ClusterConfig) -> None:
    echo("A rehearsal sends no mail, calls no store and uploads no backups.", err=True)
    choices = click.Choice([Purpose.REHEARSAL.value, Purpose.PRODUCTION.value])
    store_purpose(config, Purpose(click.prompt("Run it as", type=choices, err=True)))
