"""Asks what game data from elsewhere is for, and says at a start whether this machine is a copy."""

from __future__ import annotations

import click

from connserver.admin.copies import UNSTATED, copy_notice, is_copy, is_undecided
from connserver.cli.host.moments import can_ask
from connserver.cli.output import echo
from connserver.config import ClusterConfig
from connserver.config.rehearsals import Purpose, store_purpose
from connserver.errors import ClusterError


def announce_copy(config: ClusterConfig) -> None:
    """Raises ClusterError if loaded game data still lacks a purpose, and nobody can be asked."""
    if is_undecided(config):
        store_purpose(config, stated_purpose(Purpose.UNDECIDED, config))
    if notice := copy_notice(config):
        echo(f"{notice}.", err=True)


def stated_purpose(purpose: Purpose, config: ClusterConfig | None) -> Purpose:
    """Ask for a purpose that is undecided, or raise ClusterError. `config` is None for another machine."""
    if purpose is not Purpose.UNDECIDED:
        return purpose
    if config is None or not can_ask():
        raise ClusterError(UNSTATED)
    echo(
        "This game data comes from elsewhere. A rehearsal sends no mail, calls no store and uploads nothing.",
        err=True,
    )
    choices = click.Choice([Purpose.REHEARSAL.value, Purpose.PRODUCTION.value])
    purpose = Purpose(click.prompt("Run it as", type=choices, err=True))
    if purpose is Purpose.PRODUCTION and is_copy(config):
        raise ClusterError('this machine overrides the domain; write runs_as = "production" into local.toml')
    return purpose
