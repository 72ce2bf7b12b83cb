"""`cs-cluster restore`."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import click

from connserver.cli.find import load
from connserver.cli.host.backup import extract_missing
from connserver.cli.output import ChangingText, echo, json_option, print_json


@click.command("restore", hidden=True)
@click.argument("file", type=click.Path(dir_okay=False, exists=True, path_type=Path))
@json_option
@click.pass_context
def restore_command(context: click.Context, file: Path, as_json: bool) -> None:
    """Load a backup into the empty database configured in cluster.toml, without starting the cluster.

    `cs-cluster up --from FILE` is usually simpler. With `restore`, `name` and `partition_groups` must match
    the backup, and you must run `cs-cluster recover --all` after starting the cluster.

    \b
    Example:
      cs-cluster restore game.backup
    """
    from connserver.admin.backup.restore import restore_backup

    extract_missing(context, file, adapt=True, quiet=as_json)
    config = load(context)
    result = restore_backup(config, file, ChangingText().show, partial(echo, err=True))
    if as_json:
        print_json(result)
        return
    echo(f"{file} is loaded. Start all nodes, then run `cs-cluster recover --all`.")
    if result.fault:
        echo(f"Before that, change {config.file}: {result.fault}.")
