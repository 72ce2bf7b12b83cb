"""Snapshots of transient fields that a release wrote load today, and today's after a rollback."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.cluster.feature_levels import OLDEST
from tests.compatibility import drift
from tests.compatibility.releases import Release, output_of, run_python
from tests.support import boards

pytestmark = pytest.mark.parametrize("release", ["0.3.0"], indirect=True, scope="session")


def test_snapshots_load_in_both_directions(release: Release, tmp_path: Path) -> None:
    file = tmp_path / "world"

    def run_release(release: Release, code: str) -> str:
        sources = [Path(str(module.__file__)).read_text() for module in (boards, drift)]
        program = "\n".join([*sources, f"file = Path({str(file)!r})", code])
        return output_of(run_python("-P", "-c", program, environment=release.environment))

    run_release(
        release,
        "world = TestWorld([drift]); world.login('ann').call('boat.cast', count=1000); world.advance(6)\n"
        "save(world, file)",
    )
    world = boards.load(drift.drift, file)
    world._cluster.set_level(OLDEST)
    ann = world.login("ann")
    assert world.fields(ann)["nets"] == {f"net{number}": number for number in range(1000)}
    ann.call("boat.cast", count=10_000)
    world.advance(0.5)
    boards.save(world, file)
    count = run_release(
        Release.last(), "world = load(drift, file); print(len(world.fields(world.login('ann'))['nets']))"
    )
    assert int(count) == 10_000
