"""`cs-cluster group split`: which partitions the new group gets, and what happens if something fails."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest
from click.testing import CliRunner, Result

from connserver.admin import groups as operations
from connserver.admin.groups import groups_after_split
from connserver.cli import groups as commands
from connserver.cluster.admin_api.status import RoutingTable
from connserver.cluster.feature_levels import FeatureLevel
from connserver.errors import AwaitingSplit, ClusterError, OutcomeUnknown
from connserver.protocol.ids import Groups, even_groups
from tests.support.admin import FakeAdmin
from tests.support.status import cluster_status, process_status, route


def test_the_new_group_gets_the_upper_half() -> None:
    groups = groups_after_split(groups_after_split(even_groups(1), 0), 0)
    assert groups == Groups((0, 32_768, 16_384))
    assert [groups.partitions(group) for group in groups] == [(0, 16_383), (32_768, 65_535), (16_384, 32_767)]


def test_a_group_that_cannot_be_split_is_refused() -> None:
    with pytest.raises(ClusterError, match="the groups are 0 to 1"):
        groups_after_split(even_groups(2), 2)
    with pytest.raises(ClusterError, match="only one partition"):
        groups_after_split(Groups((0, 1)), 0)


class Cluster(FakeAdmin):
    """A cluster on one node. `before` maps a command to what happens before its first execution.

    `states` has the state of each group that is not ready.
    """

    def __init__(self) -> None:
        super().__init__()
        self.layout = even_groups(1)
        self.before: dict[str, Callable[[], object]] = {}
        self.states: dict[int, str] = {}
        self.splits = 0
        self.new_worker = process_status("w-n1-1", reason="reworded", reason_code=AwaitingSplit.code)

    def answer(self, command: str, arguments: dict[str, Any]) -> object:
        self.before.pop(command, lambda: None)()
        if command == "status":
            return cluster_status(
                level=FeatureLevel.SPLIT, processes=[] if self.splits else [self.new_worker]
            )
        if command == "routes":
            routes = [
                route(group, first_partition=first, state=self.states.get(group, "ready"), replicas=["n1"])
                for group, first in enumerate(self.layout.firsts)
            ]
            return RoutingTable(routes, version=1)
        if command == "worker.divide":
            self.split(Groups(tuple(arguments["firsts"])))
            return {"group": 1}
        return {}

    def split(self, groups: Groups) -> None:
        """Split as a worker does, which ignores a split that has already happened."""
        if groups != self.layout:
            self.layout = groups
            self.splits += 1


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    cluster = Cluster()
    monkeypatch.setattr(commands, "admin", lambda context: cluster)
    for name in ("PREPARE_TIMEOUT_S", "BUSY_TIMEOUT_S", "SERVING_TIMEOUT_S", "RETRY_INTERVAL_S"):
        monkeypatch.setattr(operations, name, 0.0)
    return cluster


def split(*options: str) -> Result:
    return CliRunner().invoke(commands.group_command, ["split", "0", *options])


@pytest.mark.parametrize("step", ["worker.reserve", "groups.prepare", "worker.divide"])
def test_two_concurrent_commands_make_one_split(cluster: Cluster, step: str) -> None:
    cluster.before[step] = lambda: cluster.split(Groups((0, 32_768)))
    assert json.loads(split("--yes", "--json").output)["new"] == 1 and cluster.splits == 1


def test_a_command_that_was_confirmed_too_late_splits_nothing(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commands, "confirm", lambda question, yes: cluster.split(Groups((0, 32_768))))
    assert "another command has divided a group meanwhile" in str(split().exception) and cluster.splits == 1


def test_the_split_waits_until_the_new_worker_is_prepared(cluster: Cluster) -> None:
    cluster.new_worker = process_status("w-n1-1", reason="PostgreSQL is down")
    assert "group 1 has no workers yet" in str(split("--yes").exception) and cluster.splits == 0


def test_a_prepared_worker_of_the_previous_release_is_recognized(cluster: Cluster) -> None:
    reason = "its objects are loaded, and it waits until group 0 is divided"
    cluster.new_worker = process_status("w-n1-1", reason=reason)
    assert split("--yes").exit_code == 0 and cluster.splits == 1


def test_after_the_split_the_command_must_not_be_repeated(cluster: Cluster) -> None:
    cluster.states[1] = "starting"
    assert "The rest happens by itself" in str(split("--yes").exception) and cluster.splits == 1


def test_a_split_without_a_reply_is_retried(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.before["worker.divide"] = Mock(side_effect=OutcomeUnknown("no reply"))
    assert "Repeat this command only if `cs-cluster status` has no group 1" in str(split("--yes").exception)
    monkeypatch.setattr(operations, "BUSY_TIMEOUT_S", 60.0)
    cluster.before["worker.divide"] = Mock(side_effect=OutcomeUnknown("no reply"))
    assert split("--yes").exit_code == 0 and cluster.splits == 1
