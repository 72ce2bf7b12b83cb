"""`cs-cluster apply`: what it refuses and says, and what it waits for, with a simulated cluster."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from connserver.cli.host import apply, settings
from connserver.cli.host.settings import Change, RunningSettings
from connserver.config import ClusterConfig, LocalConfig, Locations, NodeConfig
from connserver.config.differences import differences
from connserver.config.shared import digest_of, shared_text
from connserver.errors import ClusterError

NODES = ("n1", "n2", "n3")
OLD = ClusterConfig(nodes=tuple(NodeConfig(name=name) for name in NODES))
NEW = replace(OLD, rooms=replace(OLD.rooms, idle_s=7))
DEBUG = replace(
    NEW, log=replace(OLD.log, level="debug"), local=LocalConfig(replaced=(("log.level", "info"),))
)


class Simulated:
    """Three nodes with a worker each, of which one restarts with the settings in force at each look.

    `on_restart` can change what `status` shows of it then. n3 is on another host.
    """

    def __init__(self) -> None:
        self.settings = dict.fromkeys(NODES[:2], OLD)
        self.number, self.text = 1, shared_text(OLD)
        self.workers = {name: {"state": "ready", "reason": "", "restarts": 0, "pid": 1} for name in NODES}
        self.uses = {
            name: {"running": digest_of(self.text), "file": "", "turn": "", "waits": ""} for name in NODES
        }
        self.outdated: list[str] = []
        self.on_restart: Callable[[str], None] = lambda node: None

    def __call__(self, config: ClusterConfig, locations: Locations) -> Simulated:
        return self

    def __enter__(self) -> Simulated:
        return self

    def __exit__(self, *exception: object) -> None:
        pass

    def write(self, folder: Path, settings: Mapping[str, ClusterConfig]) -> None:
        self.outdated += [name for name in settings if settings[name] != self.settings[name]]
        self.settings = dict(settings)

    def ask_within(self, timeout_s: float, command: str, **arguments: Any) -> Any:
        return self.ask(command, **arguments)

    def ask(self, command: str, **arguments: Any) -> Any:
        if command == "settings.propose":
            if arguments["number"] != self.number:
                raise ClusterError("the settings have just been changed by another command")
            self.number, self.text = self.number + 1, arguments["text"]
            self.outdated = [*NODES]
        if command.startswith("settings"):
            return {
                "number": self.number,
                "digest": digest_of(self.text),
                "text": self.text,
                "former": "",
                "nodes": self.uses,
            }
        assert command == "status"
        if self.outdated and self.workers["n1"]["state"] == "ready":
            node = self.outdated.pop(0)
            self.workers[node]["restarts"] += 1  # type: ignore[operator]
            self.uses[node]["running"] = digest_of(self.text)
            self.on_restart(node)
        members = [{"node": n, "ready": self.workers[n]["state"] == "ready", "problem": ""} for n in NODES]
        return {
            "processes": [
                {"node": name, "role": "worker", "name": f"w-{name}-0", **row}
                for name, row in self.workers.items()
            ],
            "groups": [{"id": 0, "members": members}],
        }


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Simulated:
    made = Simulated()
    monkeypatch.setattr(settings, "Admin", made)
    monkeypatch.setattr(settings, "read_settings", lambda folder: made.settings)
    monkeypatch.setattr(settings, "write_settings", made.write)
    for name in ("POLL_INTERVAL_S", "BEGIN_S", "BACK_S"):
        monkeypatch.setattr(settings, name, 0.001)
    return made


def change(cluster: Simulated, config: ClusterConfig, folder: Path) -> tuple[Change, list[str]]:
    """Apply this configuration. Returns what that meant, and what the command has said."""
    said: list[str] = []
    rollout = RunningSettings(
        config, Locations(replace(config, local=LocalConfig(state_dir=folder))), said.append
    )
    before = rollout.status()
    made = Change.to(config, cluster.settings, before["settings"])
    rollout.follow(made, before, rollout.propose(made, before))
    return made, said


def test_shared_settings_are_for_all_nodes_and_those_of_the_host_for_its_own(
    cluster: Simulated, tmp_path: Path
) -> None:
    made, said = change(cluster, NEW, tmp_path)
    assert (made.nodes, made.of_host, [*map(str, made.found)]) == ([*NODES], [], ["rooms.idle_s: 600 → 7"])
    assert [line.partition(",")[0] for line in said if "runs" in line] == [
        f"{name}: runs with the new settings" for name in NODES
    ]
    cluster.settings = dict.fromkeys(cluster.settings, NEW)
    made, _ = change(cluster, DEBUG, tmp_path)
    assert made.nodes == made.of_host == ["n1", "n2"] and cluster.number == 2
    assert [*map(str, made.found)] == ['log.level: "info" → "debug"']


def test_a_worker_that_was_not_wanted_for_a_moment_counts_as_restarted(
    cluster: Simulated, tmp_path: Path
) -> None:
    cluster.on_restart = lambda node: cluster.workers[node].update(restarts=0, pid=2)
    _, said = change(cluster, NEW, tmp_path)
    assert "n3: restarting" in said


def test_a_node_that_fails_ends_it(cluster: Simulated, tmp_path: Path) -> None:
    cluster.on_restart = lambda node: cluster.workers[node].update(state="failed", reason="crashed 5 times")
    with pytest.raises(ClusterError, match=r"n1 is not complete again: w-n1-0 crashed 5 times.*--undo"):
        change(cluster, NEW, tmp_path)


def test_a_node_that_cannot_restart_says_why(cluster: Simulated, tmp_path: Path) -> None:
    cluster.workers["n1"]["state"] = "starting"
    cluster.uses["n2"]["waits"] = "node n1 is dead"
    with pytest.raises(ClusterError, match=r"n2 waits: node n1 is dead.*continue by themselves"):
        change(cluster, NEW, tmp_path)


def test_the_command_that_lost_says_so(cluster: Simulated, tmp_path: Path) -> None:
    def other_change(node: str) -> None:
        cluster.number += 1

    cluster.on_restart = other_change
    with pytest.raises(ClusterError, match="another change of the settings came into force"):
        change(cluster, NEW, tmp_path)


def test_a_refused_change_restores_the_settings_of_the_host(cluster: Simulated, tmp_path: Path) -> None:
    rollout = RunningSettings(DEBUG, Locations(replace(DEBUG, local=LocalConfig(state_dir=tmp_path))), print)
    before = rollout.status()
    planned = Change.to(DEBUG, cluster.settings, before["settings"])
    cluster.number += 1
    with pytest.raises(ClusterError, match="changed by another command"):
        rollout.propose(planned, before)
    assert planned.of_host and cluster.settings == dict.fromkeys(NODES[:2], OLD)


def test_a_full_stop_is_refused_with_the_settings_that_need_it(cluster: Simulated) -> None:
    apply.refuse_full_stop(differences(OLD, NEW))
    fixed = replace(NEW, storage=replace(OLD.storage, dsn="host=other"))
    with pytest.raises(ClusterError, match=r"^storage\.dsn: this needs a full stop"):
        apply.refuse_full_stop(differences(OLD, fixed))
    apart = replace(OLD, nodes=tuple(replace(node, host=f"10.0.0.{node.name[1]}") for node in OLD.nodes))
    with pytest.raises(ClusterError, match="between one machine and several needs a full stop"):
        Change.to(apart, cluster.settings, cluster.ask("settings"))


def test_there_is_nothing_to_undo_before_the_first_change(cluster: Simulated) -> None:
    with pytest.raises(ClusterError, match="nothing to restore"):
        apply.former({"settings": cluster.ask("settings")})


def test_the_new_settings_are_for_the_nodes_that_run() -> None:
    running = replace(OLD, local=LocalConfig(node="n2", state_dir=Path("/state")))
    assert apply.on_this_host(NEW, running).local == running.local
    with pytest.raises(ClusterError, match="this host runs node n2, and not only n3"):
        apply.on_this_host(replace(NEW, local=LocalConfig(node="n3")), running)
    with pytest.raises(ClusterError, match="cs-cluster dev"):
        apply.on_this_host(NEW, replace(OLD, local=LocalConfig(open_login=True)))


def test_names_and_costs_are_sentences() -> None:
    assert [apply.listed(NODES[:count]) for count in (1, 2, 3)] == ["n1", "n1 and n2", "n1, n2 and n3"]
    assert "one after the other" not in apply.cost(["n1"], is_alone=False)
    assert "wait" in apply.cost(["n1"], is_alone=True)
