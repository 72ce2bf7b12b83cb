"""`cs-cluster backup`, its alias `dump`, and `restore`."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import click

from connserver.cli.find import load
from connserver.cli.output import ChangingText, TerminalProgress, echo, json_option, print_json
from connserver.errors import ConnServerError


@click.command("backup")
@click.argument("words", nargs=-1, required=True, metavar="[check] FILE")
@json_option
@click.pass_context
def backup_command(context: click.Context, words: tuple[str, ...], as_json: bool) -> None:
    """Write a backup of the world to FILE: all objects, users and rooms, and the plugin code.

    The cluster stays online. The backup is a consistent snapshot taken after the command started. A backup of
    a stopped cluster contains every change, or the command fails. Restore it on any machine with `cs-cluster
    up --from FILE`.

    Only you can read the file. An earlier backup in FILE is replaced once the new one is complete; any other
    file is never overwritten. If FILE is a directory, the backup gets a new file in it.

    `backup check FILE` verifies a backup by reading every object in it, and summarises its contents.

    \b
    Examples:
      cs-cluster backup world.backup
      cs-cluster backup /srv/backups/
      cs-cluster backup check world.backup
    """
    match words:
        case ["check"]:
            raise click.UsageError(
                "`backup check` needs the FILE to verify; to write a backup named check, write ./check"
            )
        case ["check", file]:
            _verify(Path(file), _configured_name(context), as_json=as_json)
        case [file]:
            _back_up(context, file, as_json=as_json)
        case _:
            raise click.UsageError("write one FILE, or `check FILE`")


def _back_up(context: click.Context, target: str, *, as_json: bool) -> None:
    from connserver.admin.backup.write import write_backup
    from connserver.admin.client import Admin
    from connserver.config import Locations

    config = load(context)
    with Admin(config, Locations(config), lazy=True) as cluster, TerminalProgress(quiet=as_json) as progress:
        backup = write_backup(cluster, target, progress=progress)
    if as_json:
        print_json(backup)
    elif backup.complete:
        echo(f"{backup.file} has the whole world of {backup.cluster}.")
    else:
        when = f"as of {backup.as_of} UTC" if backup.as_of else "as it is now"
        echo(f"{backup.file} has the world of {backup.cluster} {when}. Later changes are not in it.")


def _verify(file: Path, cluster: str, *, as_json: bool) -> None:
    from connserver.admin.backup.verify import verify_backup

    with TerminalProgress(quiet=as_json) as progress:
        contents = verify_backup(file, cluster, progress.show)
    if as_json:
        print_json(contents)
        return
    plugins = ", ".join(f"{name} {version}" for name, version in contents.plugins.items()) or "no plugins"
    kinds = "".join(f"\n  {kind}: {count:,}" for kind, count in contents.objects.items())
    echo(f"{file} opens. It has the world of {contents.cluster} with {plugins}:")
    echo(f"  rooms: {contents.rooms:,}\n  sessions: {contents.sessions:,}{kinds}")
    if contents.damaged:
        echo(f"  {contents.damaged:,} objects were damaged before, and cannot be read")


def _configured_name(context: click.Context) -> str:
    """Return the name of the selected cluster, or "": `backup check` also works without one."""
    try:
        return load(context).cluster.name
    except ConnServerError:
        return ""


@click.command("dump")
@click.argument("file", type=click.Path(readable=False))
@json_option
@click.pass_context
def dump_command(context: click.Context, file: str, as_json: bool) -> None:
    """Alias of `cs-cluster backup FILE`.

    \b
    Example:
      cs-cluster dump world.dump
    """
    _back_up(context, file, as_json=as_json)


@click.command("restore")
@click.argument("file", type=click.Path(dir_okay=False, exists=True, path_type=Path))
@json_option
@click.pass_context
def restore_command(context: click.Context, file: Path, as_json: bool) -> None:
    """Load a backup into the empty database configured in cluster.toml, without starting the cluster.

    `cs-cluster up --from FILE` is usually simpler. With `restore`, `name` and `partition_groups` must match
    the backup, and you must run `cs-cluster recover --all` after starting the cluster.

    \b
    Example:
      cs-cluster restore world.backup
    """
    from connserver.admin.backup.restore import restore_backup

    config = load(context)
    result = restore_backup(config, file, ChangingText().show, partial(echo, err=True))
    if as_json:
        print_json(result)
        return
    echo(f"{file} is loaded. Start all nodes, then run `cs-cluster recover --all`.")
    if result.fault:
        echo(f"Before that, change {config.file}: {result.fault}.")
