"""A short batch of upgrades, and the known bugs that only show while two releases run side by side."""

from __future__ import annotations

from collections import Counter
from functools import cache

import pytest

from tests.simulation import batches, mutations, upgrades
from tests.simulation.older import older_core
from tests.support.commits import CommitMissing, skip_without

pytestmark = pytest.mark.slow

SEEDS = 10
MAX_SEEDS = 60
"""The number of seeds within which all of MINIMA must be covered."""
DETECTION_SEEDS = 5
"""The number of seeds within which a bug must be detected."""

run_once = cache(upgrades.run)


@pytest.fixture(scope="module", autouse=True)
def _has_older_release() -> None:
    try:
        older_core()
    except CommitMissing as missing:
        skip_without(missing)


def test_seeds_hold() -> None:
    """Despite all faults each release can read what reaches it, and all other checks hold."""
    assert batches.check_seeds(batches.UPGRADE, run_once, SEEDS, MAX_SEEDS, Counter()) > SEEDS * 50


def test_the_same_seed_gives_the_same_trace() -> None:
    assert upgrades.run(1).trace_hash == run_once(1).trace_hash != run_once(2).trace_hash


BUGS = [name for name in mutations.MUTATIONS if batches.worlds_of(name) == batches.UPGRADE]


@pytest.mark.parametrize("name", BUGS)
def test_bug_is_caught(name: str) -> None:
    """With the bug injected, the earlier release receives something that it cannot read."""
    with mutations.inject_bug(name):
        errors = [upgrades.run(seed).error for seed in range(1, DETECTION_SEEDS + 1)]
    assert any("earlier release" in error or "cannot read" in error for error in errors), errors
