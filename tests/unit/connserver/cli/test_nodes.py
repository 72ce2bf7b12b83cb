"""`cs-cluster node`: the cluster.toml that it writes, what it refuses, and what it waits for."""

from __future__ import annotations

import json
import tomllib
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from click.testing import CliRunner, Result

from connserver.admin.host.checks.prerequisites import Finding
from connserver.cli import group, nodes
from connserver.cluster.admin_api.base import to_document
from connserver.cluster.admin_api.status import OperationStatus
from connserver.cluster.feature_levels import KNOWN
from connserver.config import Locations, Overrides, load_cluster
from connserver.config.active_settings import InForce, NodeSettings, store_settings
from connserver.config.shared import changes, digest_of, nodes_in, removing_in, shared_text, without_node_in
from connserver.errors import ClusterError
from connserver.storage.lock import StateLock
from connserver.supervisor.node_settings import write_settings
from tests.support.admin import stamped_routes
from tests.support.status import cluster_status, group_status, node_status

FILE = """
[cluster]
name = "world"
partition_groups = 2
insecure_network = true

[auth]
allow_anonymous = true

[storage]
dsn = "host=10.77.0.10"
"""
NODE = """
[[nodes]]
name = "n{0}"
host = "10.77.0.1{0}"
gateways = ["10.77.0.1{0}:9000"]
"""


class World:
    """A cluster of n1, n2 and n3, on the machine of n1.

    `text`: the active settings. `applied`: the nodes in each accepted change. `after_apply`: what happens
    then. `read_files`: what n1 was told about its cluster.toml.
    """

    def __init__(self, folder: Path) -> None:
        self.file, self.state = folder / "cluster.toml", folder / "state"
        self.file.write_text(FILE + "".join(NODE.format(number) for number in (1, 2, 3)))
        self.config = load_cluster(self.file, flags=Overrides(node="n1", state_dir=self.state))
        self.text = shared_text(self.config)
        locations = Locations(self.config)
        write_settings(locations.cluster_dir, {"n1": self.config})
        store_settings(locations.node_dir("n1"), NodeSettings(InForce(1, self.text), self.text))
        self.states = dict.fromkeys(("n1", "n2", "n3"), "alive")
        self.replicas = ["n1", "n2", "n3"]
        self.level: int = KNOWN
        self.refusal = ""
        self.applied: list[dict[str, Any]] = []
        self.read_files: list[str] = []
        self.after_apply: Callable[[], None] = lambda: None
        self.settings_number = 1

    def send(self, command: str, arguments: dict[str, Any], timeout_s: float) -> object:
        """Stands in for `Admin.send`, on every connection."""
        if command == "settings.file":
            self.read_files.append(arguments["text"])
        if command == "routes":
            return stamped_routes(self.settings_number)
        if command == "settings.propose":
            if self.refusal:
                raise ClusterError(self.refusal)
            self._activate(arguments["text"])
        if command.startswith("settings"):
            digest = digest_of(self.text)
            use = {"running": digest, "file": digest, "is_edited": False, "turn": "", "waits": ""}
            uses = dict.fromkeys(self.states, use)
            return {"number": 1, "text": self.text, "digest": digest, "former": "", "nodes": uses}
        return to_document(
            cluster_status(
                level=self.level,
                even=True,
                operations=self._removals(),
                nodes=[node_status(name, state) for name, state in self.states.items()],
                groups=[group_status(number, self.replicas) for number in range(2)],
            )
        )

    def _activate(self, text: str) -> None:
        self.text = text
        self.applied.append({row.pop("name"): row for row in json.loads(text)["nodes"]})
        self.after_apply()

    def _removals(self) -> list[OperationStatus]:
        """Drop the drained nodes, as the coordinator does, and list those that still have groups."""
        for name in {*removing_in(self.text)} - {*self.replicas}:
            self._activate(without_node_in(self.text, name))
        names = {*removing_in(self.text)} | {*self.replicas} - {*nodes_in(self.text)}
        return [OperationStatus("remove", name, 1, 2, "draining", "", "") for name in names]

    def enable_history_elsewhere(self) -> None:
        """Another machine applies a change, so that this one's file is outdated."""
        self.text = shared_text(replace(self.config, storage=replace(self.config.storage, history_days=30)))
        self.settings_number = 2

    def add_elsewhere(self) -> None:
        """Another machine adds n4."""
        outdated = self.file.read_bytes()
        assert self.run("add", "n4", "10.77.0.14", "--yes", "--detach").exit_code == 0
        self.states["n4"] = "alive"
        self.file.write_bytes(outdated)
        self.applied.clear()

    def written(self) -> dict[str, Any]:
        """The nodes in cluster.toml."""
        return {row.pop("name"): row for row in tomllib.loads(self.file.read_text())["nodes"]}

    def run(self, *arguments: str) -> Result:
        words = ["--cluster", str(self.file), "--state-dir", str(self.state), "node", *arguments]
        return CliRunner().invoke(group, words)


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> World:
    world = World(tmp_path)
    monkeypatch.setattr("connserver.admin.client._Connection", Mock())
    monkeypatch.setattr("connserver.admin.client.Admin.send", world.send)
    monkeypatch.setattr("connserver.admin.following.POLL_INTERVAL_S", 0.0)
    monkeypatch.setattr("connserver.admin.nodes.node_list.follow_change", Mock())
    monkeypatch.setattr("connserver.admin.nodes.node_list.storage_problem", lambda config: Finding())
    return world


