"""Measures a host's disks and the database, forecasts when they fill, and keeps the history in its budget.

It runs in a thread of the storage process, which sees the embedded server's disk and needs no worker.
"""

from __future__ import annotations

import json
import shutil
import time
from collections import Counter
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

import msgspec

from connserver import telemetry
from connserver.cluster.disk_usage import DatabaseUsage, DiskUsage, HostUsage
from connserver.config import ClusterConfig, Locations
from connserver.config.active_settings import active_config
from connserver.errors import StorageError
from connserver.limits import MIN_HISTORY_BYTES
from connserver.runtime.free_space import MAX_RESERVED_BYTES, device_of, file_sizes, reserved_bytes
from connserver.storage.replacement import HISTORY_WAIT_S, external_dsn, stored_replacement
from connserver.supervisor.growth import Growth
from connserver.util.files import replace_file
lazy from connserver.storage.connection import BoundedConnection

FILE: Final = "growth.json"
CHECK_INTERVAL_S: Final = 3.0
REPORT_INTERVAL_S: Final = 60.0
RAISED_BUDGET: Final = 1.5
"""A budget that has grown by this factor since the history was trimmed ends the alert."""
DAY_S: Final = 86_400

log = telemetry.get_logger(__name__)


class Trends(msgspec.Struct):
    """The content of FILE. `disks` is by directory, and excludes the history, which gives way."""

    disks: dict[str, Growth] = {}
    database: Growth = msgspec.field(default_factory=Growth)
    history: Growth = msgspec.field(default_factory=Growth)
    trimmed_before: float = 0.0
    """The Unix time at which the history began after it last lost rows."""
    trimmed_to: float = 0.0
    """The budget at that trim, in bytes."""

    def has_unresolved_gap(self, days: int, budget: float, now: float) -> bool:
        """Whether trimmed rows would still be within the retention, and the budget has not been raised."""
        is_within_retention = now - self.trimmed_before < days * DAY_S
        return is_within_retention and budget < RAISED_BUDGET * self.trimmed_to


