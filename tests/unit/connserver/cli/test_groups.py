"""`cs-cluster group split`: which partitions the new group gets, and what happens if something fails."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from click.testing import CliRunner, Result
from msgspec.structs import replace

from connserver.admin.nodes import groups as operations
from connserver.admin.nodes.groups import groups_after_split
from connserver.cli import groups as commands
from connserver.cluster.admin_api.status import OperationStatus, Status, WorkerUsage
from connserver.cluster.admin_api.topology import SPLIT_STEP
from connserver.cluster.release import release
from connserver.errors import ClusterError, OutcomeUnknown, Retryable
from connserver.protocol.ids import Groups, even_groups
from tests.support.admin import FakeAdmin, routing_table
from tests.support.status import cluster_status, group_status, node_status, route

HALVES = Groups((0, 32_768))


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
    """A cluster on one node, whose split advances by one step with each `status`, until it is `blocked`.

    `before` maps a command to what happens before its first execution. `now` advances by a second with
    each `status`. After the split, the primary of each group in `silent` misses that many requests.
    """

    def __init__(self) -> None:
        super().__init__()
        self.layout = self.reserved = even_groups(1)
        self.before: dict[str, Callable[[], object]] = {}
        self.step = self.splits = 0
        self.source = 0
        self.blocked = ""
        self.now = 0.0
        self.silent: Counter[int] = Counter()
        self.node = node_status("n1", version=release())

    def answer(self, command: str, arguments: dict[str, Any]) -> object:
        self.before.pop(command, lambda: None)()
        if command == "status":
            return self._advance()
        if command == "routes":
            routes = [route(group, first_partition=first) for group, first in enumerate(self.layout.firsts)]
            return routing_table(routes)
        if command == "worker.reserve":
            self.reserve(Groups(tuple(arguments["firsts"])))
        if command == "worker.usage":
            return self._usage(arguments["group"])
        return {}

    def _usage(self, group: int) -> WorkerUsage:
        if self.splits and self.silent[group]:
            self.silent[group] -= 1
            raise Retryable("this worker is a backup")
        return WorkerUsage(0, 0, 0, 0, 0, {}, {}, groups=len(self.layout))

    def reserve(self, groups: Groups) -> None:
        """Reserve as group 0 does, which ignores a repetition."""
        if groups != self.reserved:
            self.reserved, self.step = groups, 1

    def split(self) -> None:
        """Complete the reserved split."""
        self.splits += self.layout != self.reserved
        self.layout = self.reserved

    def _advance(self) -> Status:
        self.now += 1
        if self.step > SPLIT_STEP:
            self.split()
        operation = OperationStatus(
            "split", f"group {self.source}", self.step, 4, "working", self.blocked, ""
        )
        status = cluster_status(
            nodes=[self.node],
            groups=[group_status(group, ["n1"]) for group in self.layout],
            operations=[operation] if self.step else [],
        )
        if self.step and not self.blocked:
            self.step = (self.step + 1) % 5
        return status


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    cluster = Cluster()
    monkeypatch.setattr(commands, "admin", lambda context: cluster)
    cluster.clock = SimpleNamespace(monotonic=lambda: cluster.now, sleep=lambda seconds: None)
    for name in ("BUSY_TIMEOUT_S", "RETRY_INTERVAL_S", "POLL_INTERVAL_S"):
        monkeypatch.setattr(operations, name, 0.0)
    return cluster


def split(*options: str) -> Result:
    return CliRunner().invoke(commands.group_command, ["split", "0", *options])


def test_the_command_reports_each_step(cluster: Cluster) -> None:
    lines = split("--yes").output.splitlines()
    assert lines[-5:-1] == [f"split group 0, step {step} of 4: working" for step in (1, 2, 3, 4)]
    assert lines[-1].startswith("Group 0 was split. Group 1 was served after") and cluster.splits == 1


@pytest.mark.parametrize("group", [0, 1])
def test_the_pause_lasts_until_both_halves_answer_although_both_are_ready(
    cluster: Cluster, group: int
) -> None:
    cluster.silent[group] = 6
    assert json.loads(split("--yes", "--json").output)["took_ms"] == 7_000


@pytest.mark.parametrize("step", ["worker.reserve", "groups.prepare"])
def test_two_concurrent_commands_make_one_split(cluster: Cluster, step: str) -> None:
    cluster.before[step] = lambda: cluster.reserve(HALVES)
    assert json.loads(split("--yes", "--json").output)["new"] == 1 and cluster.splits == 1


def test_a_command_that_was_confirmed_too_late_splits_nothing(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commands, "confirm", lambda question, yes: (cluster.reserve(HALVES), cluster.split()))
    assert json.loads(split("--json").output)["new"] == 1
    assert cluster.splits == 1


@pytest.mark.parametrize("step", [1, 2, 3, 4])
def test_a_repeated_command_follows_the_split_in_progress(cluster: Cluster, step: int) -> None:
    cluster.reserved, cluster.step = HALVES, step
    assert json.loads(split("--json").output)["new"] == 1 and cluster.splits == 1


def test_one_group_is_split_at_a_time(cluster: Cluster) -> None:
    cluster.step, cluster.source = 2, 5
    assert "another split has finished: split group 5, step 2 of 4" in str(split("--yes").exception)


def test_an_interrupted_command_says_that_the_split_continues(cluster: Cluster) -> None:
    cluster.before["groups.prepare"] = lambda: cluster.before.update(
        status=Mock(side_effect=KeyboardInterrupt)
    )
    assert "The operation continues without this command" in split("--yes").output


def test_the_command_gives_up_on_a_blocked_split(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("connserver.admin.following.BLOCKED_TIMEOUT_S", 0.0)
    cluster.blocked = "PostgreSQL is down"
    assert "(waiting: PostgreSQL is down). The operation continues" in str(split("--yes").exception)


def test_a_split_that_the_cluster_could_not_finish_does_not_start(cluster: Cluster) -> None:
    cluster.node = replace(cluster.node, state="dead")
    assert "n1 is not running" in str(split("--yes").exception) and not cluster.step


def test_a_reservation_without_a_reply_is_retried(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(operations, "BUSY_TIMEOUT_S", 60.0)
    cluster.before["worker.reserve"] = Mock(side_effect=OutcomeUnknown("no reply"))
    assert split("--yes").exit_code == 0 and cluster.splits == 1
