"""Restores a backup: unchanged (`restore FILE`), or as the game data of a new cluster (`up --from`).

`up --from` has four steps:

1. This host writes a marker file with the new cluster's id and the backup's path.
2. One transaction loads the backup into PostgreSQL, which then belongs to that cluster.
3. The nodes of this host store a placement with that id. The nodes of other hosts copy it.
4. Once the cluster runs, `_start_groups` starts each group from PostgreSQL, and removes the marker.

If it is interrupted before step 3, nothing can serve, and repeating the command resumes it. After step 3, any
`up` on this host resumes it.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from connserver import system
from connserver.admin.backup.origin import read_origin
from connserver.admin.backup.replay_plan import ReplayPlan, describe_replay, refuse_unused_selectors
from connserver.admin.client import Admin
from connserver.admin.copies import record_restore
from connserver.admin.host.checks.stored_state import database_problem
from connserver.admin.host.database import database_of_stopped
from connserver.admin.host.tasks import HostTask
from connserver.admin.operations import ignore
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.recovery import BeginEra, InspectReplica
from connserver.cluster.admin_api.status import GetStatus, ListRoutes, Route
from connserver.cluster.capacity import primaries_in_turn
from connserver.cluster.messages import Image, OperationRecord
from connserver.errors import ClusterError
from connserver.protocol.ids import split_base_op
from connserver.supervisor.interface.task_file import is_task_running
from connserver.util.files import replace_file

if TYPE_CHECKING:
    from connserver.admin.host.supervision import Companion
    from connserver.config import ClusterConfig, Locations
    from connserver.storage.backup_file import BackupFile
    from partition.interface.ledger import Merge

MARKER_FILE: Final = "from-backup"
POLL_INTERVAL_S: Final = 0.2
REPLY_TIMEOUT_S: Final = 2.0
"""Short, because a shutdown waits for a pending reply."""


class RestoredBackup(AdminRecord):
    """A backup that was loaded. `fault` says why cluster.toml does not fit its game data, or is ""."""

    cluster: str
    file: str
    fault: str


def open_backup(file: Path, folder: Path, cluster: str, show: Callable[[str], None]) -> BackupFile:
    """Read the header of a backup. See `find_programs` for `folder`, and `BackupFile.open` for `cluster`."""
    from connserver.storage.backup_file import BackupFile, require_signature
    from connserver.storage.dump_programs import programs_for_file

    require_signature(file)
    return BackupFile.open(file, programs_for_file(file, folder, show), cluster)


def restore_backup(
    config: ClusterConfig,
    file: Path,
    show: Callable[[str], None] = ignore,
    warn: Callable[[str], None] = ignore,
) -> RestoredBackup:
    """Load a backup into the empty database of a stopped cluster, keeping the identity of its game data."""
    from connserver.admin.backup.loading import load_as_it_is
    from connserver.config import Locations

    locations = Locations(config)
    backup = open_backup(file, locations.storage_dir, config.cluster.name, show)
    with database_of_stopped(config, locations) as dsn, _restore_task(locations, file, steps=1):
        load_as_it_is(dsn, backup)
        remember_origin(config, file)
        warn_of_unreadable_secrets(config, dsn, warn)
        warn_of_unkept_history(config, dsn, warn)
        return RestoredBackup(config.cluster.name, str(file), database_problem(config, dsn).fault)


def warn_of_unreadable_secrets(config: ClusterConfig, dsn: str, warn: Callable[[str], None]) -> None:
    """Warn about each plugin secret of restored game data that this machine cannot decrypt."""
    from connserver.admin.backup.loading import BOUNDS
    from connserver.plugin.secret_cipher import decrypt, key_file
    from connserver.plugin.secrets import SecretUnavailable
    from connserver.storage.connection import connect, storage_errors
    from partition.interface.archive import encrypted_secrets

    with connect(dsn, "restore", BOUNDS) as connection, storage_errors(dsn):
        encrypted = encrypted_secrets(connection)
    for name, ciphertext in encrypted.items():
        try:
            decrypt(key_file(config), name, ciphertext)
        except SecretUnavailable as error:
            warn(f"Warning: {error}.")


def warn_of_unkept_history(config: ClusterConfig, dsn: str, warn: Callable[[str], None]) -> None:
    """Warn if restored game data has a history that these settings delete."""
    from connserver.admin.backup.loading import BOUNDS
    from connserver.storage.connection import connect, storage_errors

    with connect(dsn, "restore", BOUNDS) as connection, storage_errors(dsn):
        has_history = connection.execute("SELECT FROM history LIMIT 1").fetchone() is not None
    if has_history and not config.storage.history_days:
        warn(
            "Warning: the cluster deletes the history that the backup contains; to keep it, restore with "
            f"history_days under [storage] in {config.file}."
        )


def load_new_world(
    config: ClusterConfig,
    file: Path,
    show: Callable[[str], None] = ignore,
    warn: Callable[[str], None] = ignore,
    *,
    selection: str = "",
    on_loaded: Callable[[ClusterConfig], None] = ignore,
    later: Sequence[Image] = (),
    leave_out: Sequence[str] = (),
) -> bool:
    """Perform steps 1 to 3 of `up --from`. Return False if an earlier run has already completed them.

    If `file` was assembled, `selection` has the command's words for it. `on_loaded` follows step 2. For
    `later` and `leave_out`, see `load_as`.
    Raises ClusterError or StorageError, and changes nothing, if the backup cannot be loaded.
    """
    from connserver.admin.backup.loading import load_as
    from connserver.cluster.feature_levels import KNOWN
    from connserver.config import Locations
    from gossip.interface import NodeFolder, compute, new_cluster_id

    name = config.cluster.name
    groups = config.cluster.partition_groups
    file = file.absolute()
    folder = config.local.state_dir / name
    cluster_id, marked_file = read_marker(folder)
    source = Path(selection) if selection else file
    if is_loaded(config, source):
        return False
    locations = Locations(config)
    backup = open_backup(file, locations.storage_dir, name, show)
    # The same words can select another moment now, so what an interrupted attempt has loaded is replaced.
    is_reloaded = bool(selection and marked_file)
    if marked_file != source and not is_reloaded:
        cluster_id = new_cluster_id(secrets.randbits(64))
    with database_of_stopped(config, locations) as dsn, _restore_task(locations, file) as task:

        def report(rows: int) -> None:
            show(f"loading {file.name}: {rows:,} rows")
            task.step(1, f"loading the backup: {rows:,} rows")

        def check(merge: Merge) -> None:
            refuse_unused_selectors(merge)
            show("")
            for paragraph in describe_replay(ReplayPlan.of(merge)):
                warn(paragraph)

        marker = locations.cluster_dir / MARKER_FILE
        previous_marker = marker.read_text("utf-8", "surrogateescape") if marked_file else ""
        replace_file(marker, f"{cluster_id}\n{source}")
        try:
            load_as(
                dsn,
                backup,
                name=name,
                groups=groups,
                cluster_id=cluster_id,
                on_progress=report,
                replaces=cluster_id if is_reloaded else None,
                later=later,
                leave_out=leave_out,
                check=check,
            )
        except BaseException:
            if previous_marker:  # it has the id of game data that may be loaded already
                replace_file(marker, previous_marker)
            else:
                system.remove_file(marker)
            raise
        finally:
            show("")
        remember_origin(config, file)
        warn_of_unreadable_secrets(config, dsn, warn)
        warn_of_unkept_history(config, dsn, warn)
    on_loaded(config)
    stored_groups = sum(1 for table in backup.tables(["partition_groups"]) for _ in table.rows)
    if groups == backup.groups < stored_groups:
        warn(
            f"Note: the game had been split into {stored_groups} groups, and continues with {groups}; "
            "`cs-cluster group grow` adds more."
        )
    placement = compute(name, cluster_id, [node.name for node in config.nodes], groups)
    for node in config.host_nodes:
        with closing(NodeFolder(locations.node_dir(node.name))) as node_folder:
            node_folder.keep_level(KNOWN)  # as in every new cluster
            node_folder.keep_placement(placement)
    return True


def is_loaded(config: ClusterConfig, source: Path) -> bool:
    """Whether `up --from` has completed step 3 for this source. Raises ClusterError for other game data."""
    name = config.cluster.name
    folder = config.local.state_dir / name
    if not is_placed(folder):
        return False
    _, marked = read_marker(folder)
    if marked is None:
        raise ClusterError(
            f"the cluster {name!r} already has game data, in {folder}: replace it with `cs-cluster restore "
            f"--from {source}`, start it without --from, or set a different `name` in {config.file}"
        )
    if marked != source:
        raise ClusterError(
            f"the cluster {name!r} is being restored from {marked}: continue with `cs-cluster up`, or "
            f"replace it with `cs-cluster restore --from {source}`"
        )
    return True


def remember_origin(config: ClusterConfig, file: Path) -> None:
    """Record whether restored game data makes this machine a copy."""
    origin = None
    with suppress(ClusterError):  # the game data can be restored despite damaged attachments
        origin = read_origin(file)
    record_restore(config, origin)


def _restore_task(locations: Locations, file: Path, steps: int = 2) -> HostTask:
    """Show a restore in `status`: its first step loads the backup, and its second starts the groups."""
    first = OperationRecord("restore", file.name, 1, steps, "loading the backup")
    return HostTask(locations.cluster_dir, first)


def is_placed(folder: Path) -> bool:
    """Whether a node of this host has a placement, so that it may serve."""
    return any(folder.glob("*/placement"))


def read_marker(folder: Path) -> tuple[str, Path | None]:
    """Return the cluster id and the backup in the marker file, or "" and None if there is no marker."""
    try:
        cluster_id, _, file = (folder / MARKER_FILE).read_text("utf-8", "surrogateescape").partition("\n")
    except FileNotFoundError:
        return "", None
    return cluster_id, Path(file)


def pending_restore(config: ClusterConfig) -> Companion | None:
    """Return step 4 as a task for the supervisor, or None if no restore is pending.

    Raises ClusterError if the backup was not loaded completely.
    """
    folder = config.local.state_dir / config.cluster.name
    _, file = read_marker(folder)
    if file is None:
        return None
    if not is_placed(folder):
        raise ClusterError(
            f"{file} was not loaded completely: repeat `cs-cluster up --from {file}`, or start over with "
            "`cs-cluster reset`"
        )
    return lambda supervisor: _start_groups(config, file)


async def _start_groups(config: ClusterConfig, file: Path) -> None:
    """Start each group from PostgreSQL, as `cs-cluster recover` does, and then remove the marker."""
    from connserver.config import Locations

    locations = Locations(config)
    with ExitStack() as stack:
        if not is_task_running(locations.cluster_dir):  # otherwise `cs-cluster restore` reports this step
            task = stack.enter_context(_restore_task(locations, file))
            task.step(2, "starting the groups, which needs a majority of their nodes")
        while not await asyncio.to_thread(_try_start_groups, config, locations):
            await asyncio.sleep(POLL_INTERVAL_S)
        system.remove_file(locations.cluster_dir / MARKER_FILE)


def _try_start_groups(config: ClusterConfig, locations: Locations) -> bool:
    """Start every group whose nodes are running. Return whether all groups have started."""
    try:
        with Admin(config, locations) as admin:
            nodes = admin.call(GetStatus(), timeout_s=REPLY_TIMEOUT_S).nodes
            alive = {node.name for node in nodes if node.state == "alive"}
            routes = admin.call(ListRoutes(), timeout_s=REPLY_TIMEOUT_S).routes
            # Hosts must choose the same node, even if one does not know of the last groups yet.
            primaries = primaries_in_turn([route.replicas for route in routes])
            started = [_try_start_group(admin, route, primaries[route.group], alive) for route in routes]
            return all(started)
    except ClusterError:
        return False  # the nodes are starting or stopping


def _try_start_group(admin: Admin, route: Route, primary: str, alive: set[str]) -> bool:
    """Start one group unless it has a log already. Return whether it has started."""
    nodes = [node for node in route.replicas if node in alive]
    # A majority must answer. If the group has started, one of them has its log, so it is not started twice.
    if len(nodes) <= len(route.replicas) // 2:
        return False
    requests = [InspectReplica(group=route.group, node=node) for node in nodes]
    logs = [admin.call(request, timeout_s=REPLY_TIMEOUT_S) for request in requests]
    # A group that a split has created may already have begun an empty log by itself, below the archive's op.
    restored = [log for log in logs if log.base not in (0, split_base_op(route.group))]
    if not restored:
        node = primary if primary in nodes else nodes[0]
        admin.call(BeginEra(group=route.group, node=node, archive=True), timeout_s=REPLY_TIMEOUT_S)
    return any(log.status == "normal" for log in restored)
