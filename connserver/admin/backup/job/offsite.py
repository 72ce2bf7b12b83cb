"""Keeps `[backup] copy_to` up to date, and knows the newest moment that can be restored from it.

Two threads share the work, so that a large upload delays no step: `send_steps` uploads each new one,
and `synchronize` everything else that the remote lacks. Nothing on this machine waits for either.

Invariants: a file is verified before it replaces its copy, so local damage never spreads to the remote. The
remote keeps its newest moment, even if the next full backup then does not fit.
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
from connserver.admin.backup.descent import Descent
from connserver.admin.backup.directory import BackupDirectory
from connserver.admin.backup.integrity import verify_increment
from connserver.admin.backup.job.activity import Activity
from connserver.admin.backup.job.full_backups import FullBackups
from connserver.admin.backup.job.housekeeping import discard_increment, share_of_hour
from connserver.admin.backup.job.rclone_server import RcloneServer
from connserver.admin.backup.job.uploader_choice import UploaderChoice
from connserver.admin.backup.job.uploads import plan_uploads, wants_increments
from connserver.admin.backup.names import CONTINUOUS_FILE, Full, Increment, Succession, parse_name
from connserver.admin.backup.remote_copy import RemoteCopy
from connserver.admin.backup.remote_errors import RemoteFull, RemoteRefusal
from connserver.admin.backup.retention import DAY_HOURS, HOUR_S, expired
from connserver.admin.backup.series import CLOCK_TOLERANCE_S, last_scheduled_time
from connserver.config import ClusterConfig
from connserver.errors import ClusterError
from connserver.storage.increment_file import DamagedFile, Position
from connserver.util.backoff import Backoff

MAX_QUEUED_FILES: Final = 30
"""After a longer outage, `synchronize` catches up, because it can skip steps and upload in parallel."""
DOWNLOAD_PERIOD_HOURS: Final = 7 * DAY_HOURS
"""A remote without checksums is read back once in this time."""
WATCH_INTERVAL_S: Final = 300
"""How often the uploader looks for a successor, which needs only a short listing."""
AUDIT_RETRY_S: Final = Backoff(60.0, HOUR_S)
EXPIRY_RETRY_S: Final = Backoff(900.0, 6 * HOUR_S)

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
        self.replaced_by = ""
        """The ID of the game data that has succeeded this server's, or "". Uploads go on regardless."""
        self._config = config.backup
        self._directory = directory
        self._fulls = fulls
        self._choice = UploaderChoice(config)
        self._remote = RemoteCopy(config.backup, config.file.parent, config)
        self._server = RcloneServer(self._remote)
        self._config_version = self._remote.config_version
        self._listed_at = 0.0
        self._watched_at = 0.0
        self._is_listing_due = True
        self._is_expiry_due = False
        self._audited_hour: float | None = None
        """The last hour whose share of the copies was compared, even if that failed."""
        self._is_recheck_requested = False
        self._damaged: set[str] = set()
        """The names of the copies that differ from their files. A bucket may refuse to replace them."""
        self._is_full = False
        """Whether the remote has lacked room during this `synchronize`."""
        self.auditing = Activity(self._audit, 0, AUDIT_RETRY_S)
        self.repairing = Activity(self._repair, 0, AUDIT_RETRY_S)
        self.expiring = Activity(self._expire, 0, EXPIRY_RETRY_S, is_essential=False)
        self._is_streaming = False
        """Whether `send_steps` uploads. Only `synchronize` sets it, after it has listed the remote."""
        self._lock = threading.RLock()
        """Guards the attributes below, and the newest moment."""
        self._queue: deque[str] = deque(maxlen=MAX_QUEUED_FILES)
        """The names of the latest new files. They stay here after their upload, until pushed out."""
        self._copies: set[str] = set()
        """The names of the files that the remote is believed to have intact."""
        self._has_gap = False
        """Whether the remote has steps beyond its newest moment, which a missing file would connect."""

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
            if name in self._damaged or not (self._directory.path / name).exists():
                continue
            try:
                self._server.upload(name, self._directory.path)
            except RemoteRefusal:
                self._is_listing_due = True  # an earlier attempt may have arrived without its answer
                raise
            self._add_copies([name])

    def check_again(self) -> None:
        """Make the next `synchronize` list and verify the remote, and repeat what has failed."""
        self._is_listing_due = True
        self._is_recheck_requested = True
        for stage in (self.auditing, self.repairing, self.expiring):
            stage.wake()

    def synchronize(self, now: float) -> None:
        """Upload what the remote lacks, or raise. The other stages run anyway, and keep their own errors."""
        if (version := self._remote.config_version) != self._config_version:
            # The remote's name may now stand for another bucket or password, which has none of the copies.
            self._config_version = version
            self._is_listing_due = True
            self._audited_hour = None
        if self._is_listing_due or now // HOUR_S != self._listed_at // HOUR_S:
            self._list(now)
        self._choose_uploader(now)
        if not (self.is_uploader and self.is_continuous):
            self._is_streaming = False
        if not self.is_uploader:
            self._upload_claims()
            return
        with suppress(ClusterError):  # this is no failed upload, and the hourly listing reports an outage
            self._watch(now)
        self._is_full = False
        try:
            self._upload_missing(now)
        except RemoteFull:
            if not self._make_room(now):
                raise
            self._list(now)
            self._upload_missing(now)
        finally:
            for stage in (self.auditing, self.repairing, self.expiring):
                stage.run_once(now)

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
            self._send([name], Path(folder))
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
        self._damaged.update(self._intact(local, suspects))
        self._damaged.intersection_update(sizes, local.names)
        intact = sizes.keys() - self._damaged
        if self.is_uploader:
            _report_lost((known - intact) & local.names)
        self._remove_copies(known - intact)
        self._add_copies(intact)
        self._find_successor(sizes)
        self._listed_at = now
        self._watched_at = now
        self._is_listing_due = False
        self._is_expiry_due = True

    def _watch(self, now: float) -> None:
        if 0 <= now - self._watched_at < WATCH_INTERVAL_S:
            return
        names = self._remote.list_sizes(self._directory.series.descent_folder)
        if any(isinstance(parse_name(name), Succession) and name not in self._copies for name in names):
            self._list(now)
        self._watched_at = now

    def _find_successor(self, remote: Iterable[str]) -> None:
        series = self._directory.series
        # This server's own restore may not have reached the remote yet.
        catalog = Catalog.of({*remote, *self._directory.catalog().names}, series.cluster)
        succession = Descent.of(catalog.entries).replacement(series.short_id)
        self.replaced_by = succession.cluster_id if succession else ""

    def _upload_claims(self) -> None:
        """Only the machine that has loaded a backup knows which other servers that has replaced."""
        local = self._local_catalog()
        records = (entry for entry in local.entries if isinstance(entry, Succession))
        self._upload(local, {each.name for each in records if each.ending.role != "former"} - self._copies)

    def _plan(self, local: Catalog, now: float) -> list[list[str]]:
        remote = self._remote_catalog()
        return plan_uploads(local, remote, self._config, now, is_continuous=self.is_continuous)

    def _upload_missing(self, now: float) -> None:
        if self.is_continuous:
            self._declare_continuous()
            self._is_streaming = True
        local = self._local_catalog()
        for batch in self._plan(local, now):
            with self._lock:
                streamed = set(self._queue) if self._is_streaming else set()
                # The plan does not see the copies of a predecessor that has gone on.
                missing = set(batch) - self._copies
            self._upload(local, missing - streamed - self._damaged)

    def _repair(self, now: float) -> None:
        if self._damaged:
            local = self._local_catalog()
            for batch in self._plan(local, now):
                self._upload(local, self._damaged.intersection(batch))

    def _upload(self, local: Catalog, batch: set[str]) -> None:
        names = self._intact(local, sorted(batch))
        self._send(names, self._directory.path)
        for full in (full for full in local.fulls if full.name in names):
            if self._remote.differing([full.name], self._directory.path):
                self._damaged.add(full.name)
                raise ClusterError(f"{full.name} was damaged by its upload; check the remote")
            log.info("backup.copied", file=full.name)
            self._is_expiry_due = True
        self._damaged.difference_update(names)
        self._add_copies(names)

    def _send(self, names: list[str], folder: Path) -> None:
        try:
            self._remote.upload(names, folder)
        except ClusterError as error:
            self._is_listing_due = True  # some files may have arrived, and a bucket may refuse them twice
            self._is_full = isinstance(error, RemoteFull)
            raise

    def _audit(self, now: float) -> None:
        """Compare this hour's share of the copies with their files, and leave damaged ones to `_repair`."""
        is_first = self._audited_hour is None
        is_new_hour = self._audited_hour != now // HOUR_S
        is_recheck = self._is_recheck_requested
        if not (is_new_hour or is_recheck or self.auditing.error):
            return
        self._audited_hour = now // HOUR_S
        self._is_recheck_requested = False
        local = self._local_catalog()
        copies = self._remote_catalog().names
        # Downloads can cost money too, so only a remote that gets increments has them.
        download = self.is_continuous and not self._remote.has_checksums()
        # Restarts and retries can be frequent, so they download only one small file.
        probe = [base for base in local.bases if base.name in copies][-1:]
        names = {base.name for base in probe}
        if not download:
            names |= share_of_hour(local.names, now, DAY_HOURS)
        elif is_new_hour and not is_first:
            names |= share_of_hour(local.names, now, DOWNLOAD_PERIOD_HOURS)
        newest = local.find_moment(now + CLOCK_TOLERANCE_S)
        if newest and (is_recheck or (is_first and not download)):
            names.update(local.files_of(newest))
        differing = self._remote.differing(names & copies, self._directory.path, download=download)
        for base in probe:
            if base.name in differing and base.full in copies:
                self._remote.check_password([base.name, base.full])
        damaged = self._intact(local, differing)
        _report_lost(damaged)
        self._damaged.update(damaged)
        self._remove_copies(damaged)

    def _make_room(self, now: float) -> bool:
        """Return whether any copy was removed."""
        before = self._remote_catalog().names
        self.expiring.run_once(now)
        return bool(before - self._remote_catalog().names)

    def _expire(self, now: float) -> None:
        # While full backups fail, the earlier ones may be all that can repair the game.
        is_current = self._fulls.taken_at >= last_scheduled_time(self._config, now)
        if not is_current or not (self._is_expiry_due or self._is_full):
            return
        remote = self._remote_catalog()
        waiting = []
        if self._is_full:  # the backups that they will displace must leave first
            local = self._local_catalog()
            planned = {name for batch in self._plan(local, now) for name in batch}
            waiting = [full for full in local.fulls if full.name in planned]
        removable = set(remote.names)
        if newest := remote.find_moment(now + CLOCK_TOLERANCE_S):
            removable.difference_update(remote.files_of(newest))
        outdated = expired(Catalog([*remote.entries, *waiting], order=remote.order), self._config, now)
        names = [name for name in outdated if name in removable]
        self._remote.remove(names)
        self._remove_copies(names)
        self._is_expiry_due = False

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
            return Catalog.of(self._copies, series.cluster).kept_by(series.cluster_id)

    def _add_copies(self, names: Collection[str]) -> None:
        with self._lock:
            self._copies.update(names)
            match [parse_name(name) for name in names]:
                case []:
                    pass
                case [Increment() as step] if self._continues_newest(step):
                    # The usual case needs no search through thousands of files.
                    self.newest = step.time, Position(step.chain, step.last)
                case _:
                    self._find_newest()

    def _continues_newest(self, step: Increment) -> bool:
        return (step.chain, step.first) == self.newest[1] and not self._has_gap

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
        self._has_gap = any(step.time > self.newest[0] for step in catalog.increments)


def _report_lost(names: Collection[str]) -> None:
    if names:
        log.warning("backup.copy_lost", files=len(names), file=min(names))
