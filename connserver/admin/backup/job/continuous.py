"""Writes a step every few seconds, and knows up to which time the game's data is saved on this machine."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

from connserver.admin.backup.directory import BackupDirectory
from connserver.admin.backup.increments import Step, last_position, write_step
from connserver.admin.backup.marks import ARCHIVE_TIMEOUT_S
from connserver.admin.backup.write import wait_until_archived
from connserver.admin.client import Admin
from connserver.admin.host.database import existing_database, require_current
from connserver.cluster.admin_api.status import GetStatus
from connserver.config import ClusterConfig, Locations
from connserver.errors import ClusterError
from connserver.storage.increment_file import Position

STEP_INTERVAL_S: Final = 10.0


class ContinuousBackup:
    """`on_step` receives each step. `saved` is the last position, with the Unix time of its data."""

    def __init__(
        self, config: ClusterConfig, directory: BackupDirectory, on_step: Callable[[Step], None]
    ) -> None:
        self.saved: tuple[Position, float] | None = None
        self._config = config
        self._locations = Locations(config)
        self._directory = directory
        self._on_step = on_step
        self._admin = Admin(config, self._locations, lazy=True)
        self._lock = threading.Lock()
        self._last: Step | None = None
        self._commits: dict[int, int] = {}
        self._archived: dict[int, int] = {}
        """The progress of each group at the previous run."""

    @property
    def is_enabled(self) -> bool:
        """Whether the settings ask for continuous backups."""
        return self._config.backup.continuous

    def run(self, now: float) -> None:
        """Write a step if anything has changed."""
        if not self.is_enabled:
            return
        try:
            require_current(self._admin)
            groups = self._admin.call(GetStatus()).groups
        except ClusterError:
            self._admin.disconnect()  # the node may have restarted
            raise
        archived = {group.id: group.archived for group in groups}
        step = self._last
        may_sleep = self._config.storage.idle_s and archived == self._archived
        if step is None or step.lag_s or not may_sleep:
            step = self.cut()
        self._archived = archived
        # To the change log, an archiver that is stuck looks like an idle game.
        behind = [
            group.id for group in groups if group.archived < min(group.commit, self._commits.get(group.id, 0))
        ]
        if behind:
            raise ClusterError(
                f"the changes of group {behind[0]} do not reach PostgreSQL; see `cs-cluster status`"
            )
        self._commits = {group.id: group.commit for group in groups}
        self.saved = step.position, now - step.lag_s

    def position(self) -> Position | None:
        """Return where the last step ends, if there is one."""
        return self._last.position if self._last else last_position(self._directory)

    def cut(self, *, force: bool = False) -> Step:
        """Write the changes since the last step. Any thread may call this."""
        with self._lock, existing_database(self._config) as dsn:
            step = write_step(dsn, self._directory, self.position(), force=force)
            self._last = step
            self._on_step(step)
        return step

    def cut_last(self) -> Step:
        """Like `cut`, but first wait for the archive to have everything that was acknowledged."""
        with Admin(self._config, self._locations, lazy=True) as admin:
            require_current(admin)
            with existing_database(self._config) as dsn:
                wait_until_archived(admin, dsn, ARCHIVE_TIMEOUT_S)
        return self.cut()

    def close(self) -> None:
        """Disconnect from the cluster."""
        self._admin.disconnect()
