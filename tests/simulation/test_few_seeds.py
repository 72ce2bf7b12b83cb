"""A few random runs of each kind for the quick suite. The slow one runs enough to reach the rare states."""

from __future__ import annotations

import pytest

from tests.simulation import runner
from tests.simulation.whole import runner as whole_runner


@pytest.mark.parametrize("seed", range(1, 6))
def test_the_replicated_logs_survive_random_faults(seed: int) -> None:
    assert not runner.run(seed).error


@pytest.mark.slow(after=1)
@pytest.mark.ci
@pytest.mark.parametrize("seed", range(1, 3))
def test_whole_clusters_survive_random_faults(seed: int) -> None:
    assert not whole_runner.run(seed).error
