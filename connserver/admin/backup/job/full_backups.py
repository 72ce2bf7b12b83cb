"""Takes and verifies a machine's full backups: on schedule, and whenever the increments need a new base.

They need one if a step is lost, the machine misses 15 minutes of changes, or the database is replaced.

Invariant: a file gets a name of the series only after it has been verified.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from connserver import system, telemetry
from connserver.admin.backup.attachments import source_digests
from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.directory import BackupDirectory
from connserver.admin.backup.integrity import BaseRecord, hash_file, read_base, verify_base
from connserver.admin.backup.job.continuous import ContinuousBackup
from connserver.admin.backup.series import last_scheduled_time
from connserver.admin.backup.verify import verify_backup
from connserver.admin.backup.write import write_backup
from connserver.admin.client import Admin
from connserver.admin.following import call_across_restart
from connserver.admin.polling import retry
from connserver.admin.roles import OPERATOR, Operator
from connserver.cluster.admin_api.status import GetStatus
from connserver.config import ClusterConfig, Locations
from connserver.config.active_settings import active_config
from connserver.errors import ClusterError, ConnServerError, StorageError
from connserver.storage.increment_file import Position
from connserver.util.files import replace_file
from connserver.util.quantities import counted

SCHEDULE: Final = Operator("schedule", OPERATOR)
"""The operator that the audit log records for scheduled backups."""
CUT_TIMEOUT_S: Final = 15.0
"""A new cluster takes a few seconds to complete its first snapshot."""
WEB_FILES_INTERVAL_S: Final = 3_600
"""Web files that keep changing cause at most one full backup in this time."""

log = telemetry.get_logger(__name__)


class _Unattended:
    """Calls `check` instead of showing the progress of a backup."""

    def __init__(self, check: Callable[[], None]) -> None:
        self._check = check

    def say(self, line: str) -> None:
        pass

    def show(self, text: str) -> None:
        self._check()


class FullBackups:
    """Decides when a full backup is due, takes it, and remembers which ones are intact."""

    def __init__(
        self, config: ClusterConfig, directory: BackupDirectory, continuous: ContinuousBackup
    ) -> None:
        self.taken_at = 0.0
        """The Unix time of the latest backup that is not known to be damaged, or 0 if there is none."""
        self.has_base = False
        """Whether the last step can be restored. `scheduled.Backups` clears it when a new chain starts."""
        self.verified = ""
        """The name of the latest backup that is known to be intact. "" makes `run` verify it again."""
        self.damaged: frozenset[str] = frozenset()
        """Files that no longer count. They stay, because the cause may be elsewhere."""
        self._config = config
        self._locations = Locations(config)
        self._directory = directory
        self._continuous = continuous
        self._web_files_due = 0.0
        """The earliest time at which changed web files may cause another backup."""
        with suppress(OSError):  # the first run reports it
            self._refresh_latest(directory.catalog(), time.time())

    def run(self, now: float) -> None:
        """Take a backup if one is due."""
        position = self._continuous.position()  # first, so that the listing has its step
        catalog = self._directory.catalog()
        latest = self._verify_latest(catalog, now)
        needs_base = self._plan_base(catalog.without(self.damaged), position, now)
        if self.taken_at < last_scheduled_time(self._config.backup, now):
            self._take(now, latest, self._try_cut())
        elif needs_base:
            start = self._try_cut()
            if start:
                # Names have whole seconds, and the new one must not replace the previous backup.
                self._take(max(now, self.taken_at + 1), latest, start)

    def _verify_latest(self, catalog: Catalog, now: float) -> str:
        """Return the name of the latest intact backup or "". Updates `verified`, `damaged` and `taken_at`."""
        while True:  # a backup that fails joins `damaged`, so the next pass finds an earlier one
            latest = self._refresh_latest(catalog, now)
            if not latest or latest == self.verified:
                return latest
            if self.verify(catalog, latest):
                self.verified = latest

    def verify(self, catalog: Catalog, name: str) -> bool:
        """Return whether a full backup is intact. If not, log that and add it to `damaged`."""
        base = next((base for base in catalog.bases if base.full == name), None)
        try:
            verify_base(self._directory.path, name, base, self._locations.storage_dir)
        except (ConnServerError, OSError) as error:
            log.warning("backup.failed", file=name, reason=str(error))
            self.damaged |= {name}
            return False
        return True

    def _refresh_latest(self, catalog: Catalog, now: float) -> str:
        """Return the name of the latest backup or "", and update `taken_at`."""
        series = self._directory.series
        name = series.latest({full.name for full in catalog.fulls} - self.damaged, now)
        self.taken_at = series.among([name]).get(name, 0.0)
        return name

    def _plan_base(self, catalog: Catalog, position: Position | None, now: float) -> bool:
        """Update `has_base`, and return whether to take a new base now. Call it once per run.

        A base is needed if the last step cannot be restored, or only with outdated settings or web files.
        Asking for one because of web files starts WEB_FILES_INTERVAL_S, even if the backup then fails.
        """
        if not self._continuous.is_enabled:
            return False
        moment = catalog.find_moment(position.ms / 1000) if position else None
        self.has_base = moment is not None and moment.position == position
        if moment is None or moment.base is None or not self.has_base:
            return True
        record = read_base(self._directory.path, moment.base)
        settings, web_files = source_digests(active_config(self._config))
        if record is None or record.settings != settings:
            return True
        if record.web_files == web_files or now < self._web_files_due:
            return False
        self._web_files_due = now + WEB_FILES_INTERVAL_S
        return True

    def _try_cut(self) -> Position | None:
        """Write a step and return its position, or None if continuous backups are off or the step fails.

        A full backup is useful even while steps fail, which has its own alert.
        """
        if not self._continuous.is_enabled:
            return None
        try:
            step = retry(time, lambda: self._continuous.cut(force=True), (StorageError,), CUT_TIMEOUT_S, 0.5)
        except StorageError:
            return None
        return step.position

    def _take(self, now: float, previous: str, start: Position | None) -> None:
        """Write and verify a backup.

        `previous` names the latest backup, whose size estimates the space needed, or is "". `start` is the
        position of the step just before the dump. Without one, no increments can build on this backup.
        """
        folder = self._directory.path
        series = self._directory.series
        self._directory.create(with_folder=False)
        unverified = folder / f"{series.cluster}-{series.node}.unverified"
        unverified.unlink(missing_ok=True)
        self._directory.require_space((folder / previous).stat().st_size if previous else 0)
        file = folder / series.name(now)
        digests = source_digests(active_config(self._config))
        try:
            self._write(unverified)
            end = self._try_cut() if start else None
            self._verify_new(unverified)
            # The dump lies between two steps. If they are of one chain, its increments can build on it.
            if start and end and start.chain == end.chain:
                record = msgspec.json.encode(BaseRecord(hash_file(unverified), *digests))
                replace_file(folder / series.base_name(end.chain, start.ms, end.ms, now), record.decode())
                self.has_base = True
            system.replace(unverified, file)
        finally:
            unverified.unlink(missing_ok=True)
        system.sync_directory(folder)  # or a power failure could keep only the removal of older files
        self.verified = file.name
        self.damaged -= {file.name}
        self.taken_at = int(now)
        log.info("backup.taken", file=str(file), bytes=file.stat().st_size)

    def _write(self, file: Path) -> None:
        with Admin(self._config, self._locations, SCHEDULE, lazy=True) as admin:
            with suppress(ClusterError):  # new settings restart this process together with its node
                call_across_restart(admin, GetStatus())
            # The backup may be the first, or much larger than the previous one.
            write_backup(admin, str(file), progress=_Unattended(self._directory.require_space))

    def _verify_new(self, file: Path) -> None:
        contents = verify_backup(file, self._config.cluster.name, storage_dir=self._locations.storage_dir)
        if contents.damaged:  # it would push out the backups that can repair them
            raise ClusterError(
                f"it has {counted(contents.damaged, 'damaged object')}, so the earlier backups were kept "
                "instead; see the alert object-damaged"
            )
