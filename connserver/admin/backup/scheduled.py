"""A host's `backup` process: runs the parts of the job side by side, and reports their state.

The backup directory is the only record that the job needs, so the process can be killed at any time.
Failed uploads are retried within five minutes, and full backups within an hour.
"""

from __future__ import annotations

import threading
import time
from functools import partial
from math import inf
from typing import Final

from connserver import system, telemetry
from connserver.admin.backup.directory import BackupDirectory
from connserver.admin.backup.increments import Step
from connserver.admin.backup.job.activity import Activity
from connserver.admin.backup.job.continuous import STEP_INTERVAL_S, ContinuousBackup
from connserver.admin.backup.job.full_backups import FullBackups
from connserver.admin.backup.job.housekeeping import Housekeeping
from connserver.admin.backup.job.offsite import OffsiteCopy
from connserver.admin.backup.remote_errors import RemoteFull
from connserver.admin.backup.retention import HOUR_S
from connserver.admin.backup.takeover import publish_claims
from connserver.admin.copies import is_copy
from connserver.admin.host.checks.stored_state import stored_cluster_id
from connserver.cluster.backup_progress import BackupProgress
from connserver.cluster.outage import with_detail
from connserver.cluster.states import BACKUP_NOT_TAKEN, CHECKING
from connserver.config import ClusterConfig
from connserver.errors import ConnServerError, StorageError
from connserver.runtime.periodic_job import run_periodically
from connserver.runtime.process import ProcessOptions, run_spawned
from connserver.storage.increment_file import Position
from connserver.util.backoff import Backoff
from connserver.util.quantities import counted

REPORT_INTERVAL_S: Final = 2.0
CHECK_INTERVAL_S: Final = 60.0
RETRY_S: Final = Backoff(60.0, 3_600.0)
COPY_RETRY_S: Final = Backoff(30.0, 240.0)
"""Short, because no step is uploaded before the remote has been listed once."""
MAX_STALL_HOURS: Final = 3
MAX_AGE_MINUTES: Final = 5
"""Continuous backups raise an alert when their newest data is older."""
FINISH_TIMEOUT_S: Final = 8.0
"""How long a stop waits for the last step and its upload."""

log = telemetry.get_logger(__name__)


