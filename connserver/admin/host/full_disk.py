"""Makes room on a full disk by deleting what the game can run without. The cluster may be running or not."""

from __future__ import annotations

import shutil
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from connserver.admin.backup.directory import BackupDirectory
from connserver.admin.backup.integrity import verify_base
from connserver.admin.backup.series import Series
from connserver.admin.backup.verify import verify_backup
from connserver.admin.client import Admin
from connserver.admin.host.checks.stored_state import stored_cluster_id
from connserver.admin.host.database import existing_database, is_running
from connserver.admin.host.last_copy import protect_last_copies
from connserver.admin.polling import attempts
from connserver.config import ClusterConfig, Locations
from connserver.errors import ClusterError, ConnServerError, StorageError
from connserver.runtime.free_space import MIN_FREE_BYTES, device_of, file_sizes, reserved_bytes
from connserver.storage.checkpoints import RESERVED_BYTES
from connserver.storage.connection import Bounds, connect
from connserver.storage.generations import is_handed_over, is_settled, set_aside_databases, storage_in
from connserver.storage.history_files import MARKER, discard_history_files, history_files, truncate_history
from connserver.storage.lock import LOCK_FILE, StateLock
from connserver.util.accounts import acting_as
from connserver.util.quantities import data_size

START_BYTES: Final = 3 * MIN_FREE_BYTES
"""With less free space, PostgreSQL may be unable to start, or to commit a truncation."""
CHECKPOINT_BYTES: Final = 2 * RESERVED_BYTES
"""The free space to aim for while a checkpoint is missing."""
START_TIMEOUT_S: Final = 120.0
POLL_INTERVAL_S: Final = 0.05


class Remedy(NamedTuple):
    """Something that can be deleted."""

    description: str
    delete: Callable[[], None]


def lacks_room(folder: Path) -> bool:
    """Whether the disk of this directory is too full for the cluster to keep running."""
    disk = shutil.disk_usage(folder)
    return disk.free < reserved_bytes(disk.total) // 4


def remedies(config: ClusterConfig) -> Iterator[Remedy]:
    """Yield what to delete, least valuable first, for as long as its disk lacks room.

    Raises ClusterError if that was not enough.
    """
    locations = Locations(config)
    nodes = [locations.node_dir(node.name) for node in config.host_nodes]
    needed = [locations.cluster_dir, locations.storage_dir, *nodes]
    yield from _expendable(config, needed, lacks_room)
    if full := next(filter(lacks_room, needed), None):
        raise ClusterError(
            f"the disk of {full} is still nearly full, and the cluster needs its remaining files; enlarge "
            "the disk, or delete files of other programs"
        )
    # A checkpoint's size is unknown until it is written, so only the cluster can tell whether it fits.
    if _lacks_checkpoint(config):
        has_deleted = False
        for remedy in _expendable(config, nodes, _lacks_checkpoint_room):
            yield remedy
            has_deleted = True
        if not has_deleted or _lacks_checkpoint(config):
            raise ClusterError(
                f"a checkpoint is still missing, so do not stop any node. It needs "
                f"{data_size(RESERVED_BYTES)} plus the size of the game data, and the disk of {nodes[0]} has "
                f"{data_size(shutil.disk_usage(nodes[0]).free)} free; enlarge the disk, delete files of "
                "other programs, or bring PostgreSQL back"
            )


def _lacks_checkpoint_room(folder: Path) -> bool:
    return shutil.disk_usage(folder).free < CHECKPOINT_BYTES


def _lacks_checkpoint(config: ClusterConfig) -> bool:
    """Whether stopping the cluster would be refused, after the same wait for a checkpoint."""
    if not is_running(config):
        return False
    with suppress(ClusterError), Admin(config, Locations(config), lazy=True) as admin:
        protect_last_copies(admin, [[node.name for node in config.nodes]])
        return False
    return True


def _expendable(
    config: ClusterConfig, needed: list[Path], is_short: Callable[[Path], bool]
) -> Iterator[Remedy]:
    """The history ignores `is_short`: deleting it takes a PostgreSQL that lacks nothing but space."""
    locations = Locations(config)
    logs = locations.log_dir
    files = [file for file in logs.glob("*.log.1") if file.name != "operators.log.1"]  # not the audit log
    if files and is_short(logs):
        yield Remedy(f"the rotated log files ({_size(files)})", partial(_delete, locations, files))
    yield from _replaced_databases(config, is_short)
    yield from _history(config)
    if device_of(locations.backup_dir) in map(device_of, filter(is_short, needed)):
        if files := _older_increments(config):
            description = f"the restore points before the newest full backup ({_size(files)})"
            yield Remedy(description, partial(_delete, locations, files))
        for file in filter(is_short, _older_backups(config)):
            yield Remedy(f"the backup {file.name} ({_size([file])})", partial(_delete, locations, [file]))
        yield from _history(config)


