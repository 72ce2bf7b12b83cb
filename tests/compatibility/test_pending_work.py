"""Stored timers, jobs and loans complete once after an upgrade, and after a rollback."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.compatibility.releases import Release, output_of, run_python

SCRIPT = Path(__file__).with_name("pending_work.py")


@pytest.mark.parametrize(
    ("release", "level"), [("0.5.0", "7"), ("0.6.0", "8"), ("0.7.0", "9")], indirect=["release"]
)
@pytest.mark.parametrize("released_step", ["begin", "finish"], ids=["upgrade", "rollback"])
def test_another_release_finishes_pending_work(
    release: Release, level: str, released_step: str, tmp_path: Path
) -> None:
    def run(step: str) -> Any:
        environment = release.environment if step == released_step else None
        return json.loads(output_of(run_python("-P", SCRIPT, step, tmp_path, level, environment=environment)))

    assert {"cs.timer", "cs.job", "cs.loan", "cs.parcel"} <= set(run("begin"))
    payer, receiver = run("finish")
    assert payer == {"paid": 11, "timer": 11, "returned": 11, "delivered": 7}
    assert receiver == {"received": 11, "called": 11}
