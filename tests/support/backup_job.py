"""Runs the activities of the backup job one after another, at a time that the test chooses."""

from __future__ import annotations

import time
from dataclasses import replace

from connserver.admin.backup.scheduled import Backups
from connserver.admin.host.checks.stored_state import stored_cluster_id
from connserver.config import BackupConfig, Overrides, load_cluster


class SteppedJob:
    def __init__(self, cluster, folder, runs_as=None, **settings):
        config = load_cluster(cluster.file, flags=Overrides(state_dir=cluster.folder / "state"))
        backup = BackupConfig(every_hours=24, directory=folder / "local", **settings)
        self.config = replace(config, backup=backup, local=replace(config.local, runs_as=runs_as))
        self.backups = Backups(self.config, stored_cluster_id(config))

    def run(self, now=None, *, retry_now=False):
        now = now or time.time()
        if retry_now:
            self.backups.retry()
        try:
            for activity in self.backups.activities:
                activity.run_once(now)
        finally:
            self.backups.close()
        self.problem, _ = self.backups.problem(now)
        self.last_success = self.backups.last_success
        self.progress = self.backups.progress()
        return self
