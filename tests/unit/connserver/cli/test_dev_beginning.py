"""`dev` reloads at its start what was saved while the game did not run."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from connserver.cli.dev import DevReporter, NotServed, Reloader
from connserver.cli.plugins.change import Followed
from connserver.cluster.messages import ProcessRecord
from connserver.config import ClusterConfig
from connserver.plugin.invisible_fields import InvisibleField


def told_at_start(folder: Path, follow: Any) -> list[str]:
    """The messages of a start at which `follow` updates the game."""
    told: list[str] = []
    config = SimpleNamespace(plugins=[SimpleNamespace(path=folder, handler_timeout_ms=250)])
    output = SimpleNamespace(not_reloaded=lambda text: None, end_version=lambda: None)
    reloader = Reloader(config, SimpleNamespace(reload=told.append), output)  # type: ignore[arg-type]
    reloader._follow = follow  # type: ignore[method-assign]
    asyncio.run(reloader._begin())
    return told


def test_changed_plugins_are_reported(tmp_path: Path) -> None:
    (tmp_path / "game.py").write_text("1")
    assert told_at_start(tmp_path, lambda: Followed(["game"])) == [
        "game: reloaded, because files have changed since the last run"
    ]
    assert told_at_start(tmp_path, Followed) == []


def test_a_save_before_the_game_is_served_is_left_to_the_watcher(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("connserver.cli.dev.BEGIN_S", 0)
    followed = []

    def not_served() -> Followed:
        followed.append(1)
        (tmp_path / "game.py").write_text("saved meanwhile")
        raise NotServed("nobody")

    assert told_at_start(tmp_path, not_served) == []
    assert len(followed) == 1


def test_a_save_during_the_update_is_left_to_the_watcher(tmp_path: Path) -> None:
    def follow() -> Followed:
        (tmp_path / "game.py").write_text("saved meanwhile")
        return Followed(["game"])

    assert told_at_start(tmp_path, follow) == []


def test_a_typed_answer_brings_the_previous_version_back_once(tmp_path: Path) -> None:
    told: list[Any] = []
    config = SimpleNamespace(plugins=[SimpleNamespace(path=tmp_path, handler_timeout_ms=250)])
    output = SimpleNamespace(invisible=lambda text: None, end_version=lambda: None)
    reporter = SimpleNamespace(reload=told.append, invisible=told.append)
    reloader = Reloader(config, reporter, output)  # type: ignore[arg-type]
    reloader._roll_back = lambda names: told.append(names)  # type: ignore[method-assign]
    lost = [InvisibleField("toy", "colour", 2, 1)]

    async def answers() -> None:
        reloader._answered("back")
        reloader._reloaded("main.py: reloaded", Followed(["toys"], {"toys": lost}))
        for line in ("what?", "back", "back"):
            reloader._answered(line)
        assert reloader._going_back is not None
        await reloader._going_back
        reloader._reloaded("main.py: reloaded", Followed(["toys"]))
        reloader._answered("back")

    asyncio.run(answers())
    again = "toys: the previous version runs until you save again"
    assert told == ["main.py: reloaded", lost, ("toys",), again, "main.py: reloaded"]


def test_the_start_ends_when_the_game_runs_the_files(capsys: pytest.CaptureFixture[str]) -> None:
    reporter = DevReporter(ClusterConfig(), None, as_json=True)
    ready = [ProcessRecord("n1", "gateway", "gw-n1-0", 1, "ready", 0, "127.0.0.1:9000", "")]
    assert not reporter.starting(ready)
    reporter.reload("game: reloaded")
    reporter.invisible([InvisibleField("toy", "colour", 2, 1)])
    reporter.runs_files = True
    assert reporter.starting(ready)
    reporter.up(ready)
    assert [next(iter(json.loads(line))) for line in capsys.readouterr().out.splitlines()] == [
        "page",
        "reload",
        "invisible",
    ]


def test_gateways_that_crashed_must_stay_up_before_the_start_is_complete(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    reporter = DevReporter(ClusterConfig(), None, as_json=True)
    reporter.runs_files = True

    def is_complete(now: float, state: str, restarts: int) -> bool:
        monkeypatch.setattr("connserver.cli.dev.time", SimpleNamespace(monotonic=lambda: now))
        return reporter.starting([ProcessRecord("n1", "gateway", "gw-n1-0", 1, state, restarts, "", "")])

    assert is_complete(0, "ready", restarts=0)
    assert not is_complete(1, "ready", restarts=1)
    assert not is_complete(2, "starting", restarts=2)
    assert not is_complete(10, "starting", restarts=2)
    assert not is_complete(11, "ready", restarts=2)
    assert is_complete(13, "ready", restarts=2)
