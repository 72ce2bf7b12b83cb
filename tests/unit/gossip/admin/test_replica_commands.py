"""Handoff and `recover` on one node, and when they are refused."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from connserver.cluster.admin_api.base import to_document
from connserver.cluster.admin_api.recovery import (
    ArchiveFailed,
    ArchiveTaken,
    GroupArchive,
    Pending,
    WorldArchive,
)
from connserver.cluster.admin_api.server import Handlers, parse_request
from connserver.cluster.messages import GroupPosition
from connserver.errors import ClusterError, Retryable, TemporaryRefusal
from connserver.protocol.ids import GroupId
from gossip.admin.replica_commands import ReplicaCommands
from gossip.consensus.protocol import ConfigId, Status
from gossip.consensus.replica import ReplicaStatus
from tests.support.cluster_state import NAMES, cluster_state, group_archive, row

REPLICA = ReplicaStatus(
    group=GroupId(0),
    era=1,
    view=3,
    log_view=3,
    status=Status.NORMAL,
    primary="n1",
    head=12,
    commit=10,
    base=2,
    archived_op=8,
    worker_ready=True,
    placement=NAMES,
    problem="",
)


class Story:
    """Node n1, with `replica` of group 0, which knows `rows` of all nodes."""

    def __init__(self) -> None:
        self.replica: ReplicaStatus | None = REPLICA
        self.rows: dict[str, GroupPosition] = {name: row() for name in NAMES}
        self.archive: GroupArchive | Pending | ArchiveFailed = group_archive(era=1, view=3, op=8)
        self.done: list[tuple[Any, ...]] = []
        self.refusal = ""
        self._commands = Handlers(
            *ReplicaCommands("n1", lambda: cluster_state(self.rows), self, self).handlers()
        )

    def state(self, group: int) -> GroupArchive | Pending | ArchiveFailed:
        return self.archive

    def world(self) -> WorldArchive:
        return WorldArchive([], "", 0.0, 1)

    def take_over(self, owner: str | None, empty: list[int], back: bool = False) -> ArchiveTaken:
        self.done.append(("take_over", owner, empty, back))
        return ArchiveTaken()

    def status(self, group: int) -> ReplicaStatus | None:
        return self.replica

    def resign(self, group: int, target: str | None) -> str:
        self.done.append(("resign", group, target))
        return self.refusal

    def learn_config(self, group: int, since: ConfigId, nodes: tuple[str, ...]) -> None:
        self.done.append(("learn_config", group, since, nodes))

    def begin_era(self, group: int, base: int | None, above: tuple[int, int]) -> str:
        self.done.append(("begin_era", group, base))
        if self.replica is not None and not self.refusal:
            self.replica = replace(self.replica, era=max(self.replica.era, above[0]) + 1)
        return self.refusal

    def order(self, command: str, **arguments: Any) -> Any:
        return self._commands.run(parse_request(command, arguments, group=0), 0.0)

    def lose(self, *names: str) -> None:
        self.rows |= {name: row("recovering") for name in names}


@pytest.fixture
def story() -> Story:
    return Story()


def test_a_handoff_to_any_or_to_a_given_node(story: Story) -> None:
    assert story.order("failover") == {"group": 0, "from": "n1", "view": 3}
    story.order("failover", to="n3")
    assert story.done == [("resign", 0, None), ("resign", 0, "n3")]


def test_an_impossible_handoff_is_refused(story: Story) -> None:
    with pytest.raises(ClusterError, match="n1 is already the primary of group 0"):
        story.order("failover", to="n1")
    with pytest.raises(ValueError, match="`to` must be a string of 1 to 256"):
        story.order("failover", to=3)
    story.refusal = TemporaryRefusal("no worker is ready")
    with pytest.raises(Retryable):
        story.order("failover")
    story.refusal = "n9 is not another replica"
    with pytest.raises(ClusterError, match="n9 is not another replica"):
        story.order("failover", to="n9")
    story.replica = replace(REPLICA, placement=("n1",))
    with pytest.raises(ClusterError, match="has only one replica, on n1"):
        story.order("failover")
    story.replica = None
    with pytest.raises(ClusterError, match="n1 has no replica of group 0 yet"):
        story.order("failover")


def test_look_returns_the_state_of_the_replica_and_the_archive(story: Story) -> None:
    assert story.order("recover.look") == {
        "node": "n1",
        "era": 1,
        "view": 3,
        "log_view": 3,
        "status": "normal",
        "head": 12,
        "commit": 10,
        "base": 2,
        "problem": "",
        "needs_recovery": False,
        "archive": to_document(story.archive),
    }


def test_no_new_era_while_a_majority_has_the_log(story: Story) -> None:
    story.lose("n3")
    with pytest.raises(ClusterError, match=r"a majority of group 0 has its log \(n1, n2\)"):
        story.order("recover.begin")
    with pytest.raises(ClusterError, match="nothing to recover"):
        story.order("recover.begin", archive=True)
    assert story.done == []


def test_a_new_era_with_the_remaining_log(story: Story) -> None:
    story.lose("n2", "n3")
    assert story.order("recover.begin") == {"group": 0, "node": "n1", "era": 2}
    assert story.done == [("begin_era", 0, None)]


def test_a_node_is_told_where_the_group_is(story: Story) -> None:
    story.lose("n2", "n3")
    story.order("recover.begin", roster=[1, 2, ["n1"]])
    assert story.done == [("learn_config", 0, (1, 2), ("n1",)), ("begin_era", 0, None)]
    for roster in (
        [1, 2],
        [1, 2, []],
        [1, -2, ["n1"]],
        [1, 2, ["n1", 7]],
        [1, 2, ["n1", "n2"]],
        [1, 2, ["n1", "n1"]],
    ):
        with pytest.raises(ValueError, match="`roster` must be an era, a number and one or three nodes"):
            story.order("recover.begin", roster=roster)


def test_a_new_era_from_a_log_does_not_need_the_archive(story: Story) -> None:
    story.lose("n2", "n3")
    story.archive = ArchiveFailed("no connection")
    assert story.order("recover.begin")["era"] == 2
    with pytest.raises(ClusterError, match="cannot be read: no connection"):
        story.order("recover.begin", archive=True)


def test_a_new_era_from_the_archive_when_no_log_is_left(story: Story) -> None:
    story.lose(*NAMES)
    story.replica = replace(REPLICA, status=Status.RECOVERING, head=0, commit=0, base=0)
    story.archive = Pending()
    assert story.order("recover.begin", archive=True) == {"state": "asked"}
    assert story.order("recover.begin") == {"state": "asked"}, "a log is compared with it, too"
    story.archive = group_archive(era=1, view=3, op=70)
    assert story.order("recover.begin", archive=True)["era"] == 2
    assert story.done == [("begin_era", 0, 70)]


def test_a_new_era_from_an_archive_that_is_ahead_of_the_log(story: Story) -> None:
    story.archive = group_archive(era=1, view=3, op=99)
    with pytest.raises(ClusterError, match="nothing to recover"):
        story.order("recover.begin")
    assert story.order("recover.begin", archive=True)["era"] == 2
    assert story.done == [("begin_era", 0, 99)]


def test_a_late_start_of_a_restored_group_does_not_supersede_an_earlier_one(story: Story) -> None:
    story.lose("n2", "n3")
    story.archive = group_archive(era=4, view=0, op=99)
    with pytest.raises(ClusterError, match="era 3 of group 0 has already begun"):
        story.order("recover.begin", archive=True, era=3)
    assert story.order("recover.begin", archive=True, era=4)["era"] == 4
    with pytest.raises(ClusterError, match="era 4 of group 0 has already begun"):
        story.order("recover.begin", archive=True, era=4)
    assert story.done == [("begin_era", 0, 99)]


def test_no_number_of_an_era_is_used_twice(story: Story) -> None:
    story.lose(*NAMES)
    story.archive = group_archive(era=4, view=0, op=99)
    with pytest.raises(ClusterError, match=r"era 4\) does not match the log of n1"):
        story.order("recover.begin")
    assert story.order("recover.begin", archive=True)["era"] == 5
    story.replica, story.archive = REPLICA, ArchiveFailed("down")
    assert story.order("recover.begin", above=[7, 2])["era"] == 8
    with pytest.raises(ValueError, match="`above`"):
        story.order("recover.begin", above=[-1, 0])


@pytest.mark.parametrize(
    ("view", "op", "fits"), [(9, 10, True), (9, 11, False), (3, 12, True), (3, 13, False), (2, 12, True)]
)
def test_an_era_continues_with_a_log_only_if_it_contains_the_archive(
    story: Story, view: int, op: int, fits: bool
) -> None:
    story.lose("n2", "n3")
    story.archive = group_archive(era=1, view=view, op=op)
    if fits:
        assert story.order("recover.begin")["era"] == 2
    else:
        with pytest.raises(ClusterError, match="does not match"):
            story.order("recover.begin")


def test_the_archive_of_another_cluster_is_taken_over_first(story: Story) -> None:
    story.lose("n2", "n3")
    story.archive = group_archive(era=1, view=3, op=8, is_foreign=True)
    assert story.order("recover.begin") == {"state": "asked"}
    assert story.order("recover.take", owner="b" * 16, empty=[0]) == {"state": "taken"}
    assert story.order("recover.take", owner=None, empty=[], back=True) == {"state": "taken"}
    assert story.done == [("take_over", "b" * 16, [0], False), ("take_over", None, [], True)]
    for wrong in ({"owner": "demo", "empty": []}, {"owner": 7, "empty": []}, {"owner": "", "empty": ["0"]}):
        with pytest.raises((ClusterError, ValueError), match="must be"):
            story.order("recover.take", **wrong)


def test_a_majority_has_a_log_that_is_older_than_the_archive_was(story: Story) -> None:
    """The archive was emptied for this log, and workers have states of the later era."""
    assert story.order("recover.begin", above=[2, 3])["era"] == 3


def test_a_refusal_of_the_replica_is_returned(story: Story) -> None:
    story.lose("n2", "n3")
    story.refusal = "group 0: n1 holds no log of it"
    with pytest.raises(ClusterError, match="holds no log of it"):
        story.order("recover.begin")
