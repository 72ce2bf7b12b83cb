"""A node that is replaced gives its groups away before, and gets them back, with a simulated cluster."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from connserver.admin import polling
from connserver.cli.host import rolling
from connserver.cli.host.rolling import Rollout
from connserver.config import ClusterConfig, LocalConfig, Locations, NodeConfig
from connserver.errors import ClusterError
from tests.support.admin import FakeAdmin
from tests.support.status import route

NODES = ("n1", "n2", "n3")
OLD = ClusterConfig(nodes=tuple(NodeConfig(name=name) for name in NODES))
NEW = replace(OLD, rooms=replace(OLD.rooms, idle_s=7))


class Host(FakeAdmin):
    """Three nodes with a worker each, and one group that n1 leads. A node restarts when its settings change.

    `on_restart` can change what `status` shows of it then. `steps`: what happened, in order.
    """

    def __init__(self) -> None:
        super().__init__()
        self.workers = {name: {"state": "ready", "reason": "", "restarts": 0, "pid": 1} for name in NODES}
        self.alerts: list[dict[str, str]] = []
        self.leader = "n1"
        self.steps: list[str] = []
        self.on_restart: Callable[[str], None] = lambda node: None

    def __call__(self, config: ClusterConfig, locations: Locations) -> Host:
        return self

    def restart(self, node: str) -> None:
        """Restart a node."""
        self.steps.append(f"{node} restarts")
        self.workers[node]["restarts"] += 1  # type: ignore[operator]
        self.on_restart(node)

    def answer(self, command: str, arguments: dict[str, Any]) -> object:
        if command == "routes":
            return {"routes": [route(0, node=self.leader)], "version": 1}
        if command == "failover":
            self.leader = arguments.get("to") or next(name for name in NODES if name != self.leader)
            self.steps.append(f"{self.leader} leads")
            return {"group": 0, "from": "n1", "view": 1}
        assert command == "status"
        members = [{"node": n, "ready": self.workers[n]["state"] == "ready", "problem": ""} for n in NODES]
        return {
            "processes": [
                {"node": name, "role": "worker", "name": f"w-{name}-0", **row}
                for name, row in self.workers.items()
            ],
            "groups": [{"id": 0, "state": "ready", "replicas": [*NODES], "members": members}],
            "alerts": [*self.alerts],
        }


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> Host:
    made = Host()
    monkeypatch.setattr(rolling, "Admin", made)
    monkeypatch.setattr(polling, "POLL_INTERVAL_S", 0.001)
    for name in ("READY_S", "STOP_S", "BACK_S", "POLL_INTERVAL_S"):
        monkeypatch.setattr(rolling, name, 0.001)
    return made


@pytest.fixture
def rollout(host: Host, tmp_path: Path) -> Rollout:
    config = replace(NEW, local=LocalConfig(state_dir=tmp_path))
    return Rollout(config, Locations(config), lambda text: None)


def restart(host: Host, rollout: Rollout, *nodes: str) -> None:
    for node in nodes:
        rollout.replace(node, lambda: host.restart(node), "another version")  # noqa: B023 - called at once


def test_each_node_gives_its_groups_away_restarts_and_gets_them_back(host: Host, rollout: Rollout) -> None:
    restart(host, rollout, *NODES)
    assert host.steps == ["n2 leads", "n1 restarts", "n1 leads", "n2 restarts", "n3 restarts"]


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"state": "failed", "reason": "crashed 5 times"}, "w-n2-0 crashed 5 times"),
        ({"state": "starting", "reason": "it loads"}, "w-n2-0 is starting: it loads"),
    ],
)
def test_a_node_that_does_not_come_back_is_an_error(
    host: Host, rollout: Rollout, change: dict[str, Any], reason: str
) -> None:
    host.on_restart = lambda node: host.workers[node].update(change) if node == "n2" else None
    with pytest.raises(ClusterError, match=f"n2 is not complete again: {reason}"):
        restart(host, rollout, *NODES)


def test_so_is_a_new_alert_but_not_an_old_one(host: Host, rollout: Rollout) -> None:
    host.alerts = [{"name": "disk-low", "about": "node:n1", "text": "little space"}]
    restart(host, rollout, "n1")
    host.on_restart = lambda node: host.alerts.append(
        {"name": "ticks-late", "about": "group:0", "text": "too slow"}
    )
    with pytest.raises(ClusterError, match="n2 is not complete again: too slow"):
        restart(host, rollout, "n2")


def test_an_alert_about_different_settings_does_not_count(host: Host, rollout: Rollout) -> None:
    alert = {"name": "settings-differ", "about": "settings:54e6c5b1c423fe22", "text": "another cluster.toml"}
    host.on_restart = lambda node: host.alerts.append(alert)
    restart(host, rollout, "n1")


def test_no_node_restarts_while_another_one_lacks_its_copy(host: Host, rollout: Rollout) -> None:
    host.workers["n3"]["state"] = "failed"
    with pytest.raises(ClusterError, match="the copy of group 0 on n3 is not up to date"):
        restart(host, rollout, "n1")
    assert host.steps == []
