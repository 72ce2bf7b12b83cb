"""`cs-cluster backup`: writes the world to a file, from which `up --from` starts it anywhere.

`dump` and `restore` are the names of earlier versions for the same file.
"""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final

import click

from connserver.admin.backup.loading import READ_MOMENT
from connserver.admin.client import Admin
from connserver.admin.host.database import database_of_stopped, is_running
from connserver.admin.output_files import replacing
from connserver.admin.polling import until
from connserver.cli.find import load
from connserver.cli.host.backup_target import backup_path, replaced_bytes
from connserver.cli.host.kept_state import database_problem
from connserver.cli.output import ChangingText, echo, json_option, megabytes, print_json
from connserver.errors import ClusterError, ConnServerError

if TYPE_CHECKING:
    from connserver.config import ClusterConfig, Locations
    from connserver.storage.account import Account
    from connserver.storage.backup_file import BackupFile

POLL_INTERVAL_S: Final = 0.2
"""Interval for showing how much is written."""
REPORT_S: Final = 1.0
"""All nodes know within this time how far the groups have come."""
ARCHIVE_S: Final = 15.0
"""A backup waits for so long, twice, for the changes that were made before it."""
WITHOUT_ROWS: Final = ("history", "history_groups")
"""A world that begins with a backup begins a new history."""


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
            from connserver.cli.host.backup_check import check

            check(Path(file), cluster=_configured_name(context), as_json=as_json)
        case [file]:
            _back_up(context, file, as_json=as_json)
        case _:
            raise click.UsageError("write one FILE, or `check FILE`")


def _configured_name(context: click.Context) -> str:
    """The name of the selected cluster; "" if there is none, because `backup check` needs no cluster."""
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


def _back_up(context: click.Context, target: str, *, as_json: bool) -> None:
    """Write a backup, and print what it has."""
    text = ChangingText()
    try:
        done = write_backup(load(context), target, text.show, (lambda line: None) if as_json else echo)
    finally:
        text.clear()
    if as_json:
        print_json(done)
    elif not done["complete"]:
        when = f"as of {done['as_of']} UTC" if done["as_of"] else "as it is now"
        echo(f"{done['file']} has the world of {done['cluster']} {when}. Later changes are not in it.")
    else:
        echo(f"{done['file']} has the whole world of {done['cluster']}.")


def write_backup(
    config: ClusterConfig, target: str, show: Callable[[str], None], say: Callable[[str], None]
) -> dict[str, Any]:
    """Write a backup to a file, or into a directory; returns what it has.

    An earlier backup is replaced when the new one is complete. `say` is told that first, and `show` gets the
    progress.
    """
    from connserver.config import Locations
    from connserver.storage.account import this_account
    from connserver.storage.embedded import embedded_dsn
    from connserver.storage.programs import find_programs

    name, folder = config.cluster.name, config.local.state_dir / config.cluster.name
    if not folder.is_dir():
        raise ClusterError(f"{name} has no world: {folder} does not exist")
    locations = Locations(config)
    file = backup_path(target, name)
    programs = find_programs(this_account(), locations.storage_dir, show)
    if size := replaced_bytes(file, programs):
        say(f"This replaces the earlier backup in {file} ({megabytes(size)}).")
    runs, moment = is_running(config), ""

    def show_size(written: int) -> None:
        show(f"writing {file.name}: {megabytes(written)}")

    with replacing(file) as stream:
        if runs:
            dsn = config.storage.dsn or embedded_dsn(locations.storage_dir)
            moment = wait_until_archived(config, locations, dsn)
            dump_database(programs, dsn, stream, show_size)
        else:
            with database_of_stopped(config, locations) as dsn:
                refuse_incomplete(config, locations, dsn)
                dump_database(programs, dsn, stream, show_size)
        size = replaced_bytes(file, programs)  # another program may have written the file during the dump
    return {"cluster": name, "file": str(file), "complete": not runs, "as_of": moment, "replaced_bytes": size}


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
    from connserver.admin.backup.loading import load_as_it_is
    from connserver.cli.plugin_secrets import warn_if_unreadable
    from connserver.config import Locations

    config = load(context)
    locations = Locations(config)
    backup = open_backup(file, locations.storage_dir, config.cluster.name)
    with database_of_stopped(config, locations) as dsn:
        load_as_it_is(dsn, backup)
        warn_if_unreadable(config, dsn)
        fault, _ = database_problem(config, dsn)
    if as_json:
        print_json({"cluster": config.cluster.name, "file": str(file), "fault": fault})
        return
    echo(f"{file} is loaded. Start all nodes, then run `cs-cluster recover --all`.")
    if fault:
        echo(f"Before that, change {config.file}: {fault}.")