class Backups:
    """The parts of the job for one cluster's game data, and the activities that run them."""

    def __init__(self, config: ClusterConfig, cluster_id: str) -> None:
        self._config = config.backup
        self._directory = BackupDirectory.of(config, cluster_id)
        self._continuous = ContinuousBackup(config, self._directory, self._on_step)
        self._fulls = FullBackups(config, self._directory, self._continuous)
        self._housekeeping = Housekeeping(config.backup, self._directory, self._fulls)
        self._offsite = OffsiteCopy(config, self._directory, self._fulls)
        self._has_remote = bool(config.backup.copy_to) and not is_copy(config)
        self._publish_claims = partial(publish_claims, config)
        self._stepping = Activity(self._continuous.run, STEP_INTERVAL_S)
        self._trimming = Activity(self._housekeeping.make_room, CHECK_INTERVAL_S)
        self._taking = Activity(self._take, CHECK_INTERVAL_S, RETRY_S)
        self._copying = Activity(self._copy, CHECK_INTERVAL_S, COPY_RETRY_S)
        self._sending = Activity(self._send, STEP_INTERVAL_S)
        self.activities = [self._stepping, self._trimming, self._taking]
        if self._has_remote:
            self.activities += [self._copying, self._sending]
        self._has_taken = False
        """Whether `FullBackups.run` has succeeded in this process, even if no backup was due."""
        self._has_copied = not self._has_remote
        """Whether a synchronization that began after `_has_taken` has succeeded, or there is no remote."""
        self._local_until = 0.0
        """The time of the newest data that the local steps could restore, or 0."""
        self._confirmed: tuple[Position, float] | None = None
        """A position at the remote, and the last time at which it had all data."""
        self._stepping_since = inf
        """Since when this process is expected to write steps; inf until the first report."""
        self._sending_since = inf
        """Since when it is expected to upload them; inf while it is not, which rules out that alert."""

    def retry(self) -> None:
        """Verify the latest backup and its copy again, and repeat what has failed."""
        self._fulls.verified = ""
        self._offsite.check_again()
        for activity in self.activities:
            activity.wake()

    def finish(self) -> None:
        """Write and upload a last step, so that a stopped game can move to another server without loss."""
        if not self._continuous.is_enabled:
            return
        try:
            step = self._continuous.cut_last()
        except (ConnServerError, OSError) as error:
            log.warning("backup.incomplete", reason=f"the last step was not written: {error}")
            return
        if not (self._is_offsite_continuous and self._offsite.is_uploader):
            return
        # Sending suffices, unless the process has just started or the remote lacks earlier files.
        for activity in (self._sending, self._copying, self._sending):
            activity.run_once(time.time())
            _, copied = self._offsite.newest
            if copied == step.position:
                return
        cause = self._sending.error or self._copying.error or "the remote lacks it"
        log.warning("backup.incomplete", reason=f"the last step was not uploaded: {cause}")

    def close(self) -> None:
        """Release the connection and the rclone process."""
        self._continuous.close()
        self._offsite.close()

    def _on_step(self, step: Step) -> None:
        if step.starts_over:
            self._fulls.has_base = False
            self._taking.wake()
        if step.has_marks:  # the command that set the mark has written a step of its own
            self._copying.wake()
        self._offsite.enqueue(step.names)
        self._sending.wake()

    def _take(self, now: float) -> None:
        self._publish_claims()  # first, or the remote would take the next backup for unrelated data
        before = self._fulls.verified
        self._fulls.run(now)
        self._has_taken = True
        if self._fulls.verified != before:
            self._copying.wake()
        # Not after a failure: the earlier backups may then be all that can repair the game.
        self._housekeeping.run(now)

    def _copy(self, now: float) -> None:
        has_taken = self._has_taken  # read first, because `_take` can finish a backup during the upload
        self._offsite.synchronize(now)
        self._has_copied = has_taken
        self._sending.wake()

    def _send(self, now: float) -> None:
        self._offsite.send_steps()
        if self._sending.error:  # the previous run failed, so the remote is back and may lack files
            self._copying.wake()

    @property
    def last_success(self) -> str:
        """The time of the latest full backup. CHECKING follows until it has been verified and copied."""
        taken_at = self._fulls.taken_at
        text = _format(taken_at) if taken_at else ""
        if self._has_taken and self._has_copied:
            return text
        if self._taking.error or self._copying.error:
            return text
        return f"{text} {CHECKING}".strip()

    def progress(self) -> BackupProgress:
        """Return up to which times the data is saved. An idle game is saved up to its last check."""
        newest_time, newest_position = self._offsite.newest
        offsite_until = newest_time
        if self._continuous.saved is not None:
            position, saved_until = self._continuous.saved
            if self._fulls.has_base:
                self._local_until = saved_until
            if newest_position and newest_position.chain == position.chain and newest_position >= position:
                self._confirmed = newest_position, saved_until
        # The first step after a quiet night must not look as if the remote were hours behind.
        if self._confirmed is not None and self._confirmed[0] == newest_position:
            offsite_until = self._confirmed[1]
        return BackupProgress(
            local_until=max(self._local_until, self._fulls.taken_at),
            offsite_until=offsite_until,
            is_offsite_continuous=self._is_offsite_continuous,
            has_remote=self._has_remote,
            cluster_id=self._directory.series.short_id,
            replaced_by=self._offsite.replaced_by,
            expiry_problem=self._expiry_problem,
        )

    @property
    def _expiry_problem(self) -> str:
        """Not a `problem`: that would fail deployments, although a bucket may be locked on purpose."""
        error = self._offsite.expiring.error
        if error is None or not self._offsite.is_uploader:
            return ""
        summary = f"Expired backups cannot be deleted from {self._config.copy_to}"
        return with_detail(f"{summary}. If that is intended, give the bucket a lifecycle rule.", str(error))

    @property
    def _is_offsite_continuous(self) -> bool:
        return self._has_remote and self._continuous.is_enabled and self._offsite.is_continuous

    def problem(self, now: float) -> tuple[str, str]:
        """Return the most serious problem with its code; see `PeriodicJob`."""
        late = self._late_data(now)
        if error := self._taking.error:
            return self._failure("The scheduled backup has failed", error), BACKUP_NOT_TAKEN
        if error := self._copying.error:
            return self._failure(f"The backup was not copied to {self._config.copy_to}", error), ""
        hours = min(self._config.every_hours, MAX_STALL_HOURS)
        if max(self._taking.running_s, self._copying.running_s) > hours * HOUR_S:
            overdue = f"A backup is overdue: it has not finished after {counted(hours, 'hour')}."
            return f"{overdue} Check PostgreSQL, the disk and the destination of the copy.", ""
        return late or self._audit_problem(), ""

    def _audit_problem(self) -> str:
        if not self._offsite.is_uploader:
            return ""
        if error := self._offsite.repairing.error:
            return self._failure(f"A damaged copy at {self._config.copy_to} cannot be replaced", error)
        if error := self._offsite.auditing.error:
            return self._failure(f"The copies at {self._config.copy_to} cannot be verified", error)
        return ""

    def _late_data(self, now: float) -> str:
        """Describe the problem if the newest local or off-site data is too old, or return "".

        Age counts from when this machine took on the work, so a start after a pause raises no alert.
        """
        if not self._continuous.is_enabled:
            return ""
        self._stepping_since = min(self._stepping_since, now)
        self._sending_since = min(self._sending_since, now)
        if not (self._is_offsite_continuous and self._offsite.is_uploader):
            self._sending_since = inf
        progress = self.progress()
        oldest = now - MAX_AGE_MINUTES * 60
        too_old = f"is more than {MAX_AGE_MINUTES} minutes old"
        if max(progress.local_until, self._stepping_since) < oldest:
            reason = self._stepping.error or "PostgreSQL or the disk is slow; see `cs-cluster status`"
            return self._failure(f"The newest data in this machine's backups {too_old}", reason)
        if max(progress.offsite_until, self._sending_since) < oldest:
            error = self._sending.error or self._offsite.repairing.error
            reason = error or "the upload is slow; check the network and the remote"
            return self._failure(f"The newest data at {self._config.copy_to} {too_old}", reason)
        return ""

    def _failure(self, summary: str, reason: Exception | str) -> str:
        advice = "It is retried automatically"
        if isinstance(reason, OSError):
            advice = f"Check that the cluster's account can write to {self._directory.path}. {advice}"
        elif isinstance(reason, StorageError):
            advice = f"Check PostgreSQL with `cs-cluster status`. {advice}"
        elif isinstance(reason, RemoteFull) and self._expiry_problem:
            advice = f"Expired backups cannot be deleted there; let the key delete files. {advice}"
        return with_detail(f"{summary}. {advice}.", str(reason))


