"""A model of a machine's backup job that writes only the names of its files."""

from __future__ import annotations

from dataclasses import replace

from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.increments import unmerged_hours
from connserver.admin.backup.retention import expired
from connserver.admin.backup.series import Series, last_scheduled_time

HOUR_S = 3_600
DAY_S = 86_400
NOON = 20_000 * DAY_S + 12 * HOUR_S
STEP_S = 600
N1, N2, N3 = (Series("game", node, "0123abcd") for node in ("n1", "n2", "n3"))


class NamedBackups:
    def __init__(self, config, series=N1, now=NOON):
        self.config, self.series, self.now = config, series, now
        self.names, self.steps, self.chains = set(), [], 0
        self.start_chain()

    def catalog(self):
        return Catalog.of(self.names, "game").kept_by(self.series.cluster_id)

    def start_chain(self):
        self.chains += 1
        self.chain = f"{self.series.cluster_id[:4]}{self.chains:04x}"
        self.now += 1
        self.names.add(self.series.step_name(self.chain, self.now * 1000, self.now * 1000))
        self.take_full()

    def step(self, seconds):
        self.names.add(self.series.step_name(self.chain, self.now * 1000, (self.now + seconds) * 1000))
        self.now += seconds
        self.steps.append(self.now)

    def take_full(self):
        self.taken_at = begun = self.now
        self.step(2)
        self.names.add(self.series.name(begun))
        self.names.add(self.series.base_name(self.chain, begun * 1000, self.now * 1000, begun))

    def play(self, hours):
        for _ in range(int(hours * HOUR_S / STEP_S)):
            self.step(STEP_S)
            if self.taken_at < last_scheduled_time(self.config, self.now):
                self.take_full()
        return self

    def mark(self, label, *changes):
        self.names.update(self.series.change_name(self.now * 1000, each.encode()) for each in changes)
        self.names.add(self.series.mark_name(self.now * 1000, label))
        return self.now

    def restore(self):
        self.now += 1
        self.names.add(self.series.name(self.now))
        replaced_at = self.mark("restore")
        self.series = replace(self.series, cluster_id=f"{self.chains:08x}")
        self.start_chain()
        return replaced_at

    def clean_up(self, window=None):
        for steps in unmerged_hours(self.catalog(), self.now):
            series = replace(self.series, cluster_id=steps[0].cluster_id)
            self.names.add(series.merged_name(steps[0].chain, steps[0].first, steps[-1].last))
        self.names.difference_update(expired(self.catalog(), self.config, self.now, window))
