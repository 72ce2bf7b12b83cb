"""Fixed seeds of the cut test. `python -m tests.clients.cuts` plays any others."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.clients.cuts.libraries import LIBRARIES
from tests.clients.cuts.runner import run_trials

pytestmark = pytest.mark.integration


@pytest.mark.parametrize(
    ("libraries", "seeds"),
    [
        pytest.param(["python", "javascript"], range(10), id="few", marks=pytest.mark.ci),
        pytest.param(list(LIBRARIES), range(10, 40), id="all"),
    ],
)
def test_players_see_what_has_happened(libraries: list[str], seeds: range, tmp_path: Path) -> None:
    if missing := [program for name in libraries for program in LIBRARIES[name].missing_programs]:
        pytest.skip(f"no {missing[0]} in PATH")
    results = run_trials(libraries, seeds, tmp_path)
    assert not results.broken_rules, str(results)
    for hazard in ("cuts", "expiries", "endings", "kills"):
        assert results.counts[hazard], f"the seeds have met no {hazard}"
