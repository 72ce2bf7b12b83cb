"""Saves the present data of a stopped game before a restore replaces it."""

from __future__ import annotations

import time
from collections.abc import Callable
from itertools import groupby
from math import ceil
from operator import itemgetter
from typing import IO, Final, TypeAlias

from connserver.admin.backup.attachments import append_attachments
from connserver.admin.backup.series import Series
from connserver.admin.backup.write import dump_database, refuse_refill
from connserver.admin.host.database import database_of_stopped
from connserver.admin.operations import Progress
from connserver.admin.output_files import write_errors
from connserver.admin.restore.journal import Journal, Order
from connserver.config import ClusterConfig, Locations
from connserver.errors import ClusterError, StorageError
from connserver.storage.increment_file import FAST
from connserver.storage.replacement import external_dsn
from connserver.util.accounts import acting_as
from connserver.util.files import replacing
from connserver.util.quantities import megabytes
lazy from connserver.storage.connection import BoundedConnection

Heads: TypeAlias = list[tuple[int, int, int]]
"""The group, era and last op of write-ahead logs."""
UNREADABLE_HEAD: Final = (-1, 1, 1)
"""No database has this group, so logs that cannot be read are kept."""


class _Unreadable(ClusterError):
    """The database cannot be dumped, as opposed to a backup that cannot be written."""


class _LacksFacts(Exception):
    """The logs have entries of the ledger that the database lacks."""


def log_heads(config: ClusterConfig) -> Heads:
    """Return the ends of this stopped machine's logs."""
    try:
        return _read_heads(config)
    except OSError:
        return [UNREADABLE_HEAD]


def ledger_heads(config: ClusterConfig) -> Heads:
    """Return the last changes of the ledger that are in this stopped machine's logs."""
    from partition.interface.ledger import may_change_ledger

    try:
        return [(group, era, op) for group, era, op in _read_heads(config, may_change_ledger) if op]
    except OSError:
        return []


def _read_heads(config: ClusterConfig, counts: Callable[[bytes], bool] | None = None) -> Heads:
    from gossip.interface import newest_heads

    locations = Locations(config)
    with acting_as(locations.owner):
        newest = newest_heads((locations.node_dir(node.name) for node in config.host_nodes), counts)
    return [(group, era, op) for group, (era, _, op) in newest.items()]


def acknowledged_heads(heads: Heads) -> Heads:
    """Return each group's last op that may have committed, given the heads of all machines.

    The machine that stops last appends entries that no other one has, and those were never acknowledged.
    """
    from gossip.interface import REPLICAS

    acknowledged = []
    for _, of_group in groupby(sorted(heads), key=itemgetter(0)):
        ordered = list(of_group)
        acknowledged.append(ordered[-2] if len(ordered) >= REPLICAS else ordered[-1])
    return acknowledged


def save_present(
    config: ClusterConfig, order: Order, heads: Heads, facts: Heads, progress: Progress
) -> Journal:
    """Write a full backup with the history among the scheduled ones, and return the journal that says so.

    `facts` are the `ledger_heads` of all machines.
    """
    from connserver.admin.backup.loading import database_owner

    locations = Locations(config)
    now = ceil(time.time())  # a name has whole seconds, and must be later than the last increment
    unsaved = Journal(order, now, keeps_logs=bool(heads or order.former_id))
    dsn = external_dsn(config)
    if not order.former_id:
        return unsaved  # this machine has no game data
    if dsn and database_owner(dsn) is None:
        return unsaved  # the operator has named an empty database in place of a broken one
    file = locations.backup_dir / Series(config.cluster.name, order.leader, order.former_id).name(now)
    ends = {group: (era, op) for group, era, op in heads}
    required = [(group, era, op) for group, era, op in facts if (era, op) <= ends.get(group, (0, 0))]
    try:
        with write_errors(file):
            with acting_as(locations.owner):
                file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with replacing(file, owner=locations.owner) as stream:
                is_complete = _dump(config, stream, heads, required if order.needs_ledger else [], progress)
                append_attachments(stream, config, progress, web_files=True)
    except _Unreadable as error:
        if dsn:
            raise ClusterError(
                f"the present data cannot be saved ({error}), so it was not replaced; name an empty database "
                "in [storage] dsn, and restore again"
            ) from None
        progress.say(f"The present database cannot be dumped, so it is set aside: {error}")
        return unsaved
    return Journal(order, now, str(file), keeps_logs=not is_complete)


def _dump(
    config: ClusterConfig, stream: IO[bytes], heads: Heads, required: Heads, progress: Progress
) -> bool:
    """Return whether the dump has all `heads`. Raises ClusterError if it lacks one that is `required`."""
    from connserver.storage.connection import Bounds, connect, major_version, storage_errors
    from connserver.storage.dump_programs import programs_for_server

    def show_size(written: int) -> None:
        progress.show(f"saving the present data: {megabytes(written)}")

    locations = Locations(config)
    try:
        with database_of_stopped(config, locations) as dsn:
            with connect(dsn, "restore", Bounds()) as connection, storage_errors(dsn):
                major = major_version(connection)
                is_complete = has_archived(connection, heads)
                if not has_archived(connection, required):
                    raise _LacksFacts
            refuse_refill(dsn)
            programs = programs_for_server(major, locations.storage_dir, progress.show)
            # The game is down meanwhile, and the usual compression would take most of the dump's time.
            dump_database(programs, dsn, stream, show_size, history=True, level=FAST)
    except _LacksFacts:
        raise ClusterError(
            "PostgreSQL was behind when the game stopped, and lacks its last payments, bans or other entries "
            "of the ledger. Restore again once `cs-cluster status` shows that the storage has caught up, or "
            "pass --allow-harm to lose them"
        ) from None
    except (ClusterError, StorageError) as error:
        raise _Unreadable(str(error).partition("\n")[0]) from None
    return is_complete


def has_archived(connection: BoundedConnection, heads: Heads) -> bool:
    """Whether the database has everything that is in the logs."""
    rows = connection.execute("SELECT group_id, era, archived_op FROM partition_groups")
    archived = {group: (era, op) for group, era, op in rows}
    return all(archived.get(group, (0, 0)) >= (era, op) for group, era, op in heads)