def wait_until_archived(config: ClusterConfig, locations: Locations, dsn: str) -> str:
    """Wait until PostgreSQL has all groups as of a moment after this call, if it can have that soon.

    Returns the moment, in UTC.
    """
    from connserver.storage.connection import Bounds, connect, storage_errors

    with connect(dsn, "backup", Bounds()) as connection, storage_errors(dsn):
        begun = connection.execute("SELECT now()").fetchone()
        time.sleep(REPORT_S)
        with suppress(ClusterError), Admin(config, locations) as cluster:
            commits = {row["id"]: row["commit"] for row in cluster.ask("status")["groups"]}
            until(
                lambda: all(row["archived"] >= commits[row["id"]] for row in cluster.ask("status")["groups"]),
                ARCHIVE_S,
            )

        end = time.monotonic() + ARCHIVE_S
        while True:
            is_later, moment = connection.execute(READ_MOMENT, begun).fetchone() or (True, "")
            if is_later or time.monotonic() > end:
                return moment or ""
            time.sleep(POLL_INTERVAL_S)


def open_backup(file: Path, folder: Path, cluster: str) -> BackupFile:
    """Read the head of a backup. `folder`: where PostgreSQL's programs can be, see `find_programs`.
    `cluster`: see `BackupFile.open`."""
    from connserver.storage.account import this_account
    from connserver.storage.backup_file import BackupFile

    return BackupFile.open(file, postgresql(this_account(), folder), cluster)


def postgresql(account: Account, state: Path) -> Path:
    """The folder of PostgreSQL's programs; shows the progress if they have to be fetched."""
    from connserver.storage.programs import find_programs

    text = ChangingText()
    try:
        return find_programs(account, state, text.show)
    finally:
        text.clear()


def refuse_incomplete(config: ClusterConfig, locations: Locations, dsn: str) -> None:
    """ClusterError if the logs of this host have changes that PostgreSQL lacks."""
    from connserver.storage.eras import archived_group
    from connserver.storage.ownership import ArchiveAccess
    from gossip.wal.files import stored_heads

    newest: dict[int, tuple[int, int, int]] = {}
    for node in config.host_nodes:
        for group, log in stored_heads(locations.node_dir(node.name) / "log").items():
            newest[group] = max(log, newest.get(group, log))
    missing = []
    for group, (era, _, head) in sorted(newest.items()):
        archived = archived_group(ArchiveAccess(dsn), group)
        if (archived.era, archived.op) < (era, head):
            missing.append(str(group))
    if missing:
        raise ClusterError(
            f"PostgreSQL lacks the last changes of groups {', '.join(missing)}; the logs of the nodes have "
            "them. Nothing was written: start the cluster, wait until `cs-cluster status` shows 0 operations "
            "not archived, stop it, and try again"
        )


def dump_database(
    programs: Path, dsn: str, stream: IO[bytes], on_progress: Callable[[int], None] = lambda written: None
) -> None:
    """Write the cluster's tables to a file in pg_dump's custom format. ClusterError if that fails.

    `programs`: the folder of PostgreSQL's programs. `on_progress` gets the number of bytes written.
    """
    from psycopg.conninfo import conninfo_to_dict, make_conninfo

    from connserver.storage.connection import Bounds, connect, storage_errors, whereabouts
    from connserver.storage.tables import own_tables

    with connect(dsn, "backup", Bounds()) as connection, storage_errors(dsn):
        tables = own_tables(connection)
    if not tables:
        raise ClusterError(
            f"PostgreSQL ({whereabouts(dsn)}) has no world to back up; start the cluster first, or correct "
            "[storage] dsn"
        )
    selection = [f"--table={qualified}" for qualified in tables.values()]
    selection += [f"--exclude-table-data={tables[name]}" for name in WITHOUT_ROWS if name in tables]
    given = {key: str(value) for key, value in conninfo_to_dict(dsn).items()}
    password = given.pop("password", "")  # other users can see the arguments of a program
    with subprocess.Popen(
        [str(programs / "pg_dump"), "-Fc", "--strict-names", *selection, "-d", make_conninfo(**given)],
        env={**os.environ, **({"PGPASSWORD": password} if password else {})},
        stdin=subprocess.DEVNULL,
        stdout=stream,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        errors = None
        while errors is None:
            try:
                _, errors = process.communicate(timeout=POLL_INTERVAL_S)
            except subprocess.TimeoutExpired:
                on_progress(os.fstat(stream.fileno()).st_size)
    if process.returncode:
        raise ClusterError(f"pg_dump has failed: {errors.strip()}")