def test_a_new_node_is_written_down_and_the_user_told_how_to_start_it(world: World) -> None:
    done = world.run("add", "n4", "10.77.0.14", "--yes", "--detach")
    assert done.exit_code == 0, done.exception
    assert world.applied[0]["n4"] == {"host": "10.77.0.14", "gateways": ["10.77.0.14:9000"]}
    assert world.written() == world.applied[0] and "differs" not in done.output
    assert "n4 gets a replica of group 0." in done.output
    assert "The nodes restart one at a time with the new node list. Players stay logged in." in done.output
    assert "on 10.77.0.14: run `cs-cluster node invite` here" in done.output and "9400-9403" in done.output


def test_a_living_node_keeps_its_groups_until_others_have_them(world: World) -> None:
    world.after_apply = lambda: setattr(world, "replicas", ["n1"])
    done = world.run("remove", "n3", "--yes")
    assert done.exit_code == 0, done.exception
    assert "n1 has the only replica of all groups" in done.output
    first, last = world.applied
    assert first["n3"]["leaving"] and [*last] == ["n1", "n2"]
    assert world.written() == last
    assert "n3 was removed" in done.output and "keeps the cluster's secrets" in done.output
    assert "Players wait for a few seconds" in done.output


@pytest.mark.parametrize("state", ["alive", "dead"])
@pytest.mark.parametrize("words", [("remove", "n2"), ("replace", "n2", "n5", "10.77.0.15")])
def test_a_command_that_does_not_wait_says_if_the_node_is_still_being_removed(
    world: World, words: tuple[str, ...], state: str
) -> None:
    world.states["n2"] = state
    done = world.run(*words, "--yes", "--detach")
    assert done.exit_code == 0, done.exception
    assert (
        ("n2 leaves the cluster once" in done.output)
        == ("n2" in removing_in(world.text))
        == (state == "alive")
    )


def test_a_removal_can_be_cancelled_while_the_node_has_groups(world: World) -> None:
    before = world.file.read_text(), world.text
    assert "no node n3 is being removed" in str(world.run("remove", "n3", "--cancel", "--yes").exception)
    assert world.run("remove", "n3", "--yes", "--detach").exit_code == 0
    assert world.run("remove", "n3", "--cancel", "--yes").exit_code == 0
    assert (world.file.read_text(), world.text) == before


