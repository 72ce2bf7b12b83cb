"""Runs the off-site part of the backup job without a cluster, on files that only have the right names."""

from __future__ import annotations

from dataclasses import replace

from connserver.admin.backup.job import offsite
from connserver.admin.backup.scheduled import Backups
from connserver.config import BackupConfig, ClusterConfig, LocalConfig, NodeConfig
from tests.support.backup_names import DAY_S, N1, NamedBackups

FULL_BYTES = 10_000


class OffsiteJob:
    def __init__(self, folder, monkeypatch, **settings):
        monkeypatch.setattr(offsite, "verify_increment", lambda *arguments: None)
        self.local = folder / "local"
        backup = BackupConfig(every_hours=24, directory=self.local, **settings)
        config = ClusterConfig(
            nodes=(NodeConfig(name="n1"),), backup=backup, local=LocalConfig(state_dir=folder)
        )
        self.config = replace(config, cluster=replace(config.cluster, name="game"))
        self.model = NamedBackups(backup)
        self.restart()

    def restart(self):
        self.backups = Backups(self.config, N1.cluster_id)
        self.backups._fulls.verify = lambda *arguments: True
        self.offsite = self.backups._offsite
        return self

    def next_day(self):
        self.model.step(DAY_S)
        self.model.take_full()
        return self

    def write_files(self):
        for name in self.model.names:
            file = self.local / name
            if not file.exists():
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_bytes(bytes(FULL_BYTES if file.suffix == ".backup" else 1))

    def run(self, later_s=0):
        """Return the text of the alert, or ""."""
        self.write_files()
        now = self.model.now + later_s
        self.backups._fulls.taken_at = self.model.taken_at
        self.backups._copying.run_once(now)
        return self.backups.problem(self.model.now)[0]  # the model writes no steps meanwhile

    def queue_step(self):
        before = set(self.model.names)
        self.model.step(10)
        self.write_files()
        (name,) = self.model.names - before
        self.offsite.enqueue([name])
        return name
