"""Runs one fault of the failure matrix and checks its report."""

from __future__ import annotations

import itertools
import os
from pathlib import Path

import pytest

from tests.failures import trial
from tests.failures.faults import Fault
from tests.failures.judge import Thresholds
from tests.failures.load import STALL_S
from tests.failures.nodes import World
from tests.support import network

FULL_S = 180.0

DEMAND = Thresholds(min_acked=150, in_flight=4)
"""Lower than in the long runs of `scripts/chaos`, because each fault happens only once here."""
KEEP = os.environ.get("FAILURES_KEEP", "")
"""A folder for the transcripts of failed trials."""

_numbers = itertools.count(1)
NO_STALL_MS = 15_000
"""The longest pause without a failover, on a busy machine."""
FAILOVER_MS = 60_000
"""The longest pause with a failover, on a busy machine."""


def named(fault: Fault) -> str:
    """The id of a parametrized test."""
    return fault.name


def holds(
    world: World,
    fault: Fault,
    max_pause_ms: float = FAILOVER_MS,
    *,
    group: int = 0,
    workload: str = "mixed",
    stall_s: float = STALL_S,
) -> trial.Result:
    """Run a trial. The fault must take effect, the judge find no error, and no client wait longer than
    `max_pause_ms` plus the duration of the fault."""
    if fault.needs_cuts and not network.possible():
        pytest.skip("needs network namespaces, which only root may make")
    fault.target_group = group
    tag = f"m{next(_numbers)}"
    result = trial.run(
        world,
        workload,
        fault,
        tag=tag,
        before_s=0.5,
        after_s=0.5,
        demand=DEMAND,
        period_s=0.5,
        stall_s=stall_s,
        window=DEMAND.in_flight,
    )
    if not result.good and KEEP:
        trial.save(result, Path(KEEP))
    assert not result.ineffective, result.ineffective
    assert result.verdict.good, "\n".join([result.row(), *result.verdict.reasons])
    assert max(result.pauses_ms) < max_pause_ms + 1000 * fault.hold_s, result.row()
    return result