def test_a_command_whose_removal_was_cancelled_does_not_remove_the_node(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = world.text
    monkeypatch.setattr("time.sleep", lambda seconds: setattr(world, "text", before))
    assert "n3 stays in the cluster" in str(world.run("remove", "n3", "--yes").exception)
    assert world.text == before


def test_a_dead_node_is_replaced_at_once(world: World) -> None:
    world.states["n2"] = "dead"

    def start() -> None:
        world.states["n5"], world.replicas = "alive", ["n1", "n3", "n5"]

    world.after_apply = start
    done = world.run("replace", "n2", "n5", "10.77.0.15:9500", "--yes")
    assert done.exit_code == 0, done.exception
    (applied,) = world.applied
    assert [*applied] == ["n1", "n3", "n5"] and applied["n5"]["gossip_port"] == 9500


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("add", "n3", "10.77.0.14"), "node n3 already exists"),
        (("add", "N4", "10.77.0.14"), "lower-case letters"),
        (("add", "n4", "10.77.0.14:x"), "'x' is not a port"),
        (("add", "n4", "0.0.0.0"), "other nodes cannot connect to 0.0.0.0"),
        (("add", "n4", "10.77.0.11:9402"), "would change the ports of n1"),
        (("replace", "n4", "n4", "10.77.0.14"), "n4 cannot replace itself"),
        (("remove", "n7"), "there is no node n7; the nodes are n1, n2, n3"),
        (("remove", "n1"), "n1 runs on this machine"),
    ],
)
def test_what_is_refused_leaves_the_file_as_it_was(
    world: World, arguments: tuple[str, ...], words: str
) -> None:
    before = world.file.read_text()
    done = world.run(*arguments, "--yes")
    assert done.exception is not None and words in str(done.exception)
    assert world.file.read_text() == before and not world.applied


