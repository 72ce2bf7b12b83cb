"""Assembles and checks a restore while the game runs."""

from __future__ import annotations

import secrets
import shutil
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

from msgspec import Struct

from connserver.admin.backup.directory import BackupDirectory
from connserver.admin.backup.names import ID_CHARS
from connserver.admin.backup.opening import open_backup
from connserver.admin.backup.origin import describe_backup, known_origin
from connserver.admin.backup.replay_plan import ReplayPlan, refuse_unused_selectors
from connserver.admin.copies import purpose_of
from connserver.admin.host.database import existing_database, is_running
from connserver.admin.host.tasks import HostTask
from connserver.admin.operations import Progress
from connserver.admin.restore.contents import Contents, read_contents, warnings_about
from connserver.admin.restore.fetched import Fetched
from connserver.admin.restore.first_start import read_marker
from connserver.admin.restore.journal import (
    TASK_KIND,
    Order,
    clear_staging,
    new_staging,
    refuse_during_restore,
    staged_backup,
)
from connserver.admin.restore.preview import RestorePreview
from connserver.admin.restore.runner import Runner
from connserver.admin.restore.saving import has_archived, log_heads
from connserver.admin.restore.source import (
    Selection,
    fetch,
    fetch_own,
    later_ledger,
)
from connserver.admin.restore.switch import present_id
from connserver.cluster.feature_levels import KNOWN, stored_feature_level
from connserver.cluster.messages import Image, OperationRecord
from connserver.config import ClusterConfig, Locations
from connserver.config.active_settings import active_config
from connserver.config.groups import current_group_count
from connserver.errors import ClusterError, StorageError
from connserver.protocol.ids import even_groups
from connserver.runtime.free_space import device_of
from connserver.storage.replacement import external_dsn
from connserver.supervisor.interface.task_file import forget_ended_task
from connserver.util.quantities import counted, megabytes
lazy from connserver.storage.connection import BoundedConnection

SPARE_BYTES: Final = 128 << 20
DUMP_SHARE: Final = 0.5
"""A generous estimate of a dump's size, as a share of its tables with their indexes."""
MEASURE_TABLES: Final = "SELECT sum(pg_total_relation_size(name::regclass)) FROM unnest(%s::text[]) AS name"

Source: TypeAlias = Selection | Callable[[Path], Fetched]
"""Selects a backup, or writes it to a path."""


class Plan(Struct, frozen=True):
    """A restore whose backup is staged on the leader."""

    order: Order
    preview: RestorePreview


class _Present(NamedTuple):
    """What is known of the game data that a restore replaces. The defaults mean that it cannot be read."""

    objects: int | None = None
    table_bytes: int = 0
    firsts: tuple[int, ...] = ()
    """The first partition of each group."""
    views: tuple[str, ...] = ()
    """The operator's own SQL views, which the restore drops."""
    lacks_changes: bool = False
    """Whether the logs of a stopped game have changes that the database lacks."""
    ledger: list[Image] | None = None


@contextmanager
def _staging(config: ClusterConfig) -> Iterator[Path]:
    """Yield the empty folder for an assembled backup, as this host's task. A failure deletes the folder."""
    folder = Locations(config).cluster_dir
    refuse_during_restore(config)
    try:
        with HostTask(folder, OperationRecord(TASK_KIND, config.cluster.name, 1, 1, "reading the backup")):
            try:
                yield new_staging(config)
            except BaseException:
                clear_staging(config)
                raise
    finally:
        forget_ended_task(folder)  # nothing has changed, so `status` must not report a failure


def plan_restore(
    config: ClusterConfig,
    source: Source,
    progress: Progress,
    leave_out: tuple[str, ...] = (),
    new_from: str = "",
) -> Plan:
    """Stage and check a backup on this machine. See `Order` for the options. Raises ConnServerError."""
    from gossip.interface import new_cluster_id
    from partition.interface.ledger import Merge

    config = active_config(config)
    cluster_id = new_cluster_id(secrets.randbits(64))
    file = staged_backup(config, cluster_id)
    with _staging(config):
        if not new_from:
            Runner(config).check()
        former_id = present_id(config)
        former_groups = current_group_count(config)
        progress.show("counting the present objects")
        present = _read_present(config, former_id)
        if callable(source):
            fetched = source(file)
        elif source.source:
            fetched = fetch(source, config, file, progress)
        else:
            fetched = fetch_own(
                source, config, former_id, file, progress, needs_ledger=present.ledger is None
            )
        try:
            backup = open_backup(file, Locations(config).storage_dir, config.cluster.name, progress.show)
            contents = read_contents(backup, progress.show)
        except StorageError as error:
            raise StorageError(str(error).replace(str(file), fetched.location)) from None
        later = later_ledger(config, backup, present.ledger, progress)
        merge = Merge.of(contents.ledger, later, leave_out)
        refuse_unused_selectors(merge)
        progress.show("")
        _require_space(config, contents, present)
    initial = config.cluster.partition_groups
    firsts = choose_groups(initial, present.firsts, contents.firsts if backup.groups == initial else ())
    warnings = [*warnings_about(backup, config), *_warnings(config, present, len(firsts))]
    if former_id and config.storage.history_days and not contents.has_history:
        warnings.append("the backup has no change history, so `undo` can no longer reverse earlier actions")
    if contents.has_earlier_code:
        warnings.append(
            "that code is from an earlier release. If it needs edits for this one, the game starts with the "
            "code in the plugins' directories instead, unless that would lose data"
        )
    order = Order(
        cluster_id=cluster_id,
        former_id=former_id,
        moment=fetched.time,
        leader=config.host_nodes[0].name,
        nodes=tuple(node.name for node in config.nodes),
        initial_groups=initial,
        firsts=firsts,
        leave_out=leave_out,
        former_groups=former_groups,
        source=fetched,
        new_from=new_from,
        purpose=purpose_of(
            config, known_origin(file), is_own=_is_ancestor(config, backup.cluster_id, former_id)
        ),
    )
    preview = RestorePreview(
        cluster=config.cluster.name,
        source=fetched,
        origin=describe_backup(file).replace(str(file), "The backup"),
        objects=contents.objects,
        present_objects=present.objects,
        plugins=contents.plugins,
        groups=len(firsts),
        warnings=warnings,
        loses_last_changes=present.lacks_changes,
        ledger=ReplayPlan.of(merge),
        code=contents.code,
        replaces_data=bool(former_id or present.objects) and not new_from,
    )
    return Plan(order, preview)


