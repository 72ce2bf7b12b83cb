"""`cs-cluster backup`: writes the world to a file, from which `up --from` starts it anywhere.

`dump` and `restore` are the names of earlier versions for the same file.
"""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from connserver.cli.find import Admin, load
from connserver.cli.host.kept_state import database_problem
from connserver.cli.output import ChangingText, echo, json_option, print_json
from connserver.cli.waiting import until
from connserver.errors import ClusterError

if TYPE_CHECKING:
    from connserver.config import ClusterConfig, Locations
    from connserver.storage.account import Account
    from connserver.storage.backup_file import BackupFile

LOOK_S: Final = 0.2
"""Interval for showing how much is written."""
REPORT_S: Final = 1.0
"""All nodes know within this time how far the groups have come."""
ARCHIVE_S: Final = 15.0
"""A backup waits for so long, twice, for the changes that were made before it."""
WITHOUT: Final = ("--exclude-table-data=history", "--exclude-table-data=history_groups")
"""A world that begins with a backup begins a new history."""
READ_MOMENT: Final = """
SELECT is_newest OR complete_at >= %s,
    to_char((CASE WHEN is_newest THEN now() ELSE complete_at END) AT TIME ZONE 'UTC',
        'YYYY-MM-DD HH24:MI:SS')
FROM cluster, (
    SELECT round = 0 OR complete >= (SELECT max(changed) FROM partition_groups) AS is_newest
    FROM cluster
) AS state
"""
"""Whether PostgreSQL has a moment after the given one, and which."""


@click.command("backup")
@click.argument("words", nargs=-1, required=True, metavar="[check] FILE")
@json_option
@click.pass_context
def backup_command(context: click.Context, words: tuple[str, ...], as_json: bool) -> None:
    """Write a backup of the world to FILE: all objects, users and rooms, and the plugin code.

    The cluster stays online. The backup is a consistent snapshot taken after the command started. A backup of
    a stopped cluster contains every change, or the command fails. Restore it on any machine with `cs-cluster
    up --from FILE`.

    `backup check FILE` verifies a backup by reading every object in it, and summarises its contents.

    \b
    Examples:
      cs-cluster backup world.backup
      cs-cluster backup check world.backup
    """
    is_check = len(words) == 2 and words[0] == "check"
    if len(words) != 1 + is_check:
        raise click.UsageError("write one FILE, or `check FILE`")
    if is_check:
        from connserver.cli.host.backup_check import check

        check(Path(words[1]), as_json=as_json)
    else:
        _back_up(context, Path(words[0]), as_json=as_json)


@click.command("dump")
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@json_option
@click.pass_context
def dump_command(context: click.Context, file: Path, as_json: bool) -> None:
    """Alias of `cs-cluster backup FILE`.

    \b
    Example:
      cs-cluster dump world.dump
    """
    _back_up(context, file, as_json=as_json)


def _back_up(context: click.Context, file: Path, *, as_json: bool) -> None:
    """Write a backup, and print what it has."""
    text = ChangingText()
    try:
        done = write_backup(load(context), file, text.show)
    finally:
        text.clear()
    if as_json:
        print_json(done)
    elif not done["complete"]:
        when = f"as of {done['as_of']} UTC" if done["as_of"] else "as it is now"
        echo(f"{file} has the world of {done['cluster']} {when}. Later changes are not in it.")
    else:
        echo(f"{file} has the whole world of {done['cluster']}.")