def test_a_command_waits_while_its_node_restarts(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("connserver.admin.client.Admin.send", Mock(side_effect=ClusterError("no answer")))
    monkeypatch.setattr(
        "time.sleep", lambda seconds: monkeypatch.setattr("connserver.admin.client.Admin.send", world.send)
    )
    assert str(world.run("remove", "n3", "--yes", "--detach").exception) == "no answer"
    with StateLock(Locations(world.config).cluster_dir):
        assert world.run("remove", "n3", "--yes", "--detach").exit_code == 0


def test_nothing_changes_without_a_yes(world: World) -> None:
    before = world.file.read_text()
    done = world.run("remove", "n3")
    assert isinstance(done.exception, ClusterError) and "Confirm with --yes" in str(done.exception)
    assert world.file.read_text() == before


@pytest.mark.parametrize(
    "words", [("add", "n4", "10.77.0.14"), ("remove", "n3"), ("replace", "n3", "n4", "10.77.0.14")]
)
def test_an_outdated_file_is_reported_and_not_applied(world: World, words: tuple[str, ...]) -> None:
    world.enable_history_elsewhere()
    before = world.text
    done = world.run(*words, "--yes", "--detach")
    assert done.exit_code == 0, done.exception
    assert {change.setting[:5] for change in changes(before, world.text)} == {"nodes"}
    assert "cluster.toml is stale" in done.stderr and "storage.history_days: 0 → 30" in done.stderr
    assert world.read_files == [shared_text(load_cluster(world.file))], "a restart must not apply it either"


def test_settings_applied_while_a_node_drains_survive_its_removal(world: World) -> None:
    def drain_and_enable_history() -> None:
        world.replicas, world.after_apply = ["n1"], lambda: None
        world.text = json.dumps(json.loads(world.text) | {"storage": {"history_days": 30}})

    world.after_apply = drain_and_enable_history
    assert world.run("remove", "n3", "--yes").exit_code == 0
    assert [*world.applied[-1]] == ["n1", "n2"] and json.loads(world.text)["storage"] == {"history_days": 30}


def test_pending_edits_stay_pending(world: World) -> None:
    edited = world.file.read_text().replace("10.77.0.12:9000", "10.77.0.12:9100") + "\n[rooms]\nidle_s = 1\n"
    world.file.write_text(edited)
    done = world.run("add", "n4", "10.77.0.14", "--yes", "--detach")
    assert done.exit_code == 0 and "This command does not apply the rest" in done.stderr
    assert "rooms" not in json.loads(world.text) and world.applied[0]["n2"]["gateways"] == ["10.77.0.12:9000"]
    assert "idle_s = 1" in world.file.read_text() and world.written()["n2"]["gateways"] == ["10.77.0.12:9100"]
    assert not world.read_files, "the next start still sees an edited file"


def test_a_node_that_the_file_lacks_stays_in_the_cluster(world: World) -> None:
    world.add_elsewhere()
    assert world.run("add", "n5", "10.77.0.15", "--yes", "--detach").exit_code == 0
    assert [*world.applied[0]] == [*world.written()] == ["n1", "n2", "n3", "n4", "n5"]


def test_a_node_that_only_the_file_has_does_not_join(world: World) -> None:
    world.file.write_text(world.file.read_text() + NODE.format(7))
    assert world.run("add", "n4", "10.77.0.14", "--yes", "--detach").exit_code == 0
    assert [*world.applied[0]] == ["n1", "n2", "n3", "n4"]
    assert world.run("remove", "n7", "--yes").exit_code == 0
    assert len(world.applied) == 1 and world.written() == world.applied[0]


def test_repeating_a_command_on_another_machine_updates_only_its_file(world: World) -> None:
    world.add_elsewhere()
    assert "node n4 already exists" in str(world.run("add", "n4", "10.77.0.19", "--yes").exception)
    done = world.run("add", "n4", "10.77.0.14")
    assert "only cluster.toml is updated" in done.output, done.exception
    assert not world.applied and "n4" in world.written()


@pytest.mark.parametrize("state", ["alive", "dead"])
@pytest.mark.parametrize(
    "words", [("add", "n4", "10.77.0.14"), ("remove", "n3"), ("replace", "n3", "n4", "10.77.0.14:9400")]
)
def test_an_interrupted_command_waits_when_it_is_repeated(
    world: World, monkeypatch: pytest.MonkeyPatch, words: tuple[str, ...], state: str
) -> None:
    def finish_moves(seconds: float) -> None:
        world.states["n4"], world.replicas = "alive", ["n1", "n2"]

    world.states["n3"] = state
    assert world.run(*words, "--yes", "--detach").exit_code == 0
    monkeypatch.setattr("time.sleep", finish_moves)
    done = world.run(*words)
    assert done.exit_code == 0, done.exception
    assert "n4" in world.states, "it has waited"
    assert ("Start n4" in done.output) == ("n4" in words)
    assert world.written() == world.applied[-1]
    assert ("n3" in world.written(), "n4" in world.written()) == ("n3" not in words, "n4" in words)


def test_a_refusal_by_the_cluster_restores_the_file(world: World) -> None:
    before, world.refusal = world.file.read_bytes(), "the settings have just been changed"
    done = world.run("add", "n4", "10.77.0.14", "--yes")
    assert str(done.exception) == world.refusal
    assert world.file.read_bytes() == before and world.read_files[-1] == world.text


def test_an_edit_made_during_the_question_is_not_overwritten(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    edited = world.file.read_text() + "# mine\n"
    monkeypatch.setattr(nodes, "confirm", lambda question, yes: world.file.write_text(edited))
    assert "was edited meanwhile" in str(world.run("add", "n4", "10.77.0.14").exception)
    assert world.file.read_text() == edited and not world.applied


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_file_keeps_its_encoding_and_line_ends(world: World, encoding: str) -> None:
    before = world.file.read_text()
    world.file.write_text(before, encoding, newline="\r\n")
    assert world.run("add", "n4", "10.77.0.14", "--yes", "--detach").exit_code == 0
    assert world.file.read_bytes() == (before + NODE.format(4)).replace("\n", "\r\n").encode(encoding)


def test_a_command_waits_for_a_node_that_does_not_know_the_placement_yet(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.replicas = []
    monkeypatch.setattr("time.sleep", lambda seconds: setattr(world, "replicas", ["n1", "n2", "n3"]))
    assert world.run("add", "n4", "10.77.0.14", "--yes", "--detach").exit_code == 0


def test_settings_applied_during_the_question_are_kept(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nodes, "confirm", lambda question, yes: world.enable_history_elsewhere())
    assert world.run("add", "n4", "10.77.0.14", "--detach").exit_code == 0
    assert "n4" in nodes_in(world.text)
    assert json.loads(world.text)["storage"]["history_days"] == 30


def test_a_node_that_has_not_heard_of_a_removal_does_not_make_it_look_cancelled(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    lagging = [world.send("settings", {}, 1) | {"number": 0}]
    world.after_apply = lambda: setattr(world, "replicas", ["n1"])

    def send(admin: object, command: str, arguments: dict[str, Any], timeout_s: float) -> object:
        if command == "settings" and world.applied and lagging:
            return lagging.pop()
        return world.send(command, arguments, timeout_s)

    monkeypatch.setattr("connserver.admin.client.Admin.send", send)
    assert "n3 was removed" in world.run("remove", "n3", "--yes").output
