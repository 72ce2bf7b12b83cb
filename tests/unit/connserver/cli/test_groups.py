"""`cs-cluster group split`: which partitions the new group gets, and what happens if something fails."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest
from click.testing import CliRunner, Result

from connserver.cli import groups as module
from connserver.cli.groups import divided, group_command
from connserver.cluster.feature_levels import Level
from connserver.errors import OUTCOME_UNKNOWN, PREPARED, ClusterError
from connserver.protocol.ids import Groups, even_groups


def test_the_new_group_gets_the_upper_half() -> None:
    groups = divided(divided(even_groups(1), 0), 0)
    assert groups == Groups((0, 32_768, 16_384))
    assert [groups.partitions(group) for group in groups] == [(0, 16_383), (32_768, 65_535), (16_384, 32_767)]


def test_a_group_that_cannot_be_divided_is_refused() -> None:
    with pytest.raises(ClusterError, match="the groups are 0 to 1"):
        divided(even_groups(2), 2)
    with pytest.raises(ClusterError, match="only one partition"):
        divided(Groups((0, 1)), 0)


class World:
    """A cluster on one node. `before`: command → what happens before its first execution.

    `states`: those of the groups, as far as they are not "ready".
    """

    def __init__(self) -> None:
        self.groups = even_groups(1)
        self.before: dict[str, Callable[[], object]] = {}
        self.states: dict[int, str] = {}
        self.divisions = 0

    def __enter__(self) -> World:
        return self

    def __exit__(self, *exception: object) -> None:
        pass

    def ask(self, command: str, **arguments: Any) -> Any:
        self.before.pop(command, lambda: None)()
        if command == "worker.divide":
            self.split(Groups(tuple(arguments["firsts"])))
        waiting = (
            [] if self.divisions else [{"role": "worker", "name": "w-n1-1", "reason": PREPARED.format(0)}]
        )
        routes = [
            {"group": group, "state": self.states.get(group, "ready"), "replicas": ["n1"]}
            for group in self.groups
        ]
        return {"level": Level.SPLIT, "processes": waiting, "routes": routes}

    def split(self, groups: Groups) -> None:
        """What a worker does: nothing if the groups are these already."""
        if groups != self.groups:
            self.groups = groups
            self.divisions += 1


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> World:
    world = World()
    monkeypatch.setattr(module, "load", Mock())
    monkeypatch.setattr(module, "admin", lambda context: world)
    monkeypatch.setattr(module, "next_ports", lambda config, group: {})
    monkeypatch.setattr(module, "refuse_blocked_ports", lambda config, group, nodes: None)
    for name in ("PREPARED_S", "DIVIDED_S", "SERVED_S", "AGAIN_S"):
        monkeypatch.setattr(module, name, 0.0)
    return world


def split(*more: str) -> Result:
    return CliRunner().invoke(group_command, ["split", "0", *more])


def fail(error: str) -> Callable[[], object]:
    return Mock(side_effect=ClusterError(error))


@pytest.mark.parametrize("moment", ["worker.reserve", "groups.prepare", "worker.divide"])
def test_two_commands_at_the_same_moment_make_one_division(world: World, moment: str) -> None:
    world.before[moment] = lambda: world.split(Groups((0, 32_768)))
    done = split("--yes", "--json")
    assert json.loads(done.output)["new"] == 1 and world.divisions == 1


def test_a_command_that_was_confirmed_too_late_divides_nothing(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "confirm", lambda question, yes: world.split(Groups((0, 32_768))))
    done = split()
    assert "another command has divided a group meanwhile" in str(done.exception) and world.divisions == 1


def test_after_the_division_the_command_must_not_be_repeated(world: World) -> None:
    world.states[1] = "starting"
    done = split("--yes")
    assert "The rest happens by itself" in str(done.exception) and world.divisions == 1


def test_a_division_without_an_answer_is_asked_for_again(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.before["worker.divide"] = fail(OUTCOME_UNKNOWN)
    done = split("--yes")
    assert "Repeat this command only if `cs-cluster status` has no group 1" in str(done.exception)
    monkeypatch.setattr(module, "DIVIDED_S", 60.0)
    world.before["worker.divide"] = fail(OUTCOME_UNKNOWN)
    assert split("--yes").exit_code == 0 and world.divisions == 1
