"""Deletes the game data, so that the cluster starts empty."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, suppress
from dataclasses import astuple
from pathlib import Path
from typing import Final

from connserver import system
from connserver.admin.host.checks.prerequisites import other_game_file
from connserver.admin.host.database import is_running
from connserver.admin.host.deletions import counting
from connserver.admin.operations import ignore
from connserver.admin.restore.first_start import read_marker
from connserver.admin.restore.journal import FOLDER as RESTORE_FOLDER
from connserver.admin.restore.journal import is_restoring, refuse_during_restore
from connserver.cluster.admin_api.base import AdminRecord
from connserver.config import ClusterConfig
from connserver.config.load import SECRET_FILE
from connserver.config.locations import BACKUPS, CERTIFICATES
from connserver.config.secret_files import secret_files
from connserver.errors import ClusterError, StorageError
from connserver.storage.replacement import external_dsn
from connserver.supervisor.interface.task_file import LOCK_FILE as TASK_LOCK
from connserver.util.accounts import acting_as, owner_of
from connserver.util.quantities import counted, megabytes

WRITTEN_BEFORE_START: Final = frozenset({"storage", "log", "names", "run", RESTORE_FOLDER, TASK_LOCK})
"""What commands can write before the first start has created the lock file."""


class ResetResult(AdminRecord, omit_defaults=True):
    """The outcome of `reset`. `deleted` is False if there was no data. `kept` lists the operator's files."""

    cluster: str
    folder: str
    deleted: bool
    kept: tuple[str, ...] = ()


def reset_world(
    config: ClusterConfig, approve: Callable[[str], None] | None = None, show: Callable[[str], None] = ignore
) -> ResetResult:
    """Delete the game data of a stopped cluster.

    `approve` first receives a question that says what will be deleted, and raises to cancel. There is no
    audit entry, because the audit log is deleted too.
    """
    name = config.cluster.name
    folder = config.local.state_dir / config.cluster.name
    if other := other_game_file(config):
        raise ClusterError(
            f"the game data of {name} belongs to {other}, which last started it; to delete it, run this "
            "command there. A different `name` under [cluster] gives this directory its own game data"
        )
    if is_restoring(config):
        refuse_during_restore(config)
    if is_running(config):
        raise ClusterError(f"{name} is running; stop it with `cs-cluster down` first")
    if not folder.is_dir():
        return ResetResult(name, str(folder), deleted=False)
    preserved = _preserved_paths(config, folder)
    _refuse_other_folder(config, folder, preserved)
    if approve is not None:
        written = _write_times(config, folder)
        approve(_question(config, folder, preserved, show))
        if _write_times(config, folder) != written:
            raise ClusterError(
                f"the game data of {name} has changed since the question, so nothing was deleted; repeat "
                "the command"
            )
        return reset_world(config)  # meanwhile, a restore may have begun, or a backup been written
    _delete(config, folder, preserved)
    return ResetResult(name, str(folder), deleted=True, kept=tuple(map(str, preserved)))


def _write_times(config: ClusterConfig, folder: Path) -> dict[Path, int]:
    """Return when the nodes' files were written. Every start or restore changes some of them."""
    return {path: path.stat().st_mtime_ns for node in config.nodes for path in _files(folder / node.name, ())}


def _refuse_other_folder(config: ClusterConfig, folder: Path, preserved: Collection[Path]) -> None:
    """Raise ClusterError if the folder merely has the cluster's name, like the game's own directory."""
    from connserver.storage.lock import LOCK_FILE

    if config.file.resolve().is_relative_to(folder.resolve()):
        raise ClusterError(
            f"the state directory {folder} contains {config.file.name}, so it may contain your game too. "
            "Nothing was deleted: move your own files out of it first"
        )
    if (folder / LOCK_FILE).exists():
        return
    folder = folder.resolve()
    for path in _files(folder, preserved):
        if path.relative_to(folder).parts[0] not in WRITTEN_BEFORE_START:
            raise ClusterError(
                f"no cluster has run in {folder}, and it contains {path.relative_to(folder)}. Nothing was "
                "deleted: check --state-dir, or delete the directory yourself"
            )


def _preserved_paths(config: ClusterConfig, folder: Path) -> list[Path]:
    """Return the plugins, secret files, certificates and backups in the state directory."""
    from connserver.storage.backup_file import has_signature

    folder = folder.resolve()
    configured = [
        *(plugin.path for plugin in config.plugins),
        *astuple(config.local.secrets),
        folder / SECRET_FILE,
        folder / CERTIFICATES,  # authorities issue only a few certificates a week for one domain
        folder / BACKUPS,
        config.backup.directory,
        *(config.gateway.files, config.auth.secret_file),
        *secret_files(config),
    ]
    preserved = {path.resolve() for path in configured if path is not None and path.exists()}
    for path in _files(folder, {*preserved, folder / RESTORE_FOLDER}):
        with suppress(StorageError):  # deleting reports a file that this user cannot access
            if has_signature(path):
                preserved.add(path)
    return sorted(path for path in preserved if folder in path.parents)


