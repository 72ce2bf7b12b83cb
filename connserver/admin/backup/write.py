"""Writes a backup: a pg_dump of the cluster's tables, with attachments. It overwrites only other backups."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from itertools import count
from pathlib import Path
from typing import IO, Final

from connserver.admin.client import Admin
from connserver.admin.host.database import database_of_stopped, is_running, is_shared, require_current
from connserver.admin.operations import Effect, Name, Progress, operation
from connserver.admin.output_files import has_content, write_errors
from connserver.admin.polling import attempts, retry, until
from connserver.admin.roles import OPERATOR
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.status import GetStatus
from connserver.cluster.last_copy import AWAIT_FAILOVER, REPAIR_ARCHIVE
from connserver.config import ClusterConfig
from connserver.errors import ClusterError, DatabaseUnreachable, StorageError
from connserver.storage.increment_file import COMPACT
from connserver.storage.replacement import external_dsn, stored_replacement
from connserver.util.files import Owner, replacing
from connserver.util.quantities import megabytes
lazy from connserver.config import Locations

POLL_INTERVAL_S: Final = 0.2
STATUS_DELAY_S: Final = 1.0
"""The time within which every node learns the current commit position of all groups."""
ARCHIVE_TIMEOUT_S: Final = 15.0
"""Limits each of the two waits for earlier changes to reach PostgreSQL."""
RESTART_TIMEOUT_S: Final = 10.0
REPLACE_DAMAGED: Final = (
    "The database is damaged. Keep the cluster running, because its workers have all game data, and see "
    '"Replacing the database" in the manual'
)
IS_REFILLING: Final = "SELECT complete = 0 AND (SELECT max(exact) FROM partition_groups) > 0 FROM cluster"


class WrittenBackup(AdminRecord):
    """A backup that was written."""

    cluster: str
    file: str
    complete: bool
    """Whether the cluster was stopped, so that the backup contains every change."""
    as_of: str
    """The time of a running cluster's snapshot in UTC, or ""."""
    replaced_bytes: int
    """The size of the earlier backup that it replaced, or 0."""
    web_files: int
    """The number of web files in it."""


def _require_absolute_path(file: str, **options: bool) -> None:
    """A console user does not know the working directory of the console's process."""
    if not Path(file).is_absolute():
        raise ValueError("`file` must be an absolute path on the console's machine")


@operation("backup", OPERATOR, Effect.CHANGES, console_check=_require_absolute_path, audits_result="file")
def write_backup(
    admin: Admin, file: Name, *, history: bool = False, web_files: bool = True, progress: Progress
) -> WrittenBackup:
    """Back up a running or stopped cluster to a file, or to a new file in a directory.

    It has the game data and the active settings, and optionally the change history and web files. An earlier
    backup is replaced only when the new one is complete.
    """
    from connserver.admin.backup.attachments import append_attachments
    from connserver.config.active_settings import active_config
    from connserver.storage.dump_programs import programs_for_server
    from connserver.storage.embedded import embedded_dsn

    config = admin.config
    locations = admin.locations
    name = config.cluster.name
    folder = config.local.state_dir / config.cluster.name
    if not folder.is_dir():
        raise ClusterError(f"{name} has no game data: {folder} does not exist")
    path = backup_path(file, name)
    if path.parent.exists() and not os.access(path.parent, os.W_OK):
        raise ClusterError(
            f"{path} cannot be written: there is no permission to write to {path.parent}; choose another "
            f"directory, such as {folder}"
        )
    if size := replaced_bytes(path, locations.storage_dir, progress.show):
        progress.say(f"This replaces the earlier backup in {path} ({megabytes(size)}).")
    is_online = is_running(config)
    as_of = ""
    has_peers = is_shared(config)
    require_current(admin)
    archive = stored_replacement(config)

    def show_size(written: int) -> None:
        progress.show(f"writing {path.name}: {megabytes(written)}")

    with write_errors(path), replacing(path, owner=Owner.current()) as stream, ExitStack() as stack:
        if is_online:
            dsn = external_dsn(config) or embedded_dsn(locations.storage_dir)
        else:
            dsn = stack.enter_context(database_of_stopped(config, locations))
        major = _server_version(admin, dsn, has_peers=has_peers)
        programs = programs_for_server(major, locations.storage_dir, progress.show)
        if is_online:
            as_of = wait_until_archived(admin, dsn)
        elif has_peers:
            progress.say("This machine is stopped, so the others may have later changes.")
            as_of = _last_write(dsn)
        else:
            refuse_incomplete(config, locations, dsn)
        refuse_refill(dsn)
        snapshot_time = datetime.now(UTC).timestamp()
        dump_database(programs, dsn, stream, show_size, history=history)
        if stored_replacement(config) != archive:
            raise ClusterError(
                "the archive has just moved to another database, so nothing was written; try again"
            )
        attached = append_attachments(
            stream, active_config(config), progress, web_files=web_files, as_of=snapshot_time
        )
        # Another program may have written the file during the dump.
        size = replaced_bytes(path, locations.storage_dir, progress.show)
    return WrittenBackup(
        name,
        str(path.parent.resolve() / path.name),
        complete=not (is_online or has_peers),
        as_of=as_of,
        replaced_bytes=size,
        web_files=attached,
    )


