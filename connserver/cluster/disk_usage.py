"""What a host's storage process measures, as it appears in `status`.

It travels as the entry USAGE of the supervisor's `StorageState`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct, ValidationError, convert

from connserver.cluster.backup_progress import BackupProgress

USAGE: Final = "usage"


class DiskUsage(Struct, frozen=True, kw_only=True):
    """The file system of `path`, on the host whose first node is `node`."""

    node: str
    path: str
    size_bytes: int
    free_bytes: int
    used_bytes: dict[str, int]
    """By "database" (the embedded one, with the history), "wal", "logs" and "backups"."""
    growth_bytes_per_day: int
    """Including other programs' files, but not the history, which gives way."""
    days_left: float | None
    """None without lasting growth."""
    is_filling: bool


class DatabaseUsage(Struct, frozen=True, kw_only=True):
    """The embedded or external database, and the change history in it."""

    size_bytes: int
    growth_bytes_per_day: int
    history_bytes: int
    history_limit_bytes: int | None
    history_days: float
    """The age of the oldest change."""
    history_days_left: float | None
    """Until the history reaches its limit; None if the whole retention fits."""
    is_history_short: bool
    history_reader: str = ""
    """The PostgreSQL process that keeps the history from being trimmed to its limit, or ""."""
    history_since: float | None = None
    """The Unix time of the history's last gap, 0 without one, or None if unknown."""
    is_history_awaited: bool = False
    """Whether a former holder of the archive may still supply the changes before that."""


class HostUsage(Struct, frozen=True):
    """One host's report. `database` is None until PostgreSQL has answered."""

    disks: list[DiskUsage] = []
    database: DatabaseUsage | None = None
    backup: BackupProgress | None = None
    """Reported by the backup job, and the rest by the storage process."""


def usage_in(storage: Mapping[str, Any]) -> HostUsage:
    """Return the report in a `StorageState`, or an empty one."""
    try:
        return convert(storage.get(USAGE, {}), HostUsage)
    except ValidationError:
        return HostUsage()
