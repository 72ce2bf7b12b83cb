"""A start on data of a retired feature level is checked, backed up and confirmed, and is never undone."""

from __future__ import annotations

import sys
from contextlib import closing
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest

from connserver.admin.deploy.order import Action, Facts, Step, decide
from connserver.admin.deploy.server import facts, steps
from connserver.admin.deploy.update import carry_out
from connserver.cli.host import deletions
from connserver.cluster.feature_levels import OLDEST
from connserver.config import ClusterConfig, LocalConfig, Locations, NodeConfig
from connserver.errors import ClusterError
from gossip.interface import NodeFolder

pytestmark = pytest.mark.linux("servers run Linux")

OLD = Path("/old/bin/python")
NEW = Path(sys.executable)


class Server:
    """A stopped server with retired data. It runs the real steps, with a simulated service and commands."""

    def __init__(self, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.config = ClusterConfig(nodes=(NodeConfig(name="n1"),), local=LocalConfig(state_dir=home))
        self.game = MagicMock(home=home, path=home, staged=home, upload=home / "upload")
        self.unit = Mock(python=OLD)
        self.is_running = False
        self.starts: list[Path] = []
        self.backups: dict[Path, int] = {}
        self.store_level(OLDEST - 1)
        for module in (facts, steps):
            monkeypatch.setattr(module, "load_cluster", lambda _: self.config)
            monkeypatch.setattr(module, "is_service_running", lambda _: self.is_running)
            monkeypatch.setattr(module, "is_served", lambda _: self.is_running)
        monkeypatch.setattr(facts, "rehearse_game", Mock())
        monkeypatch.setattr(facts, "_with_findings", lambda found, *_: found)
        for name in ("converge_plugins", "converge_web_files", "plugin_changes", "job_alerts"):
            monkeypatch.setattr(steps, name, Mock(return_value={}))
        monkeypatch.setattr(steps, "load_for_other_host", lambda _: self.config)
        monkeypatch.setattr(steps, "mark_deployment", Mock(return_value="3fa81c0"))
        monkeypatch.setattr(steps, "find_reversals", Mock(return_value=steps.Reversals()))
        monkeypatch.setattr(steps, "has_certificate", lambda _: False)
        monkeypatch.setattr(steps, "read_plugins", lambda _: ([], []))
        monkeypatch.setattr(steps, "service_of", lambda _: self.unit)
        monkeypatch.setattr(steps, "start_service", self.start)
        monkeypatch.setattr(steps.Commands, "output", self.back_up)
        monkeypatch.setattr(steps.ThisMachine, "_stop", self.stop)
        monkeypatch.setattr(steps.ThisMachine, "_works", lambda _: self.is_running)
        monkeypatch.setattr(steps.ThisMachine, "_move_files", Mock())
        monkeypatch.setattr(steps.ThisMachine, "_apply_settings", Mock())

    def store_level(self, level: int) -> None:
        self.level = level
        with closing(NodeFolder(Locations(self.config).node_dir("n1"))) as folder:
            folder.keep_level(level)

    def start(self, commands: steps.Commands, account: str) -> None:
        self.starts.append(commands.python)
        self.unit.python = commands.python
        if commands.python == NEW:
            self.store_level(OLDEST)
        elif self.level >= OLDEST:
            raise ClusterError("unknown level")
        self.is_running = True

    def stop(self) -> None:
        self.is_running = False

    def back_up(self, command: str, file: Path) -> None:
        self.backups[file] = self.level

    def prepare(self) -> steps.ThisMachine:
        steps.begin_update(self.game, self.unit)
        return steps.ThisMachine(self.game)

    def deploy(self) -> None:
        machine = self.prepare()
        carry_out(decide([machine.before.facts]), machine, print)


@pytest.fixture
def server(tmp_path, monkeypatch):
    return Server(tmp_path, monkeypatch)


def failing() -> Mock:
    return Mock(side_effect=ClusterError("broken"))


@pytest.mark.parametrize("step", ["ThisMachine._apply_settings", "converge_plugins"])
def test_a_failure_after_the_start_leaves_the_game_serving(server, monkeypatch, step):
    monkeypatch.setattr(f"{steps.__name__}.{step}", failing())
    with pytest.raises(ClusterError, match=r"broken.* is serving.* in the new environment$"):
        server.deploy()
    assert server.starts == [NEW]
    assert not steps.converge_web_files.called


def test_the_plugin_commands_of_all_stages_share_one_mark(server):
    server.deploy()
    steps.ThisMachine(server.game).perform(Step(Action.PLUGINS, 0))
    assert steps.mark_deployment.call_count == 1
    assert [call.args[0].mark for call in steps.converge_plugins.call_args_list] == ["3fa81c0"] * 2


@pytest.mark.parametrize("has_started", [False, True])
def test_a_rescue_starts_the_release_that_can_run(server, has_started):
    machine = server.prepare()
    if has_started:
        machine.perform(Step(Action.START, 0))
        server.stop()
    machine.rescue()
    assert server.starts == ([NEW, NEW] if has_started else [OLD])


def test_without_a_backup_the_previous_release_returns(server, monkeypatch):
    monkeypatch.setattr(steps.Commands, "output", failing())
    with pytest.raises(ClusterError, match="broken"):
        server.deploy()
    assert server.starts == [OLD]


def test_a_later_deployment_keeps_the_backup(server):
    server.deploy()
    server.stop()
    server.unit.python = Path("/other/bin/python")
    server.deploy()
    assert sorted(server.backups.values()) == [OLDEST - 1, OLDEST]


def test_the_machine_with_the_archive_takes_the_backup():
    found = [Facts(is_running=False, changes_environment=True, reaches_archive=n == 1) for n in range(3)]
    assert [step.machine for step in decide(found) if step.action is Action.BACKUP] == [1]


def test_the_rehearsal_needs_a_result_where_the_archive_is(server, monkeypatch):
    monkeypatch.setattr(facts, "rehearse_game", failing())
    with pytest.raises(ClusterError, match="broken"):
        server.prepare()
    monkeypatch.setattr(facts, "is_archive_elsewhere", lambda _: True)
    server.prepare()


def test_a_repair_at_a_supported_level_needs_neither_rehearsal_nor_backup(server, monkeypatch):
    server.store_level(OLDEST)
    monkeypatch.setattr(facts, "rehearse_game", failing())
    monkeypatch.setattr(steps.Commands, "output", failing())
    server.deploy()
    assert server.starts == [NEW]


@pytest.mark.parametrize(
    ("is_attended", "yes", "questions"), [(True, False, 1), (True, True, 0), (False, False, 0)]
)
def test_a_start_warns_and_asks_at_a_terminal(server, monkeypatch, capsys, is_attended, yes, questions):
    monkeypatch.setattr(deletions, "is_attended", lambda: is_attended)
    monkeypatch.setattr(deletions, "ask_or_abort", Mock())
    deletions.confirm_start(server.config, yes=yes)
    assert "restore a backup" in capsys.readouterr().err
    assert deletions.ask_or_abort.call_count == questions
