"""The timer chains of parts that a release has lost start again, during and after the upgrade."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.cluster.feature_levels import KNOWN, OLDEST
from connserver.testing import FakeStore, TestWorld
from tests.compatibility import stuck_game
from tests.compatibility.releases import Release, output_of, run_python
from tests.support import boards
from tests.support.boards import load, save

pytestmark = pytest.mark.parametrize("release", ["0.5.0"], indirect=True, scope="session")


def run_release(release: Release, file: Path, code: str) -> None:
    modules = "".join(Path(module.__file__).read_text() for module in (boards, stuck_game))
    program = f"{modules}file = Path({str(file)!r})\n{code}"
    output_of(run_python("-P", "-c", program, environment=release.environment))


@pytest.fixture(scope="session")
def stored(release: Release, tmp_path_factory: pytest.TempPathFactory) -> Path:
    file = tmp_path_factory.mktemp("stuck") / "world"
    run_release(release, file, "save(lose_timers(), file)")
    return file


def upgraded(stored: Path, level: int) -> TestWorld:
    store = FakeStore("google")
    world = load(stuck_game.stuck_game(), stored, level=level, fakes=[store])
    refunded, _ = store.buy("gems"), store.buy("gems")
    store.refund(refunded)
    return world


@pytest.mark.parametrize("level", [OLDEST, KNOWN])
def test_every_chain_starts_again_without_a_login(stored: Path, level: int) -> None:
    world = upgraded(stored, level)
    assert len(world.all("ranked-ticket")) == 2 and world.all("race") and world.all("invite-code")
    world.advance(90)
    assert not world.all("ranked-ticket")
    assert [race["phase"] for race in world.all("race").values()] == ["playing"]
    world.advance(600)
    assert sorted(record["state"] for record in world.all("shop-purchase").values()) == [
        "delivered",
        "refunded",
    ]
    assert sum(player["prizes"] for player in world.all("player").values()) == 11
    assert len(world.all("draw")) == 1
    assert not world.all("invite-code")
    assert [eraser["is_retry_due"] for eraser in world.all("friends-eraser").values()] == [False]
    world.check()


def test_a_match_that_has_lost_its_probes_too_starts_again(release: Release, tmp_path: Path) -> None:
    run_release(release, tmp_path / "world", "save(lose_timers('blitz.probe'), file)")
    world = upgraded(tmp_path / "world", OLDEST)
    world.advance(90)
    assert [race["phase"] for race in world.all("race").values()] == ["playing"]
    world.check()


def test_the_last_release_continues_the_restarted_chains(stored: Path, tmp_path: Path) -> None:
    world = upgraded(stored, OLDEST)
    world.advance(2)
    save(world, tmp_path / "world")
    check = """
world = load(stuck_game(), file, fakes=[FakeStore("google")])
world.advance(700)
assert sum(player["prizes"] for player in world.all("player").values()) == 11
assert not world.all("invite-code")
world.check()
"""
    run_release(Release.last(), tmp_path / "world", check)
