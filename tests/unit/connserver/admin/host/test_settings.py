"""Changes of settings: what is refused, reported and waited for, against a fake cluster."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from connserver.admin.host import apply, settings
from connserver.admin.host.settings import (
    SettingsChange,
    follow_change,
    plan_change,
    propose_change,
    read_snapshot,
)
from connserver.cluster.admin_api.base import to_document
from connserver.config import ClusterConfig, LocalConfig, NodeConfig
from connserver.config.differences import differences
from connserver.config.shared import digest_of, shared_text
from connserver.errors import ClusterError
from connserver.supervisor.node_settings import write_settings
from tests.support.admin import FakeAdmin, VirtualClock
from tests.support.status import cluster_status, group_status, node_status, process_status, replica_status

NODES = ("n1", "n2", "n3")
OLD = ClusterConfig(nodes=tuple(NodeConfig(name=name) for name in NODES))
NEW = replace(OLD, rooms=replace(OLD.rooms, idle_s=7))
DEBUG = replace(
    NEW, log=replace(OLD.log, level="debug"), local=LocalConfig(replaced=(("log.level", "info"),))
)


class FakeCluster(FakeAdmin):
    """Three nodes with a worker each, of which one restarts with the active settings at each poll.

    `on_restart` can change what `status` shows of it then. n3 is on another host.
    """

    def __init__(self, state_dir: Path) -> None:
        super().__init__(replace(OLD, local=LocalConfig(state_dir=state_dir)))
        self.settings = dict.fromkeys(NODES[:2], OLD)
        self.number, self.text = 1, shared_text(OLD)
        self.workers = {name: {"state": "ready", "reason": "", "restarts": 0, "pid": 1} for name in NODES}
        self.uses = {
            name: {"running": digest_of(self.text), "file": "", "is_edited": False, "turn": "", "waits": ""}
            for name in NODES
        }
        self.outdated: list[str] = []
        self.states = dict.fromkeys(NODES, "alive")
        self.on_restart: Callable[[str], None] = lambda node: None

    def write(self, folder: Path, settings: Mapping[str, ClusterConfig]) -> None:
        self.outdated += [name for name in settings if settings[name] != self.settings[name]]
        self.settings = dict(settings)

    def answer(self, command: str, arguments: dict[str, Any]) -> object:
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
        members = [replica_status(name, ready=self.workers[name]["state"] == "ready") for name in NODES]
        return cluster_status(
            nodes=[node_status(*each) for each in self.states.items()],
            processes=[process_status(f"w-{name}-0", node=name, **row) for name, row in self.workers.items()],
            groups=[group_status(0, members=members)],
        )


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> FakeCluster:
    fake = FakeCluster(tmp_path)
    for module in (settings, apply):
        monkeypatch.setattr(module, "read_settings", lambda folder: fake.settings)
    monkeypatch.setattr(settings, "write_settings", fake.write)
    fake.clock = VirtualClock()
    return fake


def change(cluster: FakeCluster, config: ClusterConfig) -> tuple[SettingsChange, list[str]]:
    """Apply a configuration. Return the change, and the progress lines."""
    lines: list[str] = []
    before = read_snapshot(cluster)
    planned = plan_change(config, cluster.settings, before.settings)
    follow_change(cluster, planned, before, propose_change(cluster, planned, before), lines.append)
    return planned, lines


def test_shared_settings_are_for_all_nodes_and_those_of_the_host_for_its_own(cluster: FakeCluster) -> None:
    planned, lines = change(cluster, NEW)
    assert (planned.nodes, planned.locally_changed, [*map(str, planned.differences)]) == (
        [*NODES],
        [],
        ["rooms.idle_s: 600 → 7"],
    )
    assert [line.partition(",")[0] for line in lines if "restarted" in line] == [
        f"{name}: restarted with the new settings" for name in NODES
    ]
    cluster.settings = dict.fromkeys(cluster.settings, NEW)
    planned, _ = change(cluster, DEBUG)
    assert planned.nodes == planned.locally_changed == ["n1", "n2"] and cluster.number == 2
    assert [*map(str, planned.differences)] == ['log.level: "info" → "debug"']


def test_a_worker_that_was_briefly_not_needed_counts_as_restarted(cluster: FakeCluster) -> None:
    cluster.on_restart = lambda node: cluster.workers[node].update(restarts=0, pid=2)
    _, lines = change(cluster, NEW)
    assert "n3: restarting" in lines


def test_a_failed_node_ends_the_wait(cluster: FakeCluster) -> None:
    cluster.on_restart = lambda node: cluster.workers[node].update(state="failed", reason="crashed 5 times")
    with pytest.raises(
        ClusterError, match=r"n1 did not recover after its restart: w-n1-0 crashed 5 times.*--undo"
    ):
        change(cluster, NEW)


def test_a_worker_that_crashes_too_slowly_to_fail_ends_the_wait(cluster: FakeCluster) -> None:
    """A corrective deployment waits for this command."""

    def answer(command: str, arguments: dict[str, Any]) -> object:
        if (worker := cluster.workers["n1"]).get("last_end"):
            worker["restarts"] += 1
        return FakeCluster.answer(cluster, command, arguments)

    cluster.answer = answer
    cluster.on_restart = lambda node: cluster.workers[node].update(state="starting", last_end="aborted")
    with pytest.raises(ClusterError, match=r"w-n1-0 keeps crashing: aborted.*--undo"):
        change(cluster, NEW)


def test_a_node_that_cannot_restart_says_why(cluster: FakeCluster) -> None:
    cluster.workers["n1"]["state"] = "starting"
    cluster.uses["n2"]["waits"] = "node n1 is dead"
    with pytest.raises(
        ClusterError, match=r"n2 waits: node n1 is dead.*rolling restart resumes automatically once"
    ):
        change(cluster, NEW)


def test_a_node_that_dies_during_its_restart_soon_ends_the_wait(cluster: FakeCluster) -> None:
    def die(node: str) -> None:
        cluster.workers[node]["state"], cluster.states[node] = "starting", "dead"

    cluster.on_restart, started = die, cluster.clock.monotonic()
    with pytest.raises(ClusterError, match="node n1 is dead; start it, or replace it"):
        change(cluster, NEW)
    assert cluster.clock.monotonic() - started < settings.STALL_TIMEOUT_S


def test_a_wait_for_the_process_of_a_dead_node_names_the_remedy(cluster: FakeCluster) -> None:
    cluster.workers["n1"]["state"], cluster.states["n1"] = "unknown", "dead"
    cluster.uses["n2"]["waits"] = "g-n1 is unknown"
    with pytest.raises(ClusterError, match="node n1 is dead; start it, or replace it"):
        change(cluster, NEW)


def test_a_superseded_change_is_an_error(cluster: FakeCluster) -> None:
    def other_change(node: str) -> None:
        cluster.number += 1

    cluster.on_restart = other_change
    with pytest.raises(ClusterError, match="a concurrent settings change superseded"):
        change(cluster, NEW)


def test_a_refused_change_restores_the_settings_of_the_host(cluster: FakeCluster) -> None:
    before = read_snapshot(cluster)
    planned = plan_change(DEBUG, cluster.settings, before.settings)
    cluster.number += 1
    with pytest.raises(ClusterError, match="changed by another command"):
        propose_change(cluster, planned, before)
    assert planned.locally_changed and cluster.settings == dict.fromkeys(NODES[:2], OLD)


def test_a_full_stop_is_refused_with_the_settings_that_need_it(cluster: FakeCluster) -> None:
    settings.refuse_full_stop(differences(OLD, NEW))
    fixed = replace(NEW, storage=replace(OLD.storage, dsn="host=other"))
    with pytest.raises(ClusterError, match=r"^storage\.dsn: this requires stopping the whole cluster"):
        settings.refuse_full_stop(differences(OLD, fixed))
    apart = replace(OLD, nodes=tuple(replace(node, host=f"10.0.0.{node.name[1]}") for node in OLD.nodes))
    with pytest.raises(
        ClusterError, match="between one machine and several requires stopping the whole cluster"
    ):
        plan_change(apart, cluster.settings, read_snapshot(cluster).settings)


def test_there_is_nothing_to_undo_before_the_first_change(cluster: FakeCluster) -> None:
    with pytest.raises(ClusterError, match="nothing to restore"):
        apply.plan_apply(cluster, undo=True, on_differences=print)


def test_the_new_settings_are_for_the_nodes_that_run() -> None:
    running = replace(OLD, local=LocalConfig(node="n2", state_dir=Path("/state")))
    assert settings.on_this_host(NEW, running).local == running.local
    with pytest.raises(ClusterError, match="this host runs node n2, and not only n3"):
        settings.on_this_host(replace(NEW, local=LocalConfig(node="n3")), running)
    with pytest.raises(ClusterError, match="cs-cluster dev"):
        settings.on_this_host(NEW, replace(OLD, local=LocalConfig(open_login=True)))


def test_a_dry_run_names_the_other_hosts_and_an_applied_change_is_audited(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(apply, "validate", lambda config: [])
    monkeypatch.setattr(apply, "deletions", lambda old, new, show: [])
    cluster.config = NEW
    plan = apply.plan_apply(cluster, undo=False, on_differences=print)
    preview = plan.result(is_applied=False)
    assert (preview.restarted, preview.differing, cluster.audited) == ([], ["n3"], [])
    assert to_document(apply.apply_settings(cluster, "new.toml", plan=plan)) == {
        "changes": [{"setting": "rooms.idle_s", "old": 600, "new": 7}],
        "restarted": [*NODES],
        "differing": [],
    }
    assert cluster.audited == [("apply", {"file": "new.toml"}, "")]


def test_the_command_says_why_the_supervisor_has_refused(cluster: FakeCluster) -> None:
    before = read_snapshot(cluster)
    change = plan_change(DEBUG, cluster.settings, before.settings)
    number = propose_change(cluster, change, before)
    write_settings(cluster.locations.cluster_dir, {}, "database.secret cannot be read")
    with pytest.raises(ClusterError, match=r"rejected .* database\.secret cannot be read"):
        follow_change(cluster, change, before, number, print)
