"""When `cs-cluster dev` considers its start complete."""

from __future__ import annotations

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from connserver.cli.development.dev import DevReporter
from connserver.cluster.admin_api.plugins import InvisibleFieldRow
from connserver.cluster.messages import ProcessRecord
from connserver.config import ClusterConfig
from tests.support.plugin_cluster import INVISIBLE


def test_the_start_ends_when_the_game_runs_the_files(capsys: pytest.CaptureFixture[str]) -> None:
    reporter = DevReporter(ClusterConfig(), (), as_json=True)
    ready = [ProcessRecord("n1", "gateway", "gw-n1-0", 1, "ready", 0, "127.0.0.1:9000", "")]
    assert not reporter.starting(ready)
    reporter.reload("game: reloaded")
    reporter.invisible([InvisibleFieldRow(**INVISIBLE)])
    reporter.is_synced = True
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
    reporter = DevReporter(ClusterConfig(), (), as_json=True)
    reporter.is_synced = True

    def is_complete(now: float, state: str, restarts: int) -> bool:
        monkeypatch.setattr("connserver.cli.development.dev.time", SimpleNamespace(monotonic=lambda: now))
        return reporter.starting([ProcessRecord("n1", "gateway", "gw-n1-0", 1, state, restarts, "", "")])

    assert is_complete(0, "ready", restarts=0)
    assert not is_complete(1, "ready", restarts=1)
    assert not is_complete(2, "starting", restarts=2)
    assert not is_complete(10, "starting", restarts=2)
    assert not is_complete(11, "ready", restarts=2)
    assert is_complete(13, "ready", restarts=2)


def test_a_build_that_is_missing_is_named(tmp_path, capsys):
    config = ClusterConfig()
    config = replace(config, gateway=replace(config.gateway, files=tmp_path / "dist"))
    DevReporter(config, (), as_json=False).up([])
    assert "dist does not exist; build it" in capsys.readouterr().out