def _replaced_databases(config: ClusterConfig, is_short: Callable[[Path], bool]) -> Iterator[Remedy]:
    folders = set_aside_databases(Locations(config).storage_dir)
    folders.sort(key=lambda folder: (is_handed_over(folder), is_settled(folder)), reverse=True)
    for folder in filter(is_short, folders):
        description = f"the former database {folder.name} ({data_size(sum(file_sizes(folder, '**/*')))})"
        if not is_handed_over(folder):
            description += ", with change history that the current one may lack"
        yield Remedy(description, partial(_delete_database, config, folder))


def _delete_database(config: ClusterConfig, folder: Path) -> None:
    with acting_as(Locations(config).owner):
        lock = StateLock(storage_in(folder, config.cluster.name))
        try:
            # Its server has never run without this file, and a full disk may have no room to create it.
            if (lock.path / LOCK_FILE).exists():
                lock.acquire()
        except StorageError:
            raise ClusterError(
                f"{folder} is in use, probably to hand over its history; repeat this command in a minute"
            ) from None
        try:
            shutil.rmtree(folder)
        finally:
            lock.release()


def _history(config: ClusterConfig) -> Iterator[Remedy]:
    """Yield the history if its space is needed and lets PostgreSQL start, or its deletion was interrupted."""
    state = Locations(config).storage_dir
    size = 0 if config.storage.dsn else sum(file.stat().st_size for file in history_files(state))
    is_useful = size and lacks_room(state) and size + shutil.disk_usage(state).free >= START_BYTES
    if is_useful or (state / MARKER).exists():
        yield Remedy("the whole change history", partial(_delete_history, config))


def _size(files: list[Path]) -> str:
    return data_size(sum(file.stat().st_size for file in files))


def _delete(locations: Locations, files: list[Path]) -> None:
    with acting_as(locations.owner):
        for file in files:
            file.unlink(missing_ok=True)


@contextmanager
def _discarding_history(state: Path) -> Iterator[None]:
    """Discard the history's files whenever space runs out, because crash recovery writes to them again."""
    done = threading.Event()

    def discard() -> None:
        with suppress(FileNotFoundError):  # the storage process has truncated the history
            if shutil.disk_usage(state).free < START_BYTES:
                discard_history_files(state)

    def repeat() -> None:
        while not done.wait(POLL_INTERVAL_S):
            discard()

    discard()
    (thread := threading.Thread(target=repeat)).start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def _delete_history(config: ClusterConfig) -> None:
    state = Locations(config).storage_dir
    failure = ""
    for _ in attempts(time, START_TIMEOUT_S, POLL_INTERVAL_S):  # a running supervisor retries the start
        try:
            with ExitStack() as stack:
                with _discarding_history(state):
                    dsn = stack.enter_context(existing_database(config))
                    connect(dsn, "history", Bounds()).close()
                return truncate_history(state, dsn)
        except StorageError as error:
            failure = str(error)
    raise ClusterError(f"{failure}; see `cs-cluster logs --process storage`, and repeat this command")


def _older_increments(config: ClusterConfig) -> list[Path]:
    """Return the increments that end before the newest full backup, if that is intact."""
    directory = BackupDirectory.of(config, stored_cluster_id(config))
    with suppress(ConnServerError, OSError):
        catalog = directory.catalog()
        newest = catalog.moment_at(None)
        verify_base(directory.path, newest.full, newest.base, Locations(config).storage_dir)
        begun = newest.base.first / 1000 if newest.base else newest.time
        return [directory.path / each.name for each in catalog.increments if each.time < begun]
    return []


def _older_backups(config: ClusterConfig) -> list[Path]:
    """Return the scheduled backups before the newest one that is intact, oldest first."""
    locations = Locations(config)
    series = Series(config.cluster.name, config.host_nodes[0].name, stored_cluster_id(config))
    names = {file.name for file in locations.backup_dir.glob("*")}
    while latest := series.latest(names, time.time()):
        with suppress(ConnServerError, OSError):
            verify_backup(locations.backup_dir / latest, series.cluster, storage_dir=locations.storage_dir)
            return [locations.backup_dir / name for name in series.among(names) if name < latest]
        names.remove(latest)
    return []