class DiskWatch:
    """`dsn` is set once the database has its tables. `is_local`: this machine runs it."""

    def __init__(self, config: ClusterConfig, locations: Locations) -> None:
        self.dsn = ""
        self.is_local = not external_dsn(config)
        self._config = config
        self._locations = locations
        self._nodes = [locations.cluster_dir / node.name for node in config.host_nodes]
        self._database: DatabaseUsage | None = None
        """The last measurement, or None if this host has made none."""
        self._wal_bytes: int | None = None
        """The size of the nodes' logs at the last check, or None before the first."""
        self._reported_at = -inf
        self._trends = Trends()
        with suppress(OSError, msgspec.DecodeError):
            self._trends = msgspec.json.decode((locations.cluster_dir / FILE).read_bytes(), type=Trends)

    def check(self, now: float) -> HostUsage | None:
        """Trim the history if necessary, and return a report if one is due. Blocks, and may raise OSError."""
        before = self._wal_bytes
        self._wal_bytes = sum(sum(file_sizes(node / "log")) for node in self._nodes)
        # A host whose nodes write nothing may have outdated settings, and must not wake an idle server.
        is_active = before not in (None, self._wal_bytes)
        is_report_due = not 0 <= now - self._reported_at < REPORT_INTERVAL_S  # also if the clock was set back
        awaits_news = self._database is None or self._database.is_history_awaited
        if not (is_active or is_report_due or awaits_news):
            return None
        self._config = active_config(self._config)
        previous_usage = self._database
        if self._should_query(is_active=is_active, is_report_due=is_report_due):
            try:
                self._check_database(now, may_trim=is_active or self.is_local)
            except StorageError as error:  # other alerts report an outage
                log.info("storage.not_measured", reason=str(error))
        if not is_report_due and _alert_fields(previous_usage) == _alert_fields(self._database):
            return None
        self._reported_at = now
        usage = HostUsage(self._measure_disks(now), self._database)
        with suppress(OSError):  # the disk may be full
            text = msgspec.json.encode(self._trends).decode()
            replace_file(self._locations.cluster_dir / FILE, text, sync=False)
        return usage

    def _should_query(self, *, is_active: bool, is_report_due: bool) -> bool:
        if not self.dsn:
            return False
        storage = self._config.storage
        if not self.is_local:
            if not external_dsn(self._config):
                return False  # another machine has the embedded database, and only that one knows its disk
            if storage.idle_s and not is_active:
                return False  # a query would wake the server
        if storage.history_days:
            return True  # the history can outgrow its budget between two reports
        return is_report_due or self._database is None

    def _check_database(self, now: float, *, may_trim: bool) -> None:
        from connserver.storage.awaited_history import read_groups
        from connserver.storage.change_log import limit_change_log
        from connserver.storage.connection import connect, storage_errors
        from connserver.storage.history_segments import BOUNDS, find_reader, read_segments, trim_history

        trends = self._trends
        days = self._config.storage.history_days
        with connect(self.dsn, "disk", BOUNDS) as connection, storage_errors(self.dsn):
            before = read_segments(connection)
            budget, room = self._budget(sum(each.size for each in before))
            has_lost_rows = False
            if may_trim and self._is_own(connection):
                has_lost_rows = trim_history(connection, budget, days, room)
            segments = read_segments(connection)
            if self.is_local and segments[-1].name != before[-1].name:
                connection.execute("CHECKPOINT")  # or `storage free` could not find the new segment's files
            ((size,),) = connection.execute("SELECT pg_database_size(current_database())")
            history = sum(each.size for each in segments)
            reader = find_reader(connection) if history > budget else ""
            if may_trim and self._is_own(connection):
                backup = self._config.backup
                limit_change_log(connection, is_wanted=bool(backup.every_hours and backup.continuous))
            is_awaited = self._await_history(connection, budget - history, now)
            since = max(0.0, *(group.since for group in read_groups(connection)))
        oldest_days = max(each.age_days or 0 for each in segments)
        covered_days = max(0.0, min(days, oldest_days, (time.time() - since) / DAY_S))
        if has_lost_rows:
            log.warning("history.trimmed", bytes=history, days=round(covered_days, 2))
            trends.trimmed_before = now - covered_days * DAY_S
            trends.trimmed_to = budget
        trends.database.add(size, now)
        trends.history.add(history, now)
        # A history stops growing once it covers the retention.
        will_fit = history + trends.history.per_day * (days - covered_days) <= budget
        days_left = trends.history.forecast(None if will_fit else budget - history)
        is_short = bool(days) and (trends.has_unresolved_gap(days, budget, now) or history > budget)
        self._database = DatabaseUsage(
            size_bytes=size,
            growth_bytes_per_day=trends.database.per_day,
            history_bytes=history,
            history_limit_bytes=None if budget == inf else int(budget),
            history_days=round(covered_days, 4),
            history_days_left=0.0 if is_short else days_left,
            is_history_short=is_short or trends.history.is_warning,
            history_reader=reader,
            history_since=since if days else None,
            is_history_awaited=is_awaited,
        )

    def _await_history(self, connection: BoundedConnection, room: float, now: float) -> bool:
        """Return whether the history of a former holder may still arrive, and tell it how much fits."""
        from connserver.storage.awaited_history import give_up_wait, is_awaited, offer_room

        if not is_awaited(connection):
            return False
        archive = stored_replacement(self._config)
        has_source = any(node.name in archive.former_holders for node in self._config.nodes)
        is_in_time = now < archive.since + HISTORY_WAIT_S
        if has_source and is_in_time and self._config.storage.history_days:
            offer_room(connection, room)
            return True
        give_up_wait(connection)
        return False

    def _budget(self, history_bytes: int) -> tuple[float, float]:
        """Return the bytes that the history may have, and those that trimming it may use temporarily."""
        budget = self._config.storage.history_max_bytes or inf
        room = max(MAX_RESERVED_BYTES, budget / 4)  # a guess, for a disk that cannot be seen
        if self.is_local:
            folder = self._locations.storage_dir
            backups = Locations(self._config).backup_dir
            disk = shutil.disk_usage(folder)
            if disk.total:  # 0 if the file system does not tell
                sizes = file_sizes(backups, "*.backup")
                reserve = reserved_bytes(disk.total)
                next_backup = max(sizes) if sizes and device_of(backups) == device_of(folder) else 0
                budget = min(budget, history_bytes + disk.free - reserve - next_backup)
                room = disk.free - reserve / 2
        return max(budget, MIN_HISTORY_BYTES), room

    def _is_own(self, connection: BoundedConnection) -> bool:
        """Whether the archive is this cluster's, whose id `gossip.placement.node_folder` stores."""
        with suppress(OSError, ValueError, KeyError):
            own = json.loads((self._nodes[0] / "placement").read_bytes().partition(b"\n")[0])["id"]
            return connection.execute("SELECT id FROM cluster").fetchone() == (own,)
        return self.is_local

    def _measure_disks(self, now: float) -> list[DiskUsage]:
        locations = Locations(self._config)
        folders = [(node / "log", "wal") for node in self._nodes]
        folders += [(locations.log_dir, "logs"), (locations.backup_dir, "backups")]
        if not external_dsn(self._config):
            folders.append((locations.storage_dir, "database"))
        # For each device: the first of its folders, and the bytes of each use.
        disks = {device_of(locations.cluster_dir): (locations.cluster_dir, Counter[str]())}
        for folder, use in folders:
            with suppress(OSError):  # it does not exist yet, or its own process reports the problem
                _, sizes = disks.setdefault(folder.stat().st_dev, (folder, Counter()))
                sizes[use] += sum(file_sizes(folder, "**/*" if use == "database" else "*"))
                if use == "backups":
                    sizes[use] += sum(file_sizes(folder, "*.d/*"))
        return [self._forecast(folder, sizes, now) for folder, sizes in disks.values()]

    def _forecast(self, folder: Path, sizes: Counter[str], now: float) -> DiskUsage:
        disk = shutil.disk_usage(folder)
        growth = self._trends.disks.setdefault(str(folder), Growth())
        history = self._database.history_bytes if self._database and "database" in sizes else 0
        growth.add(disk.used - history, now)
        days_left = growth.forecast(disk.free + history)
        return DiskUsage(
            node=self._nodes[0].name,
            path=str(folder),
            size_bytes=disk.total,
            free_bytes=disk.free,
            used_bytes=dict(sizes),
            growth_bytes_per_day=growth.per_day,
            days_left=days_left,
            is_filling=growth.is_warning,
        )


def _alert_fields(database: DatabaseUsage | None) -> tuple[object, ...]:
    """What alerts depend on, and is therefore reported at once."""
    if database is None:
        return ()
    return (
        database.is_history_short,
        database.history_reader,
        database.history_since,
        database.is_history_awaited,
    )
