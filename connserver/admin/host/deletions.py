"""Tells operators which data a change of settings deletes, and how much, before the change takes effect.

A setting that limits how long something is kept must have an entry in RETENTIONS. `apply`, `up`, `dev`,
`upgrade`, `service install` and `check` then report it. For plugins, see `partition.versions.impact`.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from math import inf
from typing import Any, Final, NamedTuple

from connserver.admin.host.database import existing_database
from connserver.admin.operations import ignore
from connserver.config import BackupConfig, ClusterConfig, Locations
from connserver.errors import ClusterError, StorageError
from connserver.util.quantities import counted
lazy from connserver.storage.connection import BoundedConnection

COUNT_TIMEOUT_MS: Final = 15_000
"""Limits how long counting can delay a start."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Retention:
    """A setting that says how long, or how much, data is kept.

    `count` returns how many items are older than a value of the setting. `effect` describes what happens to
    them, with `{}` for their number and `noun`. `unlimited` is the value that keeps them forever, if any.

    Backups have no `count`, since some are remote. Several settings decide together how long they are kept,
    so `shortens` tells from the old and the new `[backup]` whether this one deletes any.
    """

    setting: str
    noun: str = ""
    effect: str
    count: Callable[[BoundedConnection, float], int] | None = None
    unlimited: int | None = None
    shortens: Callable[[BackupConfig, BackupConfig], bool] | None = None

    def is_lowered(self, old: ClusterConfig, new: ClusterConfig) -> bool:
        """Whether the change of this setting keeps less data."""
        values = old.setting(self.setting), new.setting(self.setting)
        before, after = (inf if value == self.unlimited else value for value in values)
        if self.shortens is None:
            return bool(after < before)
        if before == after or not new.backup.every_hours:  # without the backup job, nothing expires
            return False
        has_backups = bool(old.backup.every_hours) or os.path.lexists(Locations(new).backup_dir)
        return has_backups and self.shortens(old.backup, new.backup)


class RetentionChange(NamedTuple):
    """The old and the new value of a retention."""

    retention: Retention
    old: float
    new: float

    def __str__(self) -> str:
        old, new = (
            str(each).lower() if isinstance(each, bool) else f"{each:.12g}" for each in (self.old, self.new)
        )
        return f"{self.retention.setting} from {old} to {new}"

    def sentence(self, amount: str = "") -> str:
        """Describe what the change does to this amount of data."""
        return f"Changing {self} {self.retention.effect.format(amount)}."


def _count_history(connection: BoundedConnection, days: float) -> int:
    from connserver.storage.counts import count_history

    return count_history(connection, int(days))


def _count_excess_history(connection: BoundedConnection, budget: float) -> int:
    from connserver.storage.counts import count_excess_history

    return count_excess_history(connection, int(budget))


def _count_dependent_views(connection: BoundedConnection, _: float) -> int:
    from connserver.storage.view_schemas import ViewSchemas

    return len(ViewSchemas.of(connection).dependent_views(connection))


def _count_idle_rooms(connection: BoundedConnection, idle_s: float) -> int:
    cutoff = time.time() - idle_s
    rooms = _stored_fields(connection, "cs.room")
    return sum(not room.get("kind") and 0 < room.get("empty_since", 0) <= cutoff for room in rooms)


def _count_old_sessions(connection: BoundedConnection, max_age_s: float) -> int:
    cutoff = time.time() - max_age_s
    sessions = _stored_fields(connection, "cs.session")
    return sum(not session.get("bot") and 0 < session.get("logged_in", 0) <= cutoff for session in sessions)


def _stored_fields(connection: BoundedConnection, kind: str) -> Iterator[dict[str, Any]]:
    from connserver.storage.counts import newest_images
    from partition.interface.objects import DamagedObject, read_fields

    for image in newest_images(connection, kind):
        with suppress(DamagedObject):
            yield read_fields(image)


def _is_too_frequent(old: BackupConfig, new: BackupConfig) -> bool:
    reach_hours = max(new.keep * new.every_hours, 24 * new.retained_days)
    return new.every_hours < old.every_hours and reach_hours < old.keep * old.every_hours


