"""`cs-cluster secret`: sets, lists and removes the secrets that plugins read with `connserver.secret`."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final

import click

from connserver.cli.find import admin
from connserver.cli.output import (
    Column,
    TerminalProgress,
    console,
    echo,
    json_option,
    print_json,
    record_table,
)
lazy from connserver.admin.plugins.plugin_secrets import list_secrets, remove_secret, set_secret
lazy from connserver.cli.secret_input import read_secret
lazy from connserver.cluster.admin_api.plugins import SecretRow
lazy from connserver.plugin.secrets import NAME_RULE, is_secret_name

COLUMNS: Final[Sequence[Column[SecretRow]]] = (
    ("name", lambda secret: secret.name),
    ("updated", lambda secret: f"{datetime.fromtimestamp(secret.updated, UTC):%Y-%m-%d %H:%M:%S} UTC"),
)


@click.group("secret")
def secret_command() -> None:
    """Store API keys and other secrets for plugins.

    Plugins read them with `connserver.secret("NAME")`. The cluster stores them encrypted with a key from
    cluster.secret, which is not part of a backup; keep a copy of that file.

    \b
    Examples:
      cs-cluster secret set PAY_SECRET
      cs-cluster secret list
    """


def _checked_name(context: click.Context, parameter: click.Parameter, name: str) -> str:
    if not is_secret_name(name):  # not repeated in the message, because it may be NAME=value
        raise click.BadParameter(f"{NAME_RULE}. The value is read from a prompt, standard input or --file")
    return name


@secret_command.command("set")
@click.argument("name", callback=_checked_name)
@click.option(
    "--file", type=click.Path(dir_okay=False, exists=True, path_type=Path), help="Read the value from a file."
)
@json_option
@click.pass_context
def set_command(context: click.Context, name: str, file: Path | None, as_json: bool) -> None:
    """Set or replace the secret NAME. It takes effect at once, without a restart.

    The value is read from a prompt, from standard input or from a file, and never from the command line,
    where other users and the shell's history could see it. A byte order mark and one trailing line break are
    removed, or all surrounding whitespace at the prompt.

    \b
    Examples:
      cs-cluster secret set PAY_SECRET
      cs-cluster secret set APP_STORE_KEY --file AuthKey.p8
    """
    with admin(context) as cluster, TerminalProgress() as progress:
        value = read_secret(name, file)
        result = set_secret(cluster, name, value=value, show=progress.show, warn=partial(echo, err=True))
    if as_json:
        print_json(result)
    else:
        echo(f"{name} is set.")


@secret_command.command("list")
@json_option
@click.pass_context
def list_command(context: click.Context, as_json: bool) -> None:
    """List the names of the secrets. Values are never shown.

    \b
    Example:
      cs-cluster secret list
    """
    with admin(context) as cluster, TerminalProgress() as progress:
        listing = list_secrets(cluster, show=progress.show)
    if as_json:
        print_json(listing)
    elif not listing.secrets:
        echo("No secrets are set.")
    else:
        console().print(record_table(COLUMNS, listing.secrets))
        for secret in listing.secrets:
            if secret.problem:
                echo(f"Warning: {secret.problem}.")


@secret_command.command("remove")
@click.argument("name", callback=_checked_name)
@json_option
@click.pass_context
def remove_command(context: click.Context, name: str, as_json: bool) -> None:
    """Remove the secret NAME. Plugins then get the environment variable of that name, if there is one.

    \b
    Example:
      cs-cluster secret remove PAY_SECRET
    """
    with admin(context) as cluster, TerminalProgress() as progress:
        result = remove_secret(cluster, name, show=progress.show)
    if as_json:
        print_json(result)
    else:
        echo(f"{name} is removed.")
