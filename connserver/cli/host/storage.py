"""`cs-cluster storage`: moves the archive to another database, and frees a full disk."""

from __future__ import annotations

from pathlib import Path

import click

from connserver.admin.client import Admin
from connserver.cli.confirmation import confirm
from connserver.cli.find import load, load_started
from connserver.cli.output import TerminalProgress, echo
from connserver.cli.vocabulary import yes_option
from connserver.config import Locations
from connserver.config.checks import MAX_SECRET_FILE_BYTES, has_password
from connserver.errors import ClusterError
from connserver.util.text_file import parse_dsn


@click.group("storage")
def storage_command() -> None:
    """Manage the PostgreSQL database that holds the archive.

    \b
    Examples:
      cs-cluster storage move "host=10.77.0.10 user=connserver dbname=game"
      cs-cluster storage free
    """


@storage_command.command("move")
@click.argument("dsn", required=False)
@click.option(
    "--dsn-file",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="A file with the DSN, for one that has a password. The cluster keeps using this file.",
)
@yes_option
@click.pass_context
def move(context: click.Context, dsn: str | None, dsn_file: Path | None, yes: bool) -> None:
    """Move the archive to the empty database DSN, while players play.

    From the embedded PostgreSQL, the objects and the history are copied, cluster.toml is updated, and the
    nodes restart one at a time. If the current database is lost, the workers refill the new one. The move
    continues if you interrupt the command. Without --dsn-file, the DSN is saved in database.secret.

    To replace a broken embedded database with a new embedded one instead, move `storage/` out of the
    cluster's state directory while the cluster runs.

    \b
    Examples:
      cs-cluster storage move "host=10.77.0.10 user=connserver dbname=game"
      cs-cluster storage move --dsn-file database.secret
    """
    from connserver.admin.host.archive_move import (
        awaits_history,
        check_move,
        follow_running_move,
        has_moved_to,
        is_embedded,
        is_lost,
        move_archive,
    )
    from connserver.admin.host.archive_refill import finish_replacement, replace_archive

    if bool(dsn) == bool(dsn_file):
        raise click.UsageError("give either DSN or --dsn-file")
    if dsn and has_password(dsn):
        raise click.UsageError("other users can see a password in a command; use --dsn-file instead")
    dsn = _read_dsn(dsn_file) if dsn_file else dsn
    assert dsn
    config = load(context)
    # Lazy, because a move that an interrupted command began may be restarting this node.
    with Admin(config, Locations(config), lazy=True) as cluster, TerminalProgress() as progress:
        if follow_running_move(cluster, progress):
            return
        refills = is_lost(cluster)
        if not refills and has_moved_to(cluster, dsn):
            echo("The archive is already in that database.")
            finish_replacement(cluster, dsn, progress)
            return
        target = check_move(cluster, dsn, refills=refills)
        if refills:
            echo(
                f"The current database cannot be used, so the workers write all game data to {target}. The "
                "change history stays behind, so earlier changes can no longer be undone."
            )
        else:
            echo(f"This copies the archive to {target}, and then switches the nodes to it.")
            if awaits_history(cluster):
                echo(
                    "The change history from before the last failover has yet to arrive, and the move gives "
                    "it up. To keep it, first resolve the alert `history-left-behind` in `cs-cluster status`."
                )
        confirm("Players stay logged in. Move it now?", yes=yes)
        if refills and not yes and not is_lost(cluster):
            raise ClusterError("the current database works again, so nothing was moved")
        if is_embedded(cluster):
            move_archive(cluster, dsn=dsn, dsn_file=dsn_file, progress=progress, refills=refills)
            return
        replace_archive(cluster, dsn=dsn)
        echo("All nodes now switch to that database. The refill continues if you interrupt this command.")
        finish_replacement(cluster, dsn, progress)
        echo("The archive has moved, and is complete. Make a backup now: `cs-cluster backup FILE`.")


@storage_command.command("free")
@yes_option
@click.pass_context
def free(context: click.Context, yes: bool) -> None:
    """Make room on this machine's full disk, even if PostgreSQL cannot start.

    Until 512 MiB or a sixteenth of the disk is free, it deletes the rotated log files, the databases that a
    failover has replaced, the whole change history of the embedded PostgreSQL, and then the oldest scheduled
    backups. It asks before each step. The game data, the audit log and the newest intact backup stay. A
    running cluster resumes by itself.

    \b
    Example:
      cs-cluster storage free
    """
    from connserver.admin.host.database import is_running
    from connserver.admin.host.full_disk import remedies
    from connserver.config.active_settings import active_config

    config = active_config(load_started(context))
    outcome = "Nothing was deleted."
    for remedy in remedies(config):
        confirm(f"Delete {remedy.description}?", yes=yes)
        remedy.delete()
        echo(f"Deleted {remedy.description}.")
        outcome = "The cluster resumes by itself." if is_running(config) else "Start the cluster again."
    echo(f"The disk has room. {outcome}")


def _read_dsn(file: Path) -> str:
    try:
        with file.open("rb") as stream:
            if dsn := parse_dsn(stream.read(MAX_SECRET_FILE_BYTES)):
                return dsn
    except UnicodeDecodeError:
        pass
    raise ClusterError(f"{file} has no DSN; write one line such as `host=… user=… password=… dbname=…`")
