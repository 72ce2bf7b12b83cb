"""`cs-cluster backup`, and the hidden command `dump`."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from connserver.cli.find import load
from connserver.cli.output import TerminalProgress, echo, json_option, print_json
from connserver.errors import ConnServerError

if TYPE_CHECKING:
    from connserver.admin.backup.extract import ExtractedBackup


@click.command("backup")
@click.argument("words", nargs=-1, required=True, metavar="[check|extract] FILE")
@click.option("--history", is_flag=True, help="Include the change history, which can be large.")
@click.option("--no-web-files", is_flag=True, help="Leave out the web files.")
@json_option
@click.pass_context
def backup_command(
    context: click.Context, words: tuple[str, ...], history: bool, no_web_files: bool, as_json: bool
) -> None:
    """Write a backup to FILE: all objects, users and rooms, the plugin code, the settings and the web files.

    The cluster stays online. The backup is a consistent snapshot taken after the command started. A backup of
    a stopped cluster contains every change, or the command fails. Restore it on any machine with `cs-cluster
    up --from FILE`.

    Only you can read the file. An earlier backup in FILE is replaced once the new one is complete; any other
    file is never overwritten. If FILE is a directory, the backup gets a new file in it.

    `backup check FILE` verifies a backup by reading every object in it, and summarises its contents.
    `backup extract FILE` writes its cluster.toml, plugin directories and web files, except those that exist.

    \b
    Examples:
      cs-cluster backup game.backup
      cs-cluster backup --history /srv/backups/
      cs-cluster backup check game.backup
    """
    match words:
        case ["check"]:
            raise click.UsageError(
                "`backup check` needs the FILE to verify; to write a backup named check, write ./check"
            )
        case ["check", file]:
            _verify(Path(file), _configured_name(context), as_json=as_json)
        case ["extract"]:
            raise click.UsageError(
                "`backup extract` needs the FILE to read; to write a backup named extract, write ./extract"
            )
        case ["extract", file]:
            result = extract_missing(context, Path(file), adapt=False, quiet=as_json)
            if as_json:
                print_json(result)
            elif not result.written:
                echo(f"Nothing was written: {file} has nothing that is missing here.")
        case [file]:
            _back_up(context, file, history=history, web_files=not no_web_files, as_json=as_json)
        case _:
            raise click.UsageError("specify one FILE, `check FILE` or `extract FILE`")


def extract_missing(
    context: click.Context, backup: Path, cluster_file: str | None = None, *, adapt: bool, quiet: bool
) -> ExtractedBackup:
    """Complete the selected cluster's directory from a backup, before its configuration is loaded."""
    from connserver.admin.backup.extract import extract_backup
    from connserver.admin.backup.origin import describe_backup

    path = Path(cluster_file or context.find_root().obj["cluster"] or "cluster.toml")
    with TerminalProgress(quiet=quiet) as progress:
        if whose := describe_backup(backup):
            progress.say(whose)
        return extract_backup(backup, path, progress, adapt=adapt)


def _back_up(
    context: click.Context, target: str, *, history: bool = False, web_files: bool = True, as_json: bool
) -> None:
    from connserver.admin.backup.write import write_backup
    from connserver.admin.client import Admin
    from connserver.config import Locations

    config = load(context)
    with Admin(config, Locations(config), lazy=True) as cluster, TerminalProgress(quiet=as_json) as progress:
        backup = write_backup(cluster, target, history=history, web_files=web_files, progress=progress)
    if as_json:
        print_json(backup)
    elif backup.complete:
        echo(f"{backup.file} has all game data of {backup.cluster}.")
    else:
        when = f"as of {backup.as_of} UTC" if backup.as_of else "as it is now"
        echo(f"{backup.file} has the game data of {backup.cluster} {when}. Later changes are not in it.")


def _verify(file: Path, cluster: str, *, as_json: bool) -> None:
    from connserver.admin.backup.origin import describe_backup
    from connserver.admin.backup.verify import verify_backup

    with TerminalProgress(quiet=as_json) as progress:
        contents = verify_backup(file, cluster, progress.show)
    if as_json:
        print_json(contents)
        return
    plugins = ", ".join(f"{name} {version}" for name, version in contents.plugins.items()) or "no plugins"
    kinds = "".join(f"\n  {kind}: {count:,}" for kind, count in contents.objects.items())
    echo(f"{file} is readable. It has the game data of {contents.cluster} with {plugins}:")
    echo(f"  rooms: {contents.rooms:,}\n  sessions: {contents.sessions:,}{kinds}")
    if contents.damaged:
        echo(f"  {contents.damaged:,} objects were already damaged when it was written, and cannot be read")
    if contents.has_settings:
        echo(
            f"It also has the settings, {contents.web_files:,} web files and {contents.history_rows:,} rows "
            "of history."
        )
    else:
        echo("It has no settings and no web files, because an earlier release wrote it.")
    echo(describe_backup(file))


def _configured_name(context: click.Context) -> str:
    """Return the name of the selected cluster, or "": `backup check` also works without one."""
    try:
        return load(context).cluster.name
    except ConnServerError:
        return ""


@click.command("dump", hidden=True)
@click.argument("file", type=click.Path(readable=False))
@json_option
@click.pass_context
def dump_command(context: click.Context, file: str, as_json: bool) -> None:
    """Alias of `cs-cluster backup FILE`.

    \b
    Example:
      cs-cluster dump game.dump
    """
    _back_up(context, file, as_json=as_json)
