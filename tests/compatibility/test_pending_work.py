"""Stored timers, jobs and loans complete once after an upgrade, and after a rollback."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from connserver.cluster.feature_levels import OLDEST
from tests.compatibility.releases import RELEASES, Release, output_of, run_python

SCRIPT = Path(__file__).with_name("pending_work.py")


WITH_LOANS = RELEASES[RELEASES.index("0.5.0") :]
UPGRADES = [(release, "begin") for release in WITH_LOANS]
ROLLBACK = (RELEASES[-1], "finish")


@pytest.mark.parametrize(("release", "released_step"), [*UPGRADES, ROLLBACK], indirect=["release"])
def test_another_release_finishes_pending_work(release: Release, released_step: str, tmp_path: Path) -> None:
    def run(step: str) -> Any:
        environment = release.environment if step == released_step else None
        level = "0" if step == released_step else str(OLDEST)
        return json.loads(output_of(run_python("-P", SCRIPT, step, tmp_path, level, environment=environment)))

    assert {"cs.timer", "cs.job", "cs.loan", "cs.parcel"} <= set(run("begin"))
    payer, receiver = run("finish")
    assert payer == {"paid": 11, "timer": 11, "returned": 11, "delivered": 7}
    assert receiver == {"received": 11, "called": 11}
