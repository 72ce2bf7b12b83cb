"""A deployment does not bring back a version of a plugin that was taken back, unless the operator agrees."""

from __future__ import annotations

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from connserver.admin.deploy.order import Action, Facts, Step
from connserver.admin.deploy.server import convergence, reversals, steps
from connserver.errors import ClusterError
from connserver.plugin.package import folder_digest
from tests.support.plugin_folders import plugin_folder

pytestmark = pytest.mark.linux("servers run Linux")


class Server:
    """Has the files of one version, runs another, and may have rolled back from a third."""

    def __init__(self, home, monkeypatch, *, deployed, staged, running, rolled_back, is_running=True):
        self.game = Mock(home=home, path=home / "game", staged=home / "staged", upload=home / "upload")
        self.game.manifest = SimpleNamespace(allow_deletion=False, allow_harm=False)
        self.write(self.game.path, deployed)
        self.write(self.game.staged, staged)
        self.digest_of = lambda version: self.write(home / version, version)
        self.row = SimpleNamespace(
            name="vale", group=0, digest=self.digest_of(running), previous_digest=self.digest_of(deployed)
        )
        record = SimpleNamespace(action="rollback", was_digest=rolled_back and self.digest_of(rolled_back))
        survey = Mock(digests={0: self.row.digest}, records=Mock(applied={0: record} if rolled_back else {}))
        self.run = Mock()
        monkeypatch.setenv("CS_STATE_DIR", str(home / "state"))
        monkeypatch.setattr(steps.Commands, "run", self.run)
        results = {
            reversals: {"Admin": nullcontext(), "Survey": survey},
            convergence: {
                "Admin": nullcontext(),
                "read_plugins": ([self.row], [0]),
                "running_plugins": [self.row],
                "withdraw_if_unstarted": None,
            },
            steps: {
                "find_facts": Facts(is_running=is_running),
                "read_plugins": ([self.row], [0]),
                "has_certificate": False,
                "job_alerts": {},
                "mark_deployment": "3fa81c0",
            },
        }
        for module, functions in results.items():
            for name, result in functions.items():
                monkeypatch.setattr(module, name, Mock(return_value=result))

    @staticmethod
    def write(game, version):
        folder = plugin_folder(game / "plugin", "vale", f"# {version}")
        (game / "cluster.toml").write_text('[cluster]\nname = "vale"\n[[plugins]]\npath = "plugin"\n')
        return folder_digest(folder)

    def prepare(self):
        steps.begin_update(self.game, Mock(python="python"))
        return steps.ThisMachine(self.game)


@pytest.mark.parametrize("is_running", [True, False])
@pytest.mark.parametrize(
    ("deployed", "staged", "running", "rolled_back", "has_failed", "needs_consent"),
    [
        pytest.param("bad", "bad", "good", "bad", False, True, id="rollback"),
        pytest.param("bad", "bad", "good", "bad", True, True, id="rollback, then a failed deployment"),
        pytest.param("bad", "bad", "good", "", False, True, id="restore"),
        pytest.param("good", "bad", "good", "bad", False, True, id="deployment of the earlier version"),
        pytest.param("bad", "fixed", "good", "bad", False, False, id="fix"),
        pytest.param("bad", "good", "good", "bad", False, False, id="checkout of what runs"),
        pytest.param("new", "new", "good", "", True, False, id="interrupted deployment"),
        pytest.param("good", "new", "good", "new", True, False, id="deployment that rolled itself back"),
        pytest.param("good", "good", "good", "", False, False, id="no change"),
    ],
)
def test_a_version_that_was_taken_back_needs_consent(
    tmp_path, monkeypatch, deployed, staged, running, rolled_back, has_failed, needs_consent, is_running
):
    versions = {"deployed": deployed, "staged": staged, "running": running, "rolled_back": rolled_back}
    server = Server(tmp_path, monkeypatch, **versions, is_running=is_running)
    if has_failed:
        (tmp_path / steps.UNFINISHED).touch()
    if needs_consent:
        with pytest.raises(ClusterError, match=r"(?s)bring back .* vale .* --allow-harm"):
            server.prepare().perform(Step(Action.PLUGINS, 0))
        assert not server.run.called
        server.game.manifest.allow_harm = True
    server.prepare().perform(Step(Action.PLUGINS, 0))


@pytest.mark.parametrize("has_switched", [False, True])
def test_a_failed_fix_returns_to_what_ran_and_not_to_the_servers_files(tmp_path, monkeypatch, has_switched):
    server = Server(tmp_path, monkeypatch, deployed="bad", staged="fixed", running="good", rolled_back="bad")
    machine = server.prepare()
    if has_switched:
        server.row.digest = server.digest_of("fixed")
        server.row.previous_digest = server.digest_of("good")
    machine.perform(Step(Action.PLUGINS, 0, is_undo=True))
    assert [call.args[1] for call in server.run.call_args_list] == ["rollback"] * has_switched
