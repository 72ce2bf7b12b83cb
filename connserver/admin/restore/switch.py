"""Switches a stopped machine to the restored game data, or back.

Invariant: `settle` and `conclude` can be interrupted anywhere, and repeated.
"""

from __future__ import annotations

import os
import shutil
import time
from contextlib import closing, suppress
from math import inf
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from connserver import system
from connserver.admin.backup.opening import open_backup
from connserver.admin.host.database import database_of_stopped, is_running
from connserver.admin.host.tasks import HostTask
from connserver.admin.operations import Progress
from connserver.admin.polling import until
from connserver.admin.restore.first_start import MARKER_FILE, read_marker
from connserver.admin.restore.journal import (
    TASK_KIND,
    Journal,
    Order,
    clear_staging,
    close_journal,
    has_journal,
    is_restoring,
    read_journal,
    refuse_unfinished,
    staged_backup,
    write_journal,
)
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import OperationRecord
from connserver.config import ClusterConfig, Locations
from connserver.config.active_settings import active_config
from connserver.config.plugin_manifest import folders_by_name
from connserver.config.rehearsals import Purpose, store_purpose
from connserver.errors import ClusterError, StorageError
from connserver.protocol.ids import Groups
from connserver.storage.lock import StateLock
from connserver.storage.replacement import external_dsn
from connserver.supervisor.interface.task_file import is_task_running
from connserver.util.accounts import acting_as
from connserver.util.files import make_directory, replace_file, replacing

GAME_DATA: Final = ("log/*", "checkpoints/*", "w-*")
"""The patterns of what a node's folder has about the game data, apart from the placement."""
IDENTITY: Final = ("placement", "level", "settings", "incarnation")
"""The files that a node keeps, and that a state directory also needs to start from its former logs."""


def present_id(config: ClusterConfig) -> str:
    """Return the id of this machine's game data, or ""."""
    from gossip.interface import DamagedFile, stored_placement

    folder = Locations(config).cluster_dir
    for node in config.host_nodes:
        with suppress(DamagedFile):
            if placement := stored_placement(folder / node.name):
                return placement.cluster_id
    return read_marker(folder)[0]


def aside_folder(config: ClusterConfig, order: Order) -> Path:
    """Return the state directory for what a restore cannot save in a backup. It exists only if needed."""
    return Locations(config).cluster_dir / f"before-restore.{order.cluster_id[:8]}"


def load(config: ClusterConfig, journal: Journal, progress: Progress) -> None:
    """Replace the archive with the staged backup. `journal` says what was saved of the present data."""
    from connserver.admin.backup.loading import (
        database_owner,
        load_as,
        read_ledger,
        warn_of_unkept_history,
        warn_of_unreadable_secrets,
    )
    from connserver.admin.restore.source import later_ledger

    order = journal.order
    locations = Locations(config)
    file = staged_backup(config, order.cluster_id)
    backup = open_backup(file, locations.storage_dir, config.cluster.name, progress.show)
    write_journal(config, journal)
    if _replaces_server(config, journal):
        _move_database(config, locations.storage_dir, _make_aside(config, order, "storage"))
    with database_of_stopped(config, locations, may_be_new=True) as dsn:
        present = read_ledger(dsn) if journal.saved else None  # it has grown since the plan
        load_as(
            dsn,
            backup,
            name=config.cluster.name,
            groups=order.initial_groups,
            cluster_id=order.cluster_id,
            on_progress=progress.show,
            replaces=database_owner(dsn) if journal.saved else _incomplete_id(order),
            layout=Groups(order.firsts),
            plugin_folders=folders_by_name(plugin.path for plugin in config.plugins),
            later=later_ledger(config, backup, present, progress),
            leave_out=order.leave_out,
        )
        write_journal(config, replace(journal, is_committed=True))
        warn_of_unreadable_secrets(config, dsn, progress.say)
        warn_of_unkept_history(config, dsn, progress.say)


def _incomplete_id(order: Order) -> str | None:
    """Return the id of what an interrupted `up --from` of release 0.8.0 has loaded. It has never run."""
    return order.former_id if order.new_from and order.former_id else None


def _replaces_server(config: ClusterConfig, journal: Journal) -> bool:
    """Whether the backup is loaded into a new embedded PostgreSQL, because the present one was not saved."""
    if journal.order.new_from:
        return False
    return bool(journal.replaced_at) and not journal.saved and not external_dsn(config)


def settle(config: ClusterConfig, journal: Journal) -> Journal:
    """On the leader: complete the restore if it has committed, or else abandon it. Returns the outcome."""
    if journal.replaced_at and not journal.is_committed:
        if _replaces_server(config, journal):
            _put_database_back(config, journal.order)
        journal = replace(journal, is_committed=_has_committed(config, journal))
    conclude(config, journal)
    return journal


def _put_database_back(config: ClusterConfig, order: Order) -> None:
    locations = Locations(config)
    aside = aside_folder(config, order)
    _move_database(config, aside / config.cluster.name / "storage", locations.storage_dir)
    with acting_as(locations.owner):
        shutil.rmtree(aside, ignore_errors=True)


def _has_committed(config: ClusterConfig, journal: Journal) -> bool:
    from connserver.admin.backup.loading import database_owner

    try:
        with database_of_stopped(config, Locations(config)) as dsn:
            return database_owner(dsn) == journal.order.cluster_id
    except (ClusterError, StorageError) as error:
        if _replaces_server(config, journal):  # this is the former database, which was already broken
            return False
        raise ClusterError(
            f"a restore is unfinished, and only the database knows its outcome: {error}. Repeat this command "
            "when the database works"
        ) from None


