"""`cs-cluster reset`: deletes the game data, so that the cluster starts empty."""

from __future__ import annotations

from functools import partial

import click

from connserver.cli.confirmation import confirm
from connserver.cli.find import load
from connserver.cli.output import ChangingText, echo, json_option, print_json
from connserver.cli.vocabulary import WAYS_BACK, yes_option


@click.command("reset")
@yes_option
@json_option
@click.pass_context
def reset_command(context: click.Context, yes: bool, as_json: bool) -> None:
    """Delete the game data, so that the cluster starts empty.

    Deletes all objects, users and rooms (also from an external database), and the logs. It says how much that
    is before it asks. cluster.toml, plugins, secret files and backups are kept. Stop the cluster first. If it
    has several hosts, run this command on each. To return to an earlier moment, use `restore` instead.

    \b
    Examples:
      cs-cluster reset
      cs-cluster reset --yes
    """
    from connserver.admin.host.reset import reset_world

    if not (yes or as_json):  # before any advice to stop the game
        echo(f"`reset` deletes all game data, and brings nothing back. {WAYS_BACK}\n", err=True)
    result = reset_world(load(context), None if yes else partial(confirm, yes=False), ChangingText().show)
    if as_json:
        print_json(result)
    elif not result.deleted:
        echo(f"{result.cluster} has no game data: {result.folder} does not exist.")
    else:
        echo(f"The game data of {result.cluster} is deleted.")
        for path in result.kept:
            echo(f"{path} was kept.")