RETENTIONS: Final = (
    Retention(
        setting="storage.history_days",
        noun="row",
        effect="deletes {} of the change history, which backups do not contain by default",
        count=_count_history,
    ),
    Retention(
        setting="storage.history_max_bytes",
        noun="row",
        effect="deletes the oldest change history: about {}, and more if there is no room to copy the rest",
        count=_count_excess_history,
        unlimited=0,
    ),
    Retention(
        setting="storage.sql_views",
        noun="view",
        effect="drops {} that you have built on the SQL views",
        count=_count_dependent_views,
    ),
    Retention(
        setting="rooms.idle_s",
        noun="empty room",
        effect="deletes {} and the events stored there",
        count=_count_idle_rooms,
    ),
    Retention(
        setting="auth.session_max_age_s",
        noun="session",
        effect="ends {}; anonymous guests are deleted with their sessions",
        count=_count_old_sessions,
        unlimited=0,
    ),
    Retention(
        setting="backup.keep",
        effect="deletes the oldest backups, also at `copy_to`",
        shortens=lambda old, new: new.keep < old.keep,
    ),
    Retention(
        setting="backup.keep_days",
        effect="deletes the oldest backups, also at `copy_to`",
        shortens=lambda old, new: new.retained_days < old.retained_days,
    ),
    Retention(
        setting="backup.keep_steps_hours",
        effect="leaves only one moment per hour of older backups",
        shortens=lambda old, new: new.keep_steps_hours < old.keep_steps_hours,
    ),
    Retention(
        setting="backup.every_hours",
        effect="deletes the oldest backups sooner, because `keep` counts them; `keep_days` prevents that",
        shortens=_is_too_frequent,
    ),
)


@contextmanager
def counting(config: ClusterConfig, show: Callable[[str], None] = ignore) -> Iterator[BoundedConnection]:
    """Connect to the cluster's database for counting. Raises ClusterError or StorageError."""
    from connserver.storage.connection import Bounds, connect, storage_errors

    bounds = Bounds(statement_ms=COUNT_TIMEOUT_MS, transaction_ms=COUNT_TIMEOUT_MS)
    show("counting the data that would be deleted")
    try:
        with existing_database(config) as dsn, connect(dsn, "count", bounds) as connection:  # noqa: SIM117
            with storage_errors(dsn):
                yield connection
    finally:
        show("")


def deletions(old: ClusterConfig, new: ClusterConfig, show: Callable[[str], None] = ignore) -> list[str]:
    """Describe the data that each setting deletes when it changes from `old` to `new`. `new` must have the
    DSN.
    """
    return _describe(_lowered(old, new), new, show)


def _lowered(old: ClusterConfig, new: ClusterConfig) -> list[RetentionChange]:
    lowered = (each for each in RETENTIONS if each.is_lowered(old, new))
    return [RetentionChange(each, old.setting(each.setting), new.setting(each.setting)) for each in lowered]


def _describe(
    changes: Sequence[RetentionChange], config: ClusterConfig, show: Callable[[str], None]
) -> list[str]:
    countable = [change for change in changes if change.retention.count]
    others = [change.sentence() for change in changes if not change.retention.count]
    return [*others, *_describe_counts(countable, config, show)]


def _describe_counts(
    changes: Sequence[RetentionChange], config: ClusterConfig, show: Callable[[str], None]
) -> list[str]:
    """Count what the changes delete. If the database does not answer, the sentences say so instead."""
    from connserver.storage.tables import own_tables

    if not changes:
        return []
    try:
        with counting(config, show) as connection:
            if not own_tables(connection):
                return []
            counts = [
                (change, change.retention.count(connection, change.new))
                for change in changes
                if change.retention.count
            ]
    except (ClusterError, StorageError) as error:
        unknown = [change.sentence(f"an unknown number of {change.retention.noun}s") for change in changes]
        return [*unknown, f"They could not be counted: {error}"]
    return [change.sentence(counted(number, change.retention.noun)) for change, number in counts if number]


def deletions_at_start(config: ClusterConfig, show: Callable[[str], None] = ignore) -> list[str]:
    """Describe the data that a confirmed start or restart of this host with this cluster.toml deletes."""
    return _describe(lowered_at_start(config), config, show)


def lowered_at_start(config: ClusterConfig) -> list[RetentionChange]:
    """Return the retentions that the edits of this cluster.toml lower."""
    from connserver.config.active_settings import stored_settings
    from connserver.config.shared import shared_text, with_shared
    from connserver.supervisor.interface.settings import read_settings

    folder = config.local.state_dir / config.cluster.name
    nodes = [stored_settings(folder / node.name) for node in config.host_nodes]
    stored = max(nodes, key=lambda node: node.in_force.rank)
    active = with_shared(config, stored.in_force.text) if stored.in_force.text else None
    if active and not config.local.open_login:
        # A file that is merely older than the active settings is ignored at the start, except by `dev`.
        return _lowered(active, with_shared(config, stored.wanted_by(shared_text(config))))
    with suppress(ClusterError):  # the first start on this host
        active = next(iter(read_settings(folder).values()))
    return _lowered(active, config) if active else []
