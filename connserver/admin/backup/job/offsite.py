"""Keeps `[backup] copy_to` up to date, and knows the newest moment that can be restored from it.

Two threads share the work, so that a large upload delays no step: `send_steps` uploads each new one,
and `synchronize` everything else that the remote lacks. Nothing on this machine waits for either.

Invariant: a file is verified before it replaces its copy, so local damage never spreads to the remote.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from connserver import telemetry
from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.directory import BackupDirectory
from connserver.admin.backup.integrity import verify_increment
from connserver.admin.backup.job.full_backups import FullBackups
from connserver.admin.backup.job.housekeeping import discard_increment, share_of_hour
from connserver.admin.backup.job.rclone_server import RcloneServer
from connserver.admin.backup.job.uploader_choice import UploaderChoice
from connserver.admin.backup.job.uploads import plan_uploads, wants_increments
from connserver.admin.backup.names import CONTINUOUS_FILE, Full, Increment, parse_name
from connserver.admin.backup.remote_copy import RemoteCopy
from connserver.admin.backup.retention import DAY_HOURS, HOUR_S, expired
from connserver.admin.backup.series import CLOCK_TOLERANCE_S, last_scheduled_time
from connserver.config import ClusterConfig
from connserver.storage.increment_file import DamagedFile, Position

MAX_QUEUED_FILES: Final = 30
"""After a longer outage, `synchronize` catches up, because it can skip steps and upload in parallel."""
DOWNLOAD_PERIOD_HOURS: Final = 7 * DAY_HOURS
"""A remote without checksums is read back once in this time."""

log = telemetry.get_logger(__name__)


class OffsiteCopy:
    """`newest` has the time and the position of the newest moment at the remote, as far as it is known."""

    def __init__(self, config: ClusterConfig, directory: BackupDirectory, fulls: FullBackups) -> None:
        self.is_uploader = True
        """False while another machine of the cluster uploads; see `UploaderChoice`."""
        self.is_continuous = wants_increments(config.backup, [], config.cluster.name)
        """Whether the remote gets increments as well as full backups."""
        self.newest: tuple[float, Position | None] = 0.0, None
        """The time is 0 if the remote has no backup. The position is None without increments."""
        self._config = config.backup
        self._directory = directory
        self._fulls = fulls
        self._choice = UploaderChoice(config)
        self._remote = RemoteCopy(config.backup, config.file.parent)
        self._server = RcloneServer(self._remote)
        self._listed_at = 0.0
        """When the remote was last listed; 0 makes the next `synchronize` list it."""
        self._audited_at = 0.0
        """The `_listed_at` of the last search for damaged copies. Each listing is followed by one search.

        While it is 0, that search also covers all files of the newest moment.
        """
        self._is_streaming = False
        """Whether `send_steps` uploads. Only `synchronize` sets it, after it has listed the remote."""
        self._lock = threading.RLock()
        """Guards the attributes below, and the newest moment."""
        self._queue: deque[str] = deque(maxlen=MAX_QUEUED_FILES)
        """The names of the latest new files. They stay here after their upload, until pushed out."""
        self._copies: set[str] = set()
        """The names of the files that the remote is believed to have intact."""

    def enqueue(self, names: Iterable[str]) -> None:
        """Leave new files for `send_steps`."""
        with self._lock:
            self._queue.extend(names)

    def send_steps(self) -> None:
        """Upload the queued files, in order."""
        if not self._is_streaming:
            self._server.close()
            return
        with self._lock:
            names = [name for name in dict.fromkeys(self._queue) if name not in self._copies]
        for name in names:
            if (self._directory.path / name).exists():
                self._server.upload(name, self._directory.path)
                self._add_copies([name])

    def check_again(self) -> None:
        """Make the next `synchronize` list and verify the remote."""
        self._listed_at = 0.0
        self._audited_at = 0.0

    def synchronize(self, now: float) -> None:
        """Upload what the remote lacks. Once an hour, also find damaged copies, and remove expired ones."""
        if now // HOUR_S != self._listed_at // HOUR_S:
            self._list(now)
        self._choose_uploader(now)
        is_streaming = self.is_uploader and self.is_continuous
        if is_streaming:
            self._declare_continuous()
        self._is_streaming = is_streaming
        if not self.is_uploader:
            return
        has_new_full = self._upload_missing(now)
        is_audit_due = self._audited_at != self._listed_at
        if is_audit_due and self._find_damage(now):
            self._upload_missing(now)
        if is_audit_due or has_new_full:
            self._expire(now)
        self._audited_at = self._listed_at

    def close(self) -> None:
        """End rclone."""
        self._server.close()

    def _choose_uploader(self, now: float) -> None:
        is_uploader = True
        if self._choice.has_preferred_peer(now):
            is_uploader = self._choice.is_peer_late(
                self._remote_catalog(), self._fulls.taken_at, self._listed_at
            )
        if is_uploader and not self.is_uploader:
            self._list(now)
        self.is_uploader = is_uploader

    def _declare_continuous(self) -> None:
        """Precedes all other uploads, or a new remote would look like one that gets only full backups."""
        name = f"{self._directory.series.folder}/{CONTINUOUS_FILE}"
        if name in self._copies:
            return
        with TemporaryDirectory() as folder:
            file = Path(folder, name)
            file.parent.mkdir()
            file.write_bytes(b"This remote gets continuous backups; see copy_mode in cluster.toml.\n")
            self._remote.upload([name], Path(folder))
        self._add_copies([name])

    def _list(self, now: float) -> None:
        with self._lock:
            known = set(self._copies)
        sizes = self._remote.list_sizes()
        self.is_continuous = wants_increments(self._config, sizes, self._directory.series.cluster)
        local = self._local_catalog()
        suspects = []
        for name in local.names & sizes.keys():
            with suppress(FileNotFoundError):  # it has just expired
                if (self._directory.path / name).stat().st_size != sizes[name]:
                    suspects.append(name)
        # If the sizes differ and the local file is intact, it is the copy that is damaged.
        damaged_copies = self._intact(local, suspects)
        intact = sizes.keys() - damaged_copies
        if self.is_uploader:
            _report_lost((known - intact) & local.names)
        self._remove_copies(known - intact)
        self._add_copies(intact)
        self._listed_at = now

    def _upload_missing(self, now: float) -> bool:
        """Return whether a full backup was among the files."""
        local = self._local_catalog()
        has_new_full = False
        for batch in plan_uploads(
            local, self._remote_catalog(), self._config, now, is_continuous=self.is_continuous
        ):
            with self._lock:
                streamed = set(self._queue) if self._is_streaming else set()
            names = self._intact(local, [name for name in batch if name not in streamed])
            self._remote.upload(names, self._directory.path)
            for full in (full for full in local.fulls if full.name in names):
                self._remote.verify(full.name, self._directory.path)
                log.info("backup.copied", file=full.name)
                has_new_full = True
            self._add_copies(names)
        return has_new_full

    def _find_damage(self, now: float) -> bool:
        """Compare this hour's share of the copies with their files, and forget those that differ."""
        local = self._local_catalog()
        # Downloads can cost money too, so only a remote that gets increments has them.
        download = self.is_continuous and not self._remote.has_checksums()
        names = share_of_hour(local.names, now, DOWNLOAD_PERIOD_HOURS if download else DAY_HOURS)
        if not self._audited_at and (newest := local.find_moment(now + CLOCK_TOLERANCE_S)):
            names.update(local.files_of(newest))
        names &= self._remote_catalog().names
        damaged = self._intact(local, self._remote.differing(names, self._directory.path, download=download))
        _report_lost(damaged)
        self._remove_copies(damaged)
        return bool(damaged)

    def _expire(self, now: float) -> None:
        catalog = self._remote_catalog()
        series = self._directory.series
        taken = series.among(catalog.names).values()
        # While full backups fail, the earlier ones may be all that can repair the game.
        if max(taken, default=0) < last_scheduled_time(self._config, now):
            return
        names = expired(catalog, self._config, now)
        self._remote.remove(names)
        self._remove_copies(names)

    def _intact(self, local: Catalog, names: Iterable[str]) -> list[str]:
        """Select the local files that are undamaged. Damaged increments are deleted."""
        intact = []
        for name in names:
            entry = parse_name(name)
            if isinstance(entry, Full) and not self._fulls.verify(local, name):
                continue
            if isinstance(entry, Increment):
                try:
                    verify_increment(self._directory.path, entry)
                except DamagedFile as error:
                    discard_increment(error)
                    continue
            intact.append(name)
        return intact

    def _local_catalog(self) -> Catalog:
        return self._directory.catalog().without(self._fulls.damaged)

    def _remote_catalog(self) -> Catalog:
        series = self._directory.series
        with self._lock:
            return Catalog.of(self._copies, series.cluster).of_game(series.cluster_id)

    def _add_copies(self, names: Collection[str]) -> None:
        with self._lock:
            self._copies.update(names)
            match [parse_name(name) for name in names]:
                case []:
                    pass
                case [Increment() as step] if (step.chain, step.first) == self.newest[1]:
                    # The usual case needs no search through thousands of files.
                    self.newest = step.time, Position(step.chain, step.last)
                case _:
                    self._find_newest()

    def _remove_copies(self, names: Collection[str]) -> None:
        with self._lock:
            self._copies.difference_update(names)
            self._find_newest()

    def _find_newest(self) -> None:
        own_id = self._directory.series.short_id
        catalog = Catalog(entry for entry in self._remote_catalog().entries if entry.cluster_id == own_id)
        if catalog.moments:
            newest = catalog.moment_at(None)
            self.newest = newest.time, newest.position
        else:
            self.newest = 0.0, None


def _report_lost(names: Collection[str]) -> None:
    if names:
        log.warning("backup.copy_lost", files=len(names), file=min(names))