class BackupJob:
    """See `PeriodicJob`. A run only reports on the activities, which have their own threads."""

    stall_s = MAX_AGE_MINUTES * 60.0
    stall_problem = "The backup job does not respond. Check the disk of the backup directory."

    def __init__(self, config: ClusterConfig) -> None:
        self.last_success = ""
        self.problem = ""
        self.problem_code = ""
        self.progress = BackupProgress()
        self._config = config
        self._backups: Backups | None = None

    def run(self, now: float, *, retry_now: bool) -> None:
        """Start the activities once the nodes have formed the cluster, and update the attributes."""
        if self._backups is None:
            cluster_id = stored_cluster_id(self._config)
            if not cluster_id:
                return
            self._backups = Backups(self._config, cluster_id)
        if retry_now:
            self._backups.retry()
        for activity in self._backups.activities:
            activity.keep_running()
        self.last_success = self._backups.last_success
        self.problem, self.problem_code = self._backups.problem(now)
        self.progress = self._backups.progress()

    def finish(self) -> None:
        """See `Finishes`. A database or remote that hangs must not hold up the stop."""
        if self._backups is None:
            return
        thread = threading.Thread(target=self._backups.finish, name="finish", daemon=True)
        thread.start()
        thread.join(FINISH_TIMEOUT_S)
        if thread.is_alive():
            log.warning("backup.incomplete", reason="the last step was not saved and copied before the stop")


def _format(moment: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(moment))


def main(options: ProcessOptions) -> int:
    """Run until the supervisor stops this process; returns the exit status."""
    system.lower_priority(whole_session=False)  # workers and gateways get the CPU first
    return run_periodically(options, BackupJob(options.config), REPORT_INTERVAL_S)


if __name__ == "__main__":
    run_spawned(main)
