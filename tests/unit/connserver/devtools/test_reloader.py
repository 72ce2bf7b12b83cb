"""Hot reload keeps the running game in sync with the files on disk."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from connserver.admin.plugins.change import WorkerUnavailable
from connserver.admin.plugins.folders import pack_folder
from connserver.cluster.admin_api.plugins import InvisibleFieldRow
from connserver.devtools.reloader import NotServed, Reloader, Synced, sync_plugins
from connserver.errors import ClusterError, Retryable
from tests.support.plugin_cluster import CHECK, HARM, INVISIBLE, PRELOAD, RESET, PluginCluster
from tests.support.plugin_folders import plugin_folder


def messages_at_start(folder: Path, sync: Any) -> list[str]:
    """The messages of a start at which `sync` updates the game."""
    messages: list[str] = []
    config = SimpleNamespace(plugins=[SimpleNamespace(path=folder, handler_timeout_ms=250)])
    output = SimpleNamespace(not_reloaded=lambda text: None, end_version=lambda: None)
    reloader = Reloader(config, SimpleNamespace(reload=messages.append), output)  # type: ignore[arg-type]
    reloader._sync = sync  # type: ignore[method-assign]
    reloader._finish_upgrade = AsyncMock()  # type: ignore[method-assign]
    asyncio.run(reloader._sync_at_start(Mock()))
    return messages


def test_changed_plugins_are_reported(tmp_path: Path) -> None:
    (tmp_path / "game.py").write_text("1")
    assert messages_at_start(tmp_path, lambda: Synced(["game"])) == [
        "game: reloaded, because files have changed since the last run"
    ]
    assert messages_at_start(tmp_path, Synced) == []


def test_a_save_before_the_game_is_served_is_left_to_the_watcher(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("connserver.devtools.reloader.SYNC_INTERVAL_S", 0)
    attempts = []

    def not_served() -> Synced:
        attempts.append(1)
        (tmp_path / "game.py").write_text("saved meanwhile")
        raise NotServed("nobody")

    assert messages_at_start(tmp_path, not_served) == []
    assert len(attempts) == 1


def test_a_save_during_the_update_is_left_to_the_watcher(tmp_path: Path) -> None:
    def sync() -> Synced:
        (tmp_path / "game.py").write_text("saved meanwhile")
        return Synced(["game"])

    assert messages_at_start(tmp_path, sync) == []


@pytest.mark.parametrize("refusal", [NotServed, WorkerUnavailable])
def test_a_save_during_a_restart_is_applied_when_the_workers_are_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, refusal: type[ClusterError]
) -> None:
    monkeypatch.setattr("connserver.devtools.reloader.SYNC_INTERVAL_S", 0)
    tables = [[Mock(role="worker", state=state)] for state in ("backoff", "starting", "ready", "ready")]
    supervisor, reporter = Mock(run_task=AsyncMock(return_value=""), records=lambda: tables.pop(0)), Mock()
    reloader = Reloader(Mock(plugins=[Mock(path=tmp_path)]), reporter, Mock())
    reloader._sync = Mock(side_effect=[refusal("not ready"), refusal("not ready"), Synced(["game"])])

    async def save() -> None:
        await reloader._reload(supervisor, ["main.py"])
        await reloader._retry

    asyncio.run(save())
    reporter.reload.assert_called_with("game: reloaded, now that the workers are ready")
    assert not tables


@pytest.mark.parametrize("error", [Retryable, ClusterError])
def test_only_a_temporary_refusal_is_worth_a_retry(tmp_path: Path, error: type[ClusterError]) -> None:
    def refuse(command: str, arguments: dict[str, Any]) -> None:
        if "action" in arguments:
            raise error("no")

    cluster = PluginCluster(toys="old")
    cluster.on_request = refuse
    with pytest.raises(ClusterError) as refusal:
        sync_plugins(cluster, {plugin_folder(tmp_path, "toys", ""): 250})
    assert isinstance(refusal.value, WorkerUnavailable) == (error is Retryable)


def test_a_typed_answer_brings_the_previous_version_back_once(tmp_path: Path) -> None:
    messages: list[Any] = []
    config = SimpleNamespace(plugins=[SimpleNamespace(path=tmp_path, handler_timeout_ms=250)])
    output = SimpleNamespace(invisible=lambda text: None, end_version=lambda: None)
    reporter = SimpleNamespace(reload=messages.append, invisible=messages.append)
    reloader = Reloader(config, reporter, output)  # type: ignore[arg-type]
    reloader._switch_to_previous = lambda names: messages.append(names)  # type: ignore[method-assign]
    lost = [InvisibleFieldRow(**INVISIBLE)]

    async def answers() -> None:
        reloader.on_line("back")
        reloader._report_reload("main.py: reloaded", Synced(["toys"], {"toys": lost}))
        for line in ("what?", "back", "back"):
            reloader.on_line(line)
        assert reloader._rollback is not None
        await reloader._rollback
        reloader._report_reload("main.py: reloaded", Synced(["toys"]))
        reloader.on_line("back")

    asyncio.run(answers())
    again = "toys: the previous version runs until you save again"
    assert messages == ["main.py: reloaded", lost, ("toys",), again, "main.py: reloaded"]


def test_a_sync_detaches_nothing_while_a_plugin_cannot_be_read(tmp_path: Path) -> None:
    cluster = PluginCluster(gone="x")
    with pytest.raises(ClusterError):
        sync_plugins(cluster, {tmp_path / "nowhere": 250})
    assert cluster.requests == []


def test_a_sync_attaches_reloads_and_detaches_plugins_as_on_disk(tmp_path: Path) -> None:
    toys = plugin_folder(tmp_path / "toys", "toys", "")
    pets = plugin_folder(tmp_path / "pets", "pets", "")
    same = plugin_folder(tmp_path / "same", "same", "")
    cluster = PluginCluster(toys="old", same=pack_folder(same).digest, gone="x")
    for folder in (toys, same):
        cluster.set_folder(folder.name, folder)
    sync_plugins(cluster, {toys: 250, pets: 250, same: 250})
    changes = cluster.switched_groups
    assert changes == [0, 1] * 3  # gone is detached, toys reloaded, pets attached; same stays


def test_a_sync_detaches_only_what_the_file_has_lost(tmp_path: Path) -> None:
    toys = plugin_folder(tmp_path / "toys", "toys", "")
    cluster = PluginCluster(toys=pack_folder(toys).digest, gone="x", attached="y")
    cluster.set_folder("toys", toys)
    detached: list[str] = []
    synced = sync_plugins(cluster, {toys: 250}, listed_before=["toys", "gone"], on_detached=detached.append)
    assert (detached, synced.changed, synced.listed) == (["gone"], [], ["toys"])
    assert synced.unlisted == ["attached"]
    assert cluster.switched_groups == [0, 1]


def test_a_sync_makes_one_dry_run_per_group_but_every_worker_can_refuse(tmp_path: Path) -> None:
    cluster = PluginCluster(toys="old")
    cluster.machine = "n1"
    cluster.rejects = {(PRELOAD, 1, "n3")}
    with pytest.raises(ClusterError, match="group 1 on n3"):
        sync_plugins(cluster, {plugin_folder(tmp_path, "toys", ""): 250})
    assert [each for each in cluster.requests if each[0] != PRELOAD] == [(CHECK, 0, "n1"), (CHECK, 1, "n2")]


def test_a_sync_reloads_a_plugin_that_was_loaded_from_another_folder(tmp_path: Path) -> None:
    """Detaching it first would leave the game without rules if the new files are refused."""
    here = plugin_folder(tmp_path / "here", "toys", "")
    for digest, changed in (("old", ["toys"]), (pack_folder(here).digest, [])):
        cluster = PluginCluster(toys=digest)
        sent: list[dict[str, Any]] = []
        cluster.on_request = lambda command, arguments, sent=sent: sent.append(arguments)
        assert sync_plugins(cluster, {here: 250}).changed == changed
        assert {(each["action"], each["folder"]) for each in sent if "action" in each} == {
            ("reload", str(here))
        }
        assert cluster.switched_groups == [0, 1]


def test_a_sync_keeps_the_previous_version_instead_of_resetting_a_field(tmp_path: Path) -> None:
    cluster = PluginCluster(toys="old")
    cluster.plan_extras = {"resets": [RESET]}
    with pytest.raises(
        ClusterError, match=r"parts do not fit.*`cs-cluster plugin reload toys .+ --allow-harm`"
    ):
        sync_plugins(cluster, {plugin_folder(tmp_path, "toys", ""): 250})
    assert not cluster.switched_groups


@pytest.mark.parametrize("saves_again", [False, True])
def test_a_typed_answer_accepts_the_harm_of_the_refused_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, saves_again: bool
) -> None:
    monkeypatch.setattr("connserver.system.can_read_terminal", lambda: True)
    monkeypatch.setattr("connserver.devtools.reloader.list_parked_calls", lambda admin: Mock(calls=[]))
    monkeypatch.setattr("connserver.devtools.reloader.unfinished_upgrade", lambda config: "")
    monkeypatch.setattr("connserver.devtools.reloader.Locations", lambda config: Mock(cluster_dir=tmp_path))
    cluster, folder = PluginCluster(toys="old"), plugin_folder(tmp_path, "toys", "")
    cluster.set_folder("toys", folder)
    cluster.plan_extras = {"impacts": [HARM], "client_breaks": ["Clients break."]}
    cluster.scan_for(1, CHECK)
    messages: list[str] = []
    reporter = Mock(reload=messages.append, is_synced=False)
    reloader = Reloader(
        Mock(plugins=[Mock(path=folder, handler_timeout_ms=250)]), reporter, Mock(not_reloaded=str)
    )
    reloader._connect = lambda: cluster

    async def start_and_answer() -> None:
        await reloader._sync_at_start(Mock())
        assert reporter.is_synced and not cluster.switched_groups
        if saves_again:
            (folder / "more.py").write_text("1")
        reloader.on_line("force")
        await reloader._retry

    asyncio.run(start_and_answer())
    progress, refusal, offer, *_ = messages
    assert "still checking" in progress and "type force" in offer
    assert "`cs-cluster plugin reload toys --allow-harm`" in refusal and "`cs-cluster reset`" in refusal
    assert "Clients break." not in "".join(messages)
    assert cluster.switched_groups == ([] if saves_again else [0, 1])
