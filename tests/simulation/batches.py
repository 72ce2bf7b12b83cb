"""Runs batches of seeds in three kinds of world: the replication core, an upgrade, and the whole cluster."""

from __future__ import annotations

import shlex
import subprocess
import sys
from collections import Counter
from collections.abc import Callable

from tests.simulation import mutations, runner, upgrades
from tests.simulation.runner import Outcome
from tests.simulation.whole import mutations_of_rounds as _  # noqa: F401  (enters all into the table)
from tests.simulation.whole import runner as whole
from tests.support.source_tree import ROOT

CORE, WHOLE, BOTH, UPGRADE = "core", "whole", "both", "upgrade"
WHOLE_STRIDE = 3
"""In a mixed batch, every nth seed runs the whole cluster, which costs five times as much as the core."""


def world_of(seed: int, worlds: str) -> str:
    """Return the kind of world in which a seed runs."""
    if worlds != BOTH:
        return worlds
    return WHOLE if seed % WHOLE_STRIDE == 0 else CORE


def run(seed: int, worlds: str, trace: bool = False) -> Outcome:
    """Run one seed. Failures of the cluster are returned, not raised."""
    kind = world_of(seed, worlds)
    if kind == WHOLE:
        return whole.run(seed, trace)
    return upgrades.run(seed, trace) if kind == UPGRADE else runner.run(seed, trace=trace)


def replay(seed: int, worlds: str, mutation: str | None = None) -> str:
    """Return the command that replays this seed and prints its trace."""
    command = f"scripts/simulate --replay {seed} --worlds {world_of(seed, worlds)} --trace"
    return f"{command} --mutation {mutation}" if mutation else command


def missing(coverage: Counter[str], worlds: str) -> list[str]:
    """Return the coverage counters that a batch should have reached but did not."""
    minima = {
        **(runner.MINIMA if worlds in (CORE, BOTH) else {}),
        **(whole.MINIMA if worlds in (WHOLE, BOTH) else {}),
        **(upgrades.MINIMA if worlds == UPGRADE else {}),
    }
    return [name for name, min_seeds in minima.items() if coverage[name] < min_seeds]


def check_seeds(
    worlds: str, run_one: Callable[[int], Outcome], min_seeds: int, max_seeds: int, reached: Counter[str]
) -> int:
    """Run at least `min_seeds` seeds, and more until all of MINIMA is covered. Return the number of answered
    requests.

    Raise AssertionError if a seed fails, or if `max_seeds` seeds and `reached` together leave something
    uncovered.
    """
    coverage, answered = reached.copy(), 0
    for seed in range(1, max_seeds + 1):
        outcome = run_one(seed)
        assert not outcome.error, f"{outcome.error}\n{replay(seed, worlds)}"
        coverage.update(outcome.coverage)
        answered += outcome.acked
        if seed >= min_seeds and not missing(coverage, worlds):
            return answered
    raise AssertionError(f"never reached in {max_seeds} seeds: {missing(coverage, worlds)}")


def worlds_of(mutation: str) -> str:
    """Return the kind of world in which a bug is detected."""
    return mutations.MUTATIONS[mutation].worlds


def replayed(command: str) -> str:
    """Run a command that `replay` has returned, and return the trace hash that it prints."""
    arguments = [sys.executable, *shlex.split(command)]
    done = subprocess.run(arguments, cwd=ROOT, capture_output=True, text=True, check=True)
    return done.stdout.split()[-1]