def conclude(config: ClusterConfig, outcome: Journal) -> None:
    """Apply the leader's outcome to this machine, and close its journal."""
    order = outcome.order
    locations = Locations(config)
    if outcome.is_committed:
        write_journal(config, outcome)
        with acting_as(locations.owner), StateLock(locations.cluster_dir):
            for node in config.host_nodes:
                _switch_node(config, node.name, outcome)
            _hand_over_to_supervisor(config, order)
            _record_descent(config, outcome)
    close_journal(config)


def _record_descent(config: ClusterConfig, outcome: Journal) -> None:
    from connserver.admin.backup.takeover import record_former, store_claims

    order = outcome.order
    record_former(config, order.cluster_id, order.former_id, outcome.replaced_at)
    if order.source and is_leader(config, order):  # the other machines cannot tell a rehearsal
        endings = [each for each in order.source.endings if not order.former_id.startswith(each.cluster_id)]
        store_claims(config, order.cluster_id, endings, outcome.replaced_at, order.source.domain)


def _hand_over_to_supervisor(config: ClusterConfig, order: Order) -> None:
    """Let the leader's next start begin the groups from PostgreSQL."""
    locations = Locations(config)
    marker = locations.cluster_dir / MARKER_FILE
    if not is_leader(config, order):
        marker.unlink(missing_ok=True)
        return
    replace_file(marker, f"{order.cluster_id}\n{order.new_from or config.cluster.name}")
    if order.purpose is not Purpose.NONE:
        store_purpose(config, order.purpose)


def is_leader(config: ClusterConfig, order: Order) -> bool:
    """Whether this machine loads the backup."""
    return any(node.name == order.leader for node in config.host_nodes)


def _switch_node(config: ClusterConfig, node: str, outcome: Journal) -> None:
    from gossip.interface import NodeFolder, compute

    order = outcome.order
    folder = Locations(config).node_dir(node)
    with closing(NodeFolder(folder)) as node_folder:
        files = [path for pattern in GAME_DATA for path in folder.glob(pattern) if path.is_file()]
        if files and outcome.keeps_logs:
            aside = _make_aside(config, order, node)
            for file in filter(Path.exists, [*files, *(folder / name for name in IDENTITY)]):
                _keep_file(file, aside / file.relative_to(folder))
        for file in files:
            system.remove_file(file)
        for parent in {file.parent for file in files}:
            system.sync_directory(parent)
        placement = compute(config.cluster.name, order.cluster_id, order.nodes, order.initial_groups)
        node_folder.keep_level(KNOWN)
        node_folder.keep_placement(placement.with_groups(Groups(order.firsts)))


def _keep_file(file: Path, target: Path) -> None:
    """Link a file, which needs no space and no readable content. On another disk, copy it."""
    make_directory(target.parent, 0o700)
    if file.name not in IDENTITY:  # a node reuses those files for later versions
        with suppress(OSError):
            os.link(file, target)
    if not target.exists():
        with file.open("rb") as source, replacing(target) as stream:
            shutil.copyfileobj(source, stream)
    system.sync_directory(target.parent)


def _make_aside(config: ClusterConfig, order: Order, name: str) -> Path:
    state = aside_folder(config, order)
    target = state / config.cluster.name / name
    for folder in (state, target.parent, target):
        make_directory(folder, 0o711)
        system.sync_directory(folder.parent)
    return target


def _move_database(config: ClusterConfig, source: Path, target: Path) -> None:
    """Move an embedded database, if there is one, in place of that of another storage directory."""
    from connserver.storage.account import own_account
    from connserver.storage.embedded import DATA_FOLDER
    from connserver.storage.orphans import terminate_orphans

    locations = Locations(config)
    with acting_as(locations.owner), StateLock(locations.cluster_dir):
        if not (source / DATA_FOLDER).exists():
            return
        terminate_orphans(locations.storage_dir.glob("pg*"), own_account())
        if (target / DATA_FOLDER).exists():
            system.remove_tree(target / DATA_FOLDER)
        system.replace(source / DATA_FOLDER, target / DATA_FOLDER)
        system.sync_directory(target)
        system.sync_directory(source)


def settle_before_start(config: ClusterConfig) -> str:
    """Settle an interrupted restore and say how, or return "". ClusterError if only the leader can."""
    if not has_journal(config):
        return ""
    config = active_config(config)
    first = OperationRecord(TASK_KIND, config.cluster.name, 1, 1, "settling an interrupted restore")
    with HostTask(Locations(config).cluster_dir, first):
        if (journal := read_journal(config)) is None:
            return ""
        # Without former data, abandoning the restore would start an empty game.
        can_decide = is_leader(config, journal.order) and bool(journal.order.former_id)
        if not journal.is_committed and not can_decide:
            refuse_unfinished(config)
        if settle(config, journal).is_committed:
            return "A restore was interrupted after it had loaded the backup, and is now complete."
    return "A restore was interrupted before it had loaded the backup, so the game keeps its data."


def clear_abandoned_staging(config: ClusterConfig) -> None:
    """Before a start: delete the backup that a killed command has assembled, which has players' data."""
    if not is_running(config) and not is_task_running(Locations(config).cluster_dir):
        with suppress(OSError):
            clear_staging(config)


def await_restore(config: ClusterConfig) -> None:
    """Wait until a restore lets this machine start, or its process has died."""
    until(time, lambda: not is_restoring(config), inf)