def _server_version(admin: Admin, dsn: str, *, has_peers: bool) -> int:
    """Return PostgreSQL's major version. Waits for a server that is restarting."""
    from connserver.storage.connection import Bounds, connect, major_version

    attempt = partial(connect, dsn, "backup", Bounds())
    try:
        with retry(admin.clock, attempt, (DatabaseUnreachable,), RESTART_TIMEOUT_S, 0.25) as connection:
            return major_version(connection)
    except StorageError as error:
        remedy = AWAIT_FAILOVER if has_peers else REPAIR_ARCHIVE
        if "the database system is " in str(error):  # starting up, shutting down, or in recovery mode
            remedy = "Wait until it accepts connections"
        raise StorageError(f"{str(error).rstrip('?.')}. {remedy}; then try again") from None


def backup_path(target: str, cluster: str) -> Path:
    """Return the file for a path that the operator typed. A directory gets a new, timestamped file."""
    path = Path(target)
    if not target:
        raise ClusterError("the name of the backup is empty; name a file or a directory")
    if target == "-":
        raise ClusterError("a backup cannot be written to standard output; name a file or a directory")
    if not os.path.isdir(path):  # noqa: PTH112 - False without permission; writing then gives the error
        if target.endswith(("/", os.sep)):
            raise ClusterError(f"there is no directory {path}; create it, or name a file")
        return path
    stem = f"{cluster}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}"
    names = (f"{stem}-{number}.backup" if number > 1 else f"{stem}.backup" for number in count(1))
    return next(path / name for name in names if not os.path.lexists(path / name))


def replaced_bytes(file: Path, folder: Path, show: Callable[[str], None]) -> int:
    """Return the size of the earlier backup at this path, or 0. Raises ClusterError for any other file.

    See `find_programs` for `folder` and `show`.
    """
    from connserver.storage.backup_file import has_signature, is_backup
    from connserver.storage.dump_programs import programs_for_file

    # The backup replaces a link itself, which must not happen to one such as /dev/stdout.
    if not has_content(file) and not file.is_symlink():
        return 0
    if not has_signature(file) or not is_backup(file, programs_for_file(file, folder, show)):
        raise ClusterError(
            f"{file} exists and is not a ConnServer backup, so it was not overwritten; choose another name, "
            "or delete the file"
        )
    return file.stat().st_size


def wait_until_archived(admin: Admin, dsn: str, timeout_s: float | None = None) -> str:
    """Wait for a limited time until the archive is consistent as of a time after this call.

    Return the time that it has reached, in UTC.
    """
    from connserver.admin.backup.loading import READ_MOMENT
    from connserver.admin.host.archive_refill import missing_groups
    from connserver.storage.connection import Bounds, connect, storage_errors

    timeout_s = timeout_s or ARCHIVE_TIMEOUT_S
    with connect(dsn, "backup", Bounds()) as connection, storage_errors(dsn):
        started_at = connection.execute("SELECT now()").fetchone()
        admin.clock.sleep(STATUS_DELAY_S)
        status = None
        with suppress(ClusterError):
            status = admin.call(GetStatus())
            commits = {group.id: group.commit for group in status.groups}

            def is_archived() -> bool:
                # A group that a split has created meanwhile has no entry.
                groups = admin.call(GetStatus()).groups
                return all(group.archived >= commits.get(group.id, 0) for group in groups)

            until(admin.clock, is_archived, timeout_s)
        if status is not None and (missing := missing_groups(status, dsn)):
            raise ClusterError(
                f"PostgreSQL lacks data of group {missing[0]} that was archived before, so nothing was "
                "written. If the database is new, try again when `cs-cluster status` shows no alert; "
                "otherwise check that all machines use the same one"
            )

        for _ in attempts(admin.clock, timeout_s, POLL_INTERVAL_S):
            is_later, moment = connection.execute(READ_MOMENT, started_at).fetchone() or (True, "")
            if is_later:
                break
        return moment or ""


def _last_write(dsn: str) -> str:
    """Return the time of the archive's latest change, in UTC."""
    from connserver.storage.connection import Bounds, connect, storage_errors
    from connserver.storage.ownership import read_owner

    with connect(dsn, "backup", Bounds()) as connection, storage_errors(dsn):
        if moment := read_owner(connection, dsn, "").last_write:
            return moment.removesuffix(" UTC")
    raise ClusterError("this machine's database has no game data; make the backup on a running machine")


def refuse_refill(dsn: str) -> None:
    """Raise ClusterError until a refilled database has a consistent snapshot of all groups."""
    from connserver.storage.connection import Bounds, connect, storage_errors
    from connserver.storage.tables import own_tables

    with connect(dsn, "backup", Bounds()) as connection, storage_errors(dsn):
        if "newer" in own_tables(connection) and connection.execute(IS_REFILLING).fetchone() == (True,):
            raise ClusterError(
                "the workers have not finished refilling the database, so nothing was written; keep the "
                "cluster running, and try again in a minute"
            )


