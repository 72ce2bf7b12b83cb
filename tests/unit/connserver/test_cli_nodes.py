"""`cs-cluster node`: the cluster.toml that it writes, what it refuses, and what it waits for."""

from __future__ import annotations

import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner, Result

from connserver.cli import group, nodes
from connserver.cli.host import apply
from connserver.errors import ClusterError
from connserver.levels import Level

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
    """A cluster of n1, n2 and n3, on the machine of n1. `after_apply`: what happens then."""

    def __init__(self, folder: Path) -> None:
        self.file = folder / "cluster.toml"
        self.file.write_text(FILE + "".join(NODE.format(number) for number in (1, 2, 3)))
        self.states = dict.fromkeys(("n1", "n2", "n3"), "alive")
        self.replicas = ["n1", "n2", "n3"]
        self.level: int = Level.ROSTERS
        self.applied: list[dict[str, Any]] = []
        self.after_apply: Callable[[], None] = lambda: None

    def __enter__(self) -> World:
        return self

    def __exit__(self, *exception: object) -> None:
        pass

    def ask(self, command: str, **arguments: Any) -> Any:
        row = {"replicas": self.replicas, "moving_to": [], "move": ""}
        return {
            "level": self.level,
            "even": True,
            "nodes": [{"name": name, "state": state} for name, state in self.states.items()],
            "groups": [{"id": number, **row} for number in range(2)],
        }

    def note_apply(self) -> None:
        """The cluster uses the file."""
        self.applied.append({row.pop("name"): row for row in tomllib.loads(self.file.read_text())["nodes"]})
        self.after_apply()

    def run(self, *arguments: str) -> Result:
        words = ["--cluster", str(self.file), "--node", "n1", "node", *arguments]
        return CliRunner().invoke(group, words)


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> World:
    made = World(tmp_path)
    monkeypatch.setattr(nodes, "Admin", lambda config, locations: made)
    monkeypatch.setattr(nodes, "LOOK_S", 0.0)

    @click.command()
    @click.option("--yes", is_flag=True)
    def apply_command(yes: bool) -> None:
        assert yes
        made.note_apply()

    monkeypatch.setattr(apply, "apply_command", apply_command)
    return made


def test_a_new_node_is_written_down_and_the_user_told_how_to_start_it(world: World) -> None:
    done = world.run("add", "n4", "10.77.0.14", "--yes", "--detach")
    assert done.exit_code == 0, done.exception
    assert world.applied[0]["n4"] == {"host": "10.77.0.14", "gateways": ["10.77.0.14:9000"]}
    assert "n4 gets a copy of group 0." in done.output
    assert "copy cluster.toml to a folder on 10.77.0.14" in done.output and "9400-9403" in done.output


def test_a_living_node_keeps_its_groups_until_others_have_them(world: World) -> None:
    world.after_apply = lambda: setattr(world, "replicas", ["n1"])
    done = world.run("remove", "n3", "--yes")
    assert done.exit_code == 0, done.exception
    assert "n1 has the only copy of all groups" in done.output
    first, last = world.applied
    assert first["n3"]["leaving"] and [*last] == ["n1", "n2"]
    assert "n3 was removed" in done.output


@pytest.mark.parametrize("state", ["alive", "dead"])
@pytest.mark.parametrize("words", [("remove", "n2"), ("replace", "n2", "n5", "10.77.0.15")])
def test_a_command_that_does_not_wait_says_if_the_node_must_still_be_removed(
    world: World, words: tuple[str, ...], state: str
) -> None:
    world.states["n2"] = state
    done = world.run(*words, "--yes", "--detach")
    assert done.exit_code == 0, done.exception
    assert ("`cs-cluster node remove n2`" in done.output) == ("n2" in world.applied[-1]) == (state == "alive")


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
        (("add", "n3", "10.77.0.14"), "there is a node n3 already"),
        (("add", "N4", "10.77.0.14"), "lower-case letters"),
        (("add", "n4", "10.77.0.14:x"), "'x' is not a port"),
        (("add", "n4", "0.0.0.0"), "other nodes cannot connect to 0.0.0.0"),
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


@pytest.mark.parametrize(
    "words", [("add", "n4", "10.77.0.14"), ("remove", "n3"), ("replace", "n3", "n4", "h")]
)
def test_during_an_upgrade_the_nodes_stay(world: World, words: tuple[str, ...]) -> None:
    world.level = Level.FIRST
    done = world.run(*words, "--yes")
    assert isinstance(done.exception, ClusterError) and not world.applied
    assert "then `cs-cluster upgrade --finish`" in str(done.exception)


def test_nothing_changes_without_a_yes(world: World) -> None:
    before = world.file.read_text()
    done = world.run("remove", "n3")
    assert isinstance(done.exception, ClusterError) and "Confirm with --yes" in str(done.exception)
    assert world.file.read_text() == before