def write_backup(config: ClusterConfig, file: Path, show: Callable[[str], None]) -> dict[str, Any]:
    """Write a backup; returns what it has. A file that exists is replaced when the new one is complete.

    `show` gets the progress.
    """
    from connserver.config import Locations
    from connserver.storage.embedded import embedded_dsn
    from connserver.storage.lock import LOCK_FILE, is_locked

    name, folder = config.cluster.name, config.local.state_dir / config.cluster.name
    if not folder.is_dir():
        raise ClusterError(f"{name} has no world: {folder} does not exist")
    locations = Locations(config)
    runs, moment = is_locked(folder / LOCK_FILE), ""
    unfinished = file.with_name(file.name + ".unfinished")
    try:
        if runs:
            dsn = config.storage.dsn or embedded_dsn(locations.storage_dir)
            moment = wait_until_archived(config, locations, dsn)
            dump_database(locations, dsn, unfinished, show)
        else:
            with database_of_stopped(config, locations) as dsn:
                refuse_incomplete(config, locations, dsn)
                dump_database(locations, dsn, unfinished, show)
        unfinished.replace(file)
    finally:
        unfinished.unlink(missing_ok=True)
    return {"cluster": name, "file": str(file), "complete": not runs, "as_of": moment}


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
    from connserver.cli.host.loading import load_as_it_is
    from connserver.config import Locations

    config = load(context)
    locations = Locations(config)
    backup = open_backup(file, locations.storage_dir)
    with database_of_stopped(config, locations) as dsn:
        load_as_it_is(dsn, backup)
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
            time.sleep(LOOK_S)


def open_backup(file: Path, folder: Path) -> BackupFile:
    """Read the head of a backup. `folder`: where PostgreSQL's programs can be, see `find_programs`."""
    from connserver.storage.account import this_account
    from connserver.storage.backup_file import BackupFile

    return BackupFile.open(file, postgresql(this_account(), folder))


def postgresql(account: Account, state: Path) -> Path:
    """The folder of PostgreSQL's programs; shows the progress if they have to be fetched."""
    from connserver.storage.programs import find_programs

    text = ChangingText()
    try:
        return find_programs(account, state, text.show)
    finally:
        text.clear()


@contextmanager
def database_of_stopped(config: ClusterConfig, locations: Locations) -> Iterator[str]:
    """The DSN of a cluster that does not run on this host. Its embedded PostgreSQL runs meanwhile."""
    from connserver.storage.embedded import EmbeddedPostgres
    from connserver.storage.lock import StateLock

    with StateLock(locations.cluster_dir):
        if config.storage.dsn:
            yield config.storage.dsn
            return
        with StateLock(locations.storage_dir) as lock:
            server = EmbeddedPostgres(locations.storage_dir, lock=lock)
            try:
                yield server.start()
            finally:
                server.stop()


def refuse_incomplete(config: ClusterConfig, locations: Locations, dsn: str) -> None:
    """ClusterError if the logs of this host have changes that PostgreSQL lacks."""
    from connserver.storage.eras import archived_group
    from connserver.storage.ownership import ArchiveAccess
    from gossip.wal.heads import stored_heads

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
    locations: Locations, dsn: str, file: Path, show: Callable[[str], None] = lambda text: None
) -> None:
    """Write the database to a file in pg_dump's custom format. ClusterError if that fails.

    `show` gets the progress.
    """
    from psycopg.conninfo import conninfo_to_dict, make_conninfo

    from connserver.storage.account import this_account
    from connserver.storage.programs import find_programs

    given = {key: str(value) for key, value in conninfo_to_dict(dsn).items()}
    password = given.pop("password", "")  # other users can see the arguments of a program
    folder = find_programs(this_account(), locations.storage_dir, show)
    with subprocess.Popen(
        [str(folder / "pg_dump"), "-Fc", *WITHOUT, "-f", str(file), "-d", make_conninfo(**given)],
        env={**os.environ, **({"PGPASSWORD": password} if password else {})},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        errors = None
        while errors is None:
            try:
                _, errors = process.communicate(timeout=LOOK_S)
            except subprocess.TimeoutExpired:
                with suppress(FileNotFoundError):
                    show(f"writing {file.stem}: {file.stat().st_size / 1e6:.1f} MB")
    if process.returncode:
        raise ClusterError(f"pg_dump has failed: {errors.strip()}")
