"""A short batch of the simulator; `scripts/simulate` runs the long ones."""

from __future__ import annotations

from functools import cache

import pytest

from tests.simulation import batches, found_by, mutations, runner
from tests.simulation.batches import replayed
from tests.simulation.found_by import RANDOM_ONLY

pytestmark = pytest.mark.slow

SEEDS = 30
MAX_SEEDS = 90
"""The number of seeds within which all of MINIMA must be covered."""
RARE = 152
"""A seed that reaches a state which only one seed in a hundred does."""

run_once = cache(runner.run)


def test_seeds_hold() -> None:
    """Despite all faults, nothing acknowledged is lost or duplicated, and all clients finish."""
    rare = run_once(RARE)
    assert not rare.error
    assert batches.check_seeds(batches.CORE, run_once, SEEDS, MAX_SEEDS, rare.coverage) > SEEDS * 50


def test_the_printed_command_runs_the_same_trace() -> None:
    """A seed determines its trace, also in another process."""
    seed, other = 3, 4  # a mixed batch runs the first in the other kind of world
    assert batches.world_of(seed, batches.BOTH) == batches.WHOLE
    assert replayed(batches.replay(seed, batches.CORE)) == run_once(seed).trace_hash
    assert run_once(seed).trace_hash != run_once(other).trace_hash


@pytest.mark.parametrize("name", [*RANDOM_ONLY, "own_log"])
def test_random_runs_detect_the_bug(name: str) -> None:
    """These bugs must be detected by the checkers in random runs, not by a directed trace."""
    seeds = (found_by.SEEDS.get(name, 1), *range(1, 60))
    with mutations.inject_bug(name):
        assert any(runner.run(seed).error for seed in seeds)