def _is_ancestor(config: ClusterConfig, cluster_id: str, former_id: str) -> bool:
    """Whether the present game data is that with this ID, or has replaced it in a restore."""
    if not (cluster_id and former_id):
        return False
    replaced: Sequence[str] = ()
    with suppress(OSError):
        replaced = BackupDirectory.of(config, former_id).catalog().order
    return cluster_id == former_id or cluster_id[:ID_CHARS] in replaced


def choose_groups(initial: int, present: tuple[int, ...], stored: tuple[int, ...]) -> tuple[int, ...]:
    """Keep the present groups or, if they are unknown, the backup's, provided that splits lead to them.

    `initial` is the number of groups before any split. The tuples have the first partition of each group.
    """
    unsplit = even_groups(initial).firsts
    return next(firsts for firsts in (present, stored, unsplit) if firsts[:initial] == unsplit)


def _read_present(config: ClusterConfig, former_id: str) -> _Present:
    from connserver.admin.backup.loading import BOUNDS, database_owner
    from connserver.storage.connection import connect, describe_dsn, storage_errors
    from connserver.storage.pooler import refuse_shared_sessions

    if dsn := external_dsn(config):
        refuse_shared_sessions(dsn)
    if dsn and database_owner(dsn) not in (None, former_id):
        raise ClusterError(
            f"PostgreSQL ({describe_dsn(dsn)}) already has game data of another cluster, which a restore "
            "never replaces; name an empty database in [storage] dsn"
        )
    was_running = is_running(config)  # opening a stopped game's database takes the same lock
    with (
        suppress(ClusterError, StorageError),  # a broken database is a reason to restore
        existing_database(config) as dsn,
        connect(dsn, "restore", BOUNDS) as connection,
        storage_errors(dsn),
    ):
        present = _measure(connection)
        if not former_id and not present.objects:  # only the tables of a start that has failed
            return _Present(objects=0)
        if was_running:  # its shutdown archives the logs
            return present
        return present._replace(lacks_changes=not has_archived(connection, log_heads(config)))
    return _Present(objects=None if former_id else 0)  # without an ID, there is no game data to count


def _measure(connection: BoundedConnection) -> _Present:
    from connserver.storage.counts import count_contents
    from connserver.storage.ranges import stored_groups
    from connserver.storage.tables import later_segments, own_tables
    from connserver.storage.view_schemas import ViewSchemas
    from partition.interface.ledger import archived_ledger

    objects = count_contents(connection).objects
    tables = own_tables(connection)
    names = [*tables.values(), *later_segments(connection, tables)]
    ((size,),) = connection.execute(MEASURE_TABLES, (names,))
    views = ViewSchemas.of(connection).dependent_views(connection)
    return _Present(
        objects, int(size), stored_groups(connection).firsts, tuple(views), ledger=archived_ledger(connection)
    )


def _require_space(config: ClusterConfig, contents: Contents, present: _Present) -> None:
    locations = Locations(config)
    backups = next(path for path in (locations.backup_dir, *locations.backup_dir.parents) if path.exists())
    needs = [(backups, int(DUMP_SHARE * present.table_bytes))]
    if not external_dsn(config):  # the present tables exist until the new ones have committed
        needs.append((locations.storage_dir, contents.table_bytes))
    by_device: Counter[int] = Counter()
    for folder, size in needs:
        by_device[device_of(folder)] += size
    for folder, _ in needs:
        needed = by_device[device_of(folder)] + SPARE_BYTES
        free = shutil.disk_usage(folder).free
        if needed > free:
            raise ClusterError(
                f"the restore needs about {megabytes(needed)} on the disk of {folder}, which has "
                f"{megabytes(free)} free; free some space, or enlarge it"
            )


def _warnings(config: ClusterConfig, present: _Present, groups: int) -> Iterator[str]:
    folder = Locations(config).cluster_dir
    if present.lacks_changes:
        yield (
            "the game has stopped before its last changes reached the database, so undoing this restore will "
            "NOT bring them back; to keep them, start the game before you restore it"
        )
    if read_marker(folder)[1] is not None and not is_running(config):
        yield (
            "the last restore has loaded its backup, but the game has not started since. That is the present "
            "data, which `--before restore` would undo; to keep it, run `cs-cluster up` instead"
        )
    if groups < current_group_count(config):
        yield f"the game continues with only {counted(groups, 'group')}; `cs-cluster group grow` adds more"
    level = stored_feature_level(folder / node.name for node in config.host_nodes)
    if level is not None and level < KNOWN:
        yield "this finishes the upgrade of ConnServer, so the previous release cannot run the game again"
    if present.views:
        yield f"your own SQL views are dropped, so save their definitions first: {', '.join(present.views)}"