def _files(folder: Path, skipped: Collection[Path]) -> Iterator[Path]:
    """The regular files below a folder, without following links or entering the `skipped` paths."""
    for parent, folders, names in os.walk(folder):
        folders[:] = [name for name in folders if Path(parent, name) not in skipped]
        paths = (Path(parent, name) for name in names if Path(parent, name) not in skipped)
        yield from (path for path in paths if not path.is_symlink() and path.is_file())


def _question(
    config: ClusterConfig, folder: Path, preserved: Collection[Path], show: Callable[[str], None]
) -> str:
    """Build the confirmation question, which says where the game data is stored and how large it is."""
    from connserver.storage.connection import describe_dsn
    from connserver.storage.counts import count_contents
    from connserver.storage.ownership import is_owned_by

    files = _files(folder.resolve(), preserved)
    places = [f"{folder} ({megabytes(sum(path.stat().st_size for path in files))})"]
    if external_dsn(config):
        places.append(f"PostgreSQL ({describe_dsn(external_dsn(config))})")
    cluster_id = _cluster_id(config, folder) if external_dsn(config) else ""
    try:
        with counting(config, show) as connection:
            if external_dsn(config) and not is_owned_by(connection, cluster_id):
                amount = f"{places.pop()} does not have this game data, and is not changed."
            else:
                contents = count_contents(connection)
                objects, rows = counted(contents.objects, "object"), counted(contents.history_rows, "row")
                amount = f"The game data has {objects} and {rows} of change history."
    except (ClusterError, StorageError) as error:  # a broken database is a reason to reset
        amount = f"The objects could not be counted: {error}."
    return f"{amount} Delete the game data of {config.cluster.name}, which is in {' and '.join(places)}?"


def _cluster_id(config: ClusterConfig, folder: Path) -> str:
    return stored_id(config, folder) or read_marker(folder)[0]


def stored_id(config: ClusterConfig, folder: Path) -> str:
    """Return the id of the cluster whose state is in this folder, or "" if it has no placement."""
    from gossip.interface import PLACEMENT_FILE, DamagedFile, NodeFolder

    damage = ""
    for path in (folder / node.name for node in config.nodes if (folder / node.name).is_dir()):
        node_folder = NodeFolder(path)
        try:
            placement = node_folder.placement()
        except DamagedFile as error:
            damage = f"{path / PLACEMENT_FILE} is damaged ({error})"
            continue
        finally:
            node_folder.close()
        if placement is not None:
            return str(placement.cluster_id)
    if damage:
        raise ClusterError(
            f"{damage}, so it is unknown whether the database is this cluster's. Nothing was deleted: remove "
            f"{folder}, and the tables in the database, yourself"
        )
    return ""


def _delete(config: ClusterConfig, folder: Path, preserved: Collection[Path]) -> None:
    from connserver.storage.account import own_account
    from connserver.storage.lock import LOCK_FILE, StateLock
    from connserver.storage.orphans import terminate_orphans
    from connserver.storage.ownership import drop_archive

    owner = owner_of(folder)
    with ExitStack() as stack:
        with acting_as(owner):
            lock = stack.enter_context(StateLock(folder))
        if external_dsn(config):
            cluster_id = _cluster_id(config, folder)
            if cluster_id:  # before the folder, which holds the id that a retry would need
                drop_archive(external_dsn(config), cluster_id)
        stack.enter_context(acting_as(owner))
        terminate_orphans((folder / "storage").glob("pg*"), own_account())
        try:
            for path in sorted(lock.path.iterdir(), key=lambda path: path.name == LOCK_FILE):
                _remove(path, preserved)
            lock.release()  # on Windows, a deleted file can stay in its folder until it is closed
            # A service's account cannot create its folder again, so that one is only emptied.
            if os.access(lock.path.parent, os.W_OK) and not any(lock.path.iterdir()):
                lock.path.rmdir()
        except OSError as error:
            raise ClusterError(f"{error.filename}: cannot be deleted ({error.strerror})") from None


def _remove(path: Path, preserved: Collection[Path]) -> None:
    """Remove a file or folder, except for the `preserved` paths and their parents."""
    if path in preserved:
        return
    if any(path in each.parents for each in preserved):
        for child in path.iterdir():
            _remove(child, preserved)
    elif path.is_dir() and not system.is_link(path):
        system.remove_tree(path)
    else:
        system.remove_file(path)
