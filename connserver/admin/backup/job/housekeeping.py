"""Keeps a backup directory in order: merges steps, finds damaged files, and removes what has expired."""

from __future__ import annotations

import shutil
import time
import zlib
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from connserver import telemetry
from connserver.admin.backup.directory import SPARE_BYTES, BackupDirectory
from connserver.admin.backup.increments import MERGE_DELAY_S, merge_steps, unmerged_hours
from connserver.admin.backup.integrity import verify_increment
from connserver.admin.backup.job.full_backups import FullBackups
from connserver.admin.backup.names import FOLDER_SUFFIX
from connserver.admin.backup.retention import DAY_HOURS, HOUR_S, Window, expired
from connserver.config import BackupConfig
from connserver.runtime.free_space import file_sizes, reserved_bytes
from connserver.storage.increment_file import DamagedFile
from connserver.util.files import TEMPORARY_SUFFIX

LEFTOVERS: Final = (f".*{TEMPORARY_SUFFIX}", ".merge-*")
"""What a killed process leaves in a folder of increments. It has players' data, so it must not stay."""
MIN_TRIM_BYTES: Final = 32 << 20
"""Deleting a smaller history saves no disk, and loses the mark of the update that may be filling it."""
BLOCK_BYTES: Final = 4_096

log = telemetry.get_logger(__name__)


class Housekeeping:
    """Works on the directory between two runs of `FullBackups`."""

    def __init__(self, config: BackupConfig, directory: BackupDirectory, fulls: FullBackups) -> None:
        self._config = config
        self._directory = directory
        self._fulls = fulls
        self._done: tuple[float, str] | None = None

    def run(self, now: float) -> None:
        """Do everything once an hour, and after each full backup."""
        occasion = (now - MERGE_DELAY_S) // HOUR_S, self._fulls.verified
        if occasion == self._done:
            return
        self._remove_leftovers()
        self._expire(now)
        self._scrub(now)
        self._merge(now)
        self._done = occasion

    def make_room(self, now: float) -> None:
        """Shorten the history until the disk has room for the game, and for the next full backup."""
        for window in Window.of(self._config).shorter():
            if not self._lacks_room() or not self._is_worth_trimming(now):
                return
            if self._expire(now, window):
                log.warning("backup.trimmed", hours=window.hours, step_hours=window.step_hours)

    def _lacks_room(self) -> bool:
        sizes = file_sizes(self._directory.path, "*.backup")
        if not sizes:
            return False
        disk = shutil.disk_usage(self._directory.path)
        # The change history grows until only the reserve is left, so backups must accept less.
        needed = max(sizes) + SPARE_BYTES + reserved_bytes(disk.total) // 2
        return disk.total > 0 and disk.free < needed

    def _is_worth_trimming(self, now: float) -> bool:
        size = 0
        for name in expired(self._directory.catalog(), self._config, now, Window(0, 0)):
            with suppress(FileNotFoundError):
                size += max((self._directory.path / name).stat().st_size, BLOCK_BYTES)
            if size >= MIN_TRIM_BYTES:
                return True
        return False

    def _expire(self, now: float, window: Window | None = None) -> bool:
        catalog = self._directory.catalog()
        damaged = self._fulls.damaged
        # A damaged backup must not displace an intact one, but it expires like one.
        names = expired(catalog.without(damaged), self._config, now, window)
        if damaged:
            names += damaged.intersection(expired(catalog, self._config, now, window))
        self._directory.remove(names)
        return bool(names)

    def _merge(self, now: float) -> None:
        folder = self._directory.path
        for steps in unmerged_hours(self._directory.catalog(), now):
            self._directory.require_space(max((folder / step.name).stat().st_size for step in steps))
            try:
                merge_steps(folder, steps)
            except DamagedFile as error:
                discard_increment(error)

    def _scrub(self, now: float) -> None:
        catalog = self._directory.catalog()
        due = share_of_hour(catalog.names, now, DAY_HOURS)
        for full in catalog.fulls:
            if full.name in due:
                self._fulls.verify(catalog, full.name)
        for increment in (each for each in catalog.increments if each.name in due):
            try:
                verify_increment(self._directory.path, increment)
            except DamagedFile as error:
                discard_increment(error)

    def _remove_leftovers(self) -> None:
        folders = f"{self._directory.series.cluster}-*{FOLDER_SUFFIX}"
        for pattern in LEFTOVERS:
            for path in self._directory.path.glob(f"{folders}/{pattern}"):
                with suppress(OSError):
                    if path.stat().st_mtime < time.time() - HOUR_S:
                        shutil.rmtree(path, ignore_errors=True)
                        path.unlink()


def discard_increment(error: DamagedFile) -> None:
    """Delete a damaged increment. If the last step needs it, the gap causes a new full backup."""
    log.warning("backup.failed", file=error.path.name, reason=str(error))
    error.path.unlink(missing_ok=True)


def share_of_hour(names: Iterable[str], now: float, period_hours: int) -> set[str]:
    """Select the files to verify in this hour, so that each has its turn once in the period."""
    turn = int(now // HOUR_S) % period_hours
    return {name for name in names if zlib.crc32(name.encode()) % period_hours == turn}
