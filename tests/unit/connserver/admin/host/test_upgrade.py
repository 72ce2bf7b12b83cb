"""`cs-cluster upgrade`: what it does with the running processes, and what it says is next."""

from __future__ import annotations

import os
import sys
from dataclasses import replace
from pathlib import Path
from unittest.mock import MagicMock, patch

import pytest
from click.testing import CliRunner

from connserver.admin.host import upgrade
from connserver.admin.host.tasks import HostTask
from connserver.admin.host.upgrade import UpgradeResult
from connserver.admin.host.upgrade_check import check_running_plugins
from connserver.cli.host.upgrade import describe_plan, next_step, upgrade_command
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import OperationRecord
from connserver.cluster.release import release
from connserver.config import ClusterConfig, LocalConfig, StorageConfig
from connserver.config.serialization import without_secrets
from connserver.errors import ClusterError, StorageError
from tests.support.admin import FakeAdmin
from tests.support.status import cluster_status
from tests.unit.connserver.admin.fake_host import Supervisor, plan, status

pytestmark = pytest.mark.posix("`upgrade` is not supported on Windows")


def test_the_others_serve_if_they_have_a_majority_of_each_group() -> None:
    assert upgrade.serves_without(status(), ["n1"])
    assert not upgrade.serves_without(status(), ["n1", "n2"])
    assert not upgrade.serves_without(status(replicas=("n1",)), ["n1"])


def test_the_next_step_is_named() -> None:
    own = release()
    others = upgrade.other_versions(status(own, "1", ""))
    assert others == {"n2": "1", "n3": ""}
    assert "n2 (1) and n3 (unknown) have a different version" in next_step(others, KNOWN)
    assert "on the machine of n2." in next_step(others, KNOWN)
    assert upgrade.other_versions(status(own, own, own, gateway="1")) == {"gw-there": "1"}
    assert upgrade.other_versions(status(own, own, own)) == {}
    assert "run `cs-cluster upgrade --finish`" in next_step({}, KNOWN - 1)
    assert "--finish" not in next_step({}, KNOWN)


def test_a_version_that_was_installed_over_the_running_one_is_noticed() -> None:
    beside, over = Supervisor(), Supervisor()
    over.cmdline = lambda: [sys.executable]  # type: ignore[method-assign]
    assert "Install the next version into" not in describe_plan(plan(beside))
    assert "Install the next version into" in describe_plan(plan(over))


def test_another_installation_of_the_same_version_is_named() -> None:
    assert f"upgraded to the installation in {sys.prefix}." in describe_plan(
        replace(plan(Supervisor()), versions=[release()])
    )


def test_only_what_was_started_in_the_background_is_restarted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = replace(ClusterConfig(), local=LocalConfig(state_dir=tmp_path))
    system, own = tmp_path / "system", tmp_path / "own"
    monkeypatch.setattr(upgrade, "system_unit", lambda config: system)
    monkeypatch.setattr(upgrade, "user_unit", lambda config: own)
    done: list[object] = []
    monkeypatch.setattr(upgrade, "install", lambda config, account, say: done.append(account))
    monkeypatch.setattr(upgrade, "_restart_detached", lambda config, process: done.append(process))

    def restart(process: Supervisor) -> None:
        upgrade.choose_restart(config, process)()  # type: ignore[arg-type]

    with pytest.raises(ClusterError, match=r"\(pid 7\) was not started by `up --detach`"):
        restart(Supervisor("up"))
    in_background = Supervisor("up", "--report-fd", "3")
    restart(in_background)
    service = Supervisor("up", NOTIFY_SOCKET="/run/systemd/notify")
    with pytest.raises(ClusterError, match="so only you can replace it"):
        restart(service)  # of a unit that is not ours
    own.touch()
    restart(service)
    system.touch()
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    restart(service)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(ClusterError, match="run this as root"):
        restart(service)
    assert done == [in_background, None, "games"]


def test_a_failure_says_how_to_roll_back(tmp_path: Path) -> None:
    def restart() -> None:
        raise ClusterError("n1 did not recover after its restart")

    local, storage = LocalConfig(state_dir=tmp_path, node="n1"), StorageConfig(dsn="host=unused")
    admin = FakeAdmin(ClusterConfig(local=local, storage=storage))
    admin.answer = lambda command, arguments: cluster_status()
    failing = replace(plan(Supervisor(), admin.config), restart=restart)
    first = OperationRecord("upgrade", "n1", 1, 3, "")
    with pytest.raises(ClusterError) as caught, HostTask(tmp_path, first) as task:
        upgrade.restart_host(admin, failing, task)
    assert "run `/opt/old/bin/cs-cluster --cluster" in str(caught.value)
    assert str(caught.value).endswith(f"--state-dir {tmp_path} --node n1 up --detach`")


def test_the_check_opens_a_database_whose_dsn_is_in_a_file(tmp_path: Path) -> None:
    storage = StorageConfig(dsn=f"host={tmp_path} dbname=from_file", dsn_file=tmp_path / "dsn")
    admin = FakeAdmin(ClusterConfig(local=LocalConfig(state_dir=tmp_path), storage=storage))
    admin.answer = lambda command, arguments: cluster_status()
    with pytest.raises(StorageError, match="from_file"):
        check_running_plugins(
            admin,
            without_secrets(admin.config),
            account_name="",
            environment={},
            directory=tmp_path,
            allow_harm=False,
        )


def test_the_new_supervisor_keeps_the_environment_but_not_the_previous_program(tmp_path: Path) -> None:
    (tmp_path / "old" / "connserver").mkdir(parents=True)
    (tmp_path / "old" / "connserver" / "__init__.py").touch()
    running = {"PAY_SECRET": "live", "REGION": "eu", "PYTHONPATH": "old:/libraries", "VIRTUAL_ENV": "/old"}
    shell = {"REGION": "test", "ADDED": "1", "PYTHONPATH": "/new"}
    assert upgrade.upgraded_environment(running, shell, tmp_path) == {
        "PAY_SECRET": "live",
        "REGION": "eu",
        "ADDED": "1",
        "PYTHONPATH": "/new:/libraries",
    }
    assert upgrade.upgraded_environment({"PYTHONPATH": "old"}, {}, tmp_path) == {}


@pytest.mark.parametrize(
    ("flags", "others", "exit_code", "text"),
    [
        ([], {"n1": "0.6.0"}, 1, "cannot be finished"),
        (["--dry-run"], {"n1": "0.6.0"}, 1, "cannot be finished"),
        (["--dry-run"], {}, 0, "rollback is impossible"),
    ],
)
def test_finish_says_whether_it_enables_the_features(flags, others, exit_code, text):
    outcome = UpgradeResult("0.7.0", [], others, KNOWN - 1)
    with patch.multiple(
        "connserver.cli.host.upgrade",
        **dict.fromkeys(["load", "Admin", "Locations", "follow_running_upgrade"], MagicMock()),
        plan_upgrade=lambda *_, **__: MagicMock(restart=None, preview=lambda: outcome),
        upgrade_host=lambda *_, **__: outcome,
    ):
        result = CliRunner().invoke(upgrade_command, ["--finish", *flags])
    assert result.exit_code == exit_code and text in f"{result.output}{result.exception}"
