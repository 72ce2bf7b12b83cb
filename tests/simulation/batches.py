"""Seeds and the worlds they are run in: that of the core, an upgrade of it, or the whole cluster."""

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
EVERY = 3
"""With both, one seed in so many is of the whole cluster: those cost five times as much."""


def world_of(seed: int, worlds: str) -> str:
    """The kind of world in which a seed is run."""
    if worlds != BOTH:
        return worlds
    return WHOLE if seed % EVERY == 0 else CORE


def run(seed: int, worlds: str, trace: bool = False) -> Outcome:
    """Run one seed; never raises for what the cluster does."""
    kind = world_of(seed, worlds)
    if kind == WHOLE:
        return whole.run(seed, trace)
    return upgrades.run(seed, trace) if kind == UPGRADE else runner.run(seed, trace=trace)


def replay(seed: int, worlds: str, mutation: str | None = None) -> str:
    """What to type to run this seed again, in the same kind of world and event by event."""
    command = f"scripts/simulate --replay {seed} --worlds {world_of(seed, worlds)} --trace"
    return f"{command} --mutation {mutation}" if mutation else command


def missing(coverage: Counter[str], worlds: str) -> list[str]:
    """What a batch should have reached and did not."""
    minima = {
        **(runner.MINIMA if worlds in (CORE, BOTH) else {}),
        **(whole.MINIMA if worlds in (WHOLE, BOTH) else {}),
        **(upgrades.MINIMA if worlds == UPGRADE else {}),
    }
    return [name for name, least in minima.items() if coverage[name] < least]


def check_seeds(
    worlds: str, run_one: Callable[[int], Outcome], least: int, most: int, reached: Counter[str]
) -> int:
    """Run seeds from 1 on, `least` of them, and more where something in MINIMA was not reached by then.

    AssertionError if one fails, or if `most` have not reached everything that was not `reached` before.
    The number of requests answered.
    """
    coverage, answered = reached.copy(), 0
    for seed in range(1, most + 1):
        outcome = run_one(seed)
        assert not outcome.error, f"{outcome.error}\n{replay(seed, worlds)}"
        coverage.update(outcome.coverage)
        answered += outcome.acked
        if seed >= least and not missing(coverage, worlds):
            return answered
    raise AssertionError(f"never reached in {most} seeds: {missing(coverage, worlds)}")


def worlds_of(mutation: str) -> str:
    """The kind of world in which a bug shows."""
    return mutations.MUTATIONS[mutation].worlds


def replayed(command: str) -> str:
    """Run a command that `replay` has returned, and return the trace hash that it prints."""
    arguments = [sys.executable, *shlex.split(command)]
    done = subprocess.run(arguments, cwd=ROOT, capture_output=True, text=True, check=True)
    return done.stdout.split()[-1]
