"""Runs many trials at once on one cluster, and sums them up."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from collections import Counter, defaultdict
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.clients.cuts.libraries import LIBRARIES, Puppet, running_puppet
from tests.clients.cuts.oracle import Fault
from tests.clients.cuts.plan import make_plan
from tests.clients.cuts.player import Gap
from tests.clients.cuts.servers import Failures, running_cluster
from tests.clients.cuts.trial import Trial
from tests.support import shared
from tests.support.cluster import Cluster

CONCURRENT_TRIALS = 28


class Results:
    """Counts what the trials have met, and writes the trace of each failed one into `folder`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.counts: Counter[str] = Counter()
        self.broken_rules: defaultdict[str, list[str]] = defaultdict(list)
        """The names of the trials that have broken each rule."""

    def add(self, trial: Trial, faults: list[Fault]) -> None:
        player = trial.player
        views = player.views.values()
        rules = {fault.rule for fault in faults if not fault.is_known_limit}
        self.counts.update(
            trials=1,
            failed=int(bool(rules)),
            ambiguous=sum(fault.is_known_limit for fault in faults),
            commands=len(player.commands),
            cuts=trial.line.cuts_made,
            expiries=player.expiries,
            gaps=sum(isinstance(event, Gap) for view in views for event in view.events),
            endings=sum(view.reason in ("closed", "removed") for view in views),
        )
        for rule in rules:
            self.broken_rules[rule].append(player.name)
        if faults:
            lines = [*trial.trace.lines(), *(f"FAULT {rule}: {evidence}" for rule, evidence in faults)]
            (self.folder / f"{player.name}.txt").write_text("\n".join(lines) + "\n")

    @property
    def totals(self) -> str:
        return ", ".join(f"{count} {name}" for name, count in self.counts.items())

    def __str__(self) -> str:
        lines = [self.totals]
        for rule, names in sorted(self.broken_rules.items()):
            lines.append(f"{len(names):4}  {rule}: {' '.join(names[:5])}")
        if self.broken_rules:
            lines.append(f"The traces and the cluster's logs are in {self.folder}")
        return "\n".join(lines)


def run_trials(
    libraries: Sequence[str], seeds: Sequence[int], folder: Path, concurrent: int = CONCURRENT_TRIALS
) -> Results:
    """Play each seed with each library. The puppets are built while the cluster starts."""
    results = Results(folder)
    shared.folder()  # before the threads, which would each create one
    with tempfile.TemporaryDirectory() as builds, ThreadPoolExecutor() as pool:
        building = {
            name: pool.submit(LIBRARIES[name].build, Path(tempfile.mkdtemp(dir=builds))) for name in libraries
        }
        with running_cluster() as cluster:
            commands = {name: build.result() for name, build in building.items()}
            try:
                asyncio.run(_run_all(cluster, commands, seeds, results, concurrent))
            finally:
                shutil.copytree(cluster.log_dir, folder / "log", dirs_exist_ok=True)
    for log in folder.rglob("*.log"):
        if any(sign in log.read_text() for sign in ("Traceback", "SCRIPT ERROR")):
            results.broken_rules["a process has logged an exception"].append(log.name)
    return results


async def _run_all(
    cluster: Cluster, commands: dict[str, list[str]], seeds: Sequence[int], results: Results, concurrent: int
) -> None:
    failures = Failures(cluster)
    lanes = max(1, concurrent // len(commands))

    async def run_trial(library: str, puppet: Puppet, seed: int, turns: asyncio.Semaphore) -> None:
        async with turns:
            plan = make_plan(seed, has_worlds=LIBRARIES[library].has_worlds)
            trial = Trial(f"{library}-{seed}", plan, puppet, cluster.gateways, failures)
            results.add(trial, await trial.run())
            if results.counts["trials"] % 100 == 0:
                print(results.totals, flush=True)

    async def run_library(library: str) -> None:
        turns = asyncio.Semaphore(lanes)
        async with running_puppet(library, commands[library], results.folder / f"{library}.log") as puppet:
            await asyncio.gather(*(run_trial(library, puppet, seed, turns) for seed in seeds))

    async with asyncio.TaskGroup() as tasks:
        failing = tasks.create_task(failures.run())
        await asyncio.wait([tasks.create_task(run_library(library)) for library in commands])
        failing.cancel()
    results.counts["kills"] = failures.count