def refuse_incomplete(config: ClusterConfig, locations: Locations, dsn: str) -> None:
    """Raise ClusterError if this host's write-ahead logs have changes that are not in PostgreSQL."""
    from connserver.storage.eras import archived_group
    from connserver.storage.ownership import ArchiveAccess
    from gossip.interface import newest_heads

    newest = newest_heads(locations.node_dir(node.name) for node in config.host_nodes)
    missing = []
    for group, (era, _, head) in sorted(newest.items()):
        archived = archived_group(ArchiveAccess(dsn), group)
        if (archived.era, archived.op) < (era, head):
            missing.append(str(group))
    if missing:
        raise ClusterError(
            f"PostgreSQL lacks the latest changes of groups {', '.join(missing)}; the nodes' write-ahead "
            "logs have them. Nothing was written: start the cluster, wait until `cs-cluster status` shows 0 "
            "operations not archived, stop it, and try again"
        )


def dump_database(
    programs: Path,
    dsn: str,
    stream: IO[bytes],
    on_progress: Callable[[int], None] = lambda written: None,
    *,
    history: bool = False,
    level: int = COMPACT,
) -> None:
    """Write the cluster's tables in pg_dump's custom format. Raises ClusterError if that fails.

    `programs` is the directory of PostgreSQL's programs. `on_progress` receives the number of bytes written.
    `level` is that of the gzip compression.
    """
    from psycopg.conninfo import make_conninfo

    from connserver.storage.backup_file import HISTORY_TABLES
    from connserver.storage.connection import (
        Bounds,
        connect,
        connection_options,
        describe_dsn,
        storage_errors,
    )
    from connserver.storage.dump_programs import programs_version
    from connserver.storage.pooler import refuse_shared_sessions
    from connserver.storage.tables import own_tables
    from connserver.system import postgres

    refuse_shared_sessions(dsn)
    with connect(dsn, "backup", Bounds()) as connection, storage_errors(dsn):
        tables = own_tables(connection)
        # Without these options, pg_dump would read a standby if the DSN lists it first.
        parameters = {key: str(value) for key, value in connection_options(dsn).items()}
    if not tables:
        raise ClusterError(
            f"PostgreSQL ({describe_dsn(dsn)}) has no game data to back up; start the cluster, or correct "
            "[storage] dsn"
        )
    selection = [f"--table={qualified}" for qualified in tables.values()]
    if not history:
        selection += [f"--exclude-table-data={tables[name]}" for name in HISTORY_TABLES if name in tables]
    authorities = os.environ.get("SSL_CERT_FILE")
    if parameters.get("sslrootcert") == "system" and authorities and programs_version(programs) < 16:
        parameters |= {"sslmode": "verify-full", "sslrootcert": authorities}  # it lacks the value "system"
    password = parameters.pop("password", "")  # other users can see the arguments of a program
    options = ["-Fc", f"--compress={level}", "--strict-names"]
    arguments = [*options, *selection, "-d", make_conninfo(**parameters)]
    environment = dict(os.environ)
    if password:
        environment["PGPASSWORD"] = postgres.as_argument(password)
    with (
        _holding_segments(dsn, tables if history else {}) as segments,
        subprocess.Popen(
            [postgres.program(programs, "pg_dump"), *map(postgres.as_argument, [*arguments, *segments])],
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=stream,
            stderr=subprocess.PIPE,
            encoding="utf-8",
            errors="replace",
        ) as process,
        ExitStack() as stack,
    ):
        stack.callback(process.kill)  # if `on_progress` raises
        errors = None
        while errors is None:
            try:
                _, errors = process.communicate(timeout=POLL_INTERVAL_S)
            except subprocess.TimeoutExpired:
                on_progress(os.fstat(stream.fileno()).st_size)
    if process.returncode:
        # pg_dump prints no SQLSTATE.
        remedy = f"\n{REPLACE_DAMAGED}" if re.search("invalid page|could not read block", errors) else ""
        raise ClusterError(f"pg_dump failed: {errors.strip()}{remedy}")


@contextmanager
def _holding_segments(dsn: str, tables: dict[str, str]) -> Iterator[list[str]]:
    """Yield pg_dump's options for the segments of the history, if it is in `tables`, and keep them valid."""
    from connserver.admin.backup.loading import BOUNDS
    from connserver.storage.connection import connect, storage_errors
    from connserver.storage.history_segments import HOLD_SEGMENTS
    from connserver.storage.tables import later_segments

    if "history" not in tables:
        yield []
        return
    with connect(dsn, "backup", BOUNDS) as connection, storage_errors(dsn), connection.transaction():
        connection.execute(HOLD_SEGMENTS)
        yield [f"--table={name}" for name in later_segments(connection, tables)]
