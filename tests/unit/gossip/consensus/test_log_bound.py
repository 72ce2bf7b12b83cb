"""The limit for the logs of a node: it is shared, and archived entries never reach it."""

from __future__ import annotations

from random import Random

import pytest

from connserver.cluster.messages import OVERLOADED, Refused
from connserver.protocol.ids import GroupId
from gossip.consensus.protocol import SendToWorker, Write
from gossip.consensus.records import DurableNode
from gossip.consensus.replica_host import ReplicaHost
from gossip.consensus.replica_state import ReplicaTiming
from tests.simulation.stage import GROUP, NAMES, Stage


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    ("log_bytes", "entry", "ops"),
    [(1 << 30, 256 << 10, 600), (1 << 30, 256 << 10, 6_000), (16 << 20, 5_000, 6_000)],
)
def test_an_archived_log_never_refuses_entries(log_bytes: int, entry: int, ops: int) -> None:
    """With the default limit and the smallest; everything is archived as soon as it has committed."""
    node = ReplicaHost("n1", DurableNode(), ReplicaTiming(log_bytes=log_bytes), Random(1), now := 100.0)
    node.add_group(GROUP, ("n1",), now)
    refused: list[Refused] = []

    def settle() -> None:
        while effects := node.flush(now):
            messages = [effect.message for effect in effects if isinstance(effect, SendToWorker)]
            refused.extend(message for message in messages if isinstance(message, Refused))
            node.written(max((e.upto for e in effects if isinstance(e, Write)), default=0), now)

    for _ in range(50):
        node.tick(now := now + 0.01)
        settle()
    node.attach(GROUP, 0, now)
    settle()
    replica, payload = node.replicas[GROUP], b"x" * entry
    for op in range(1, ops + 1):
        node.tick(now := now + 0.01)
        node.submit(GROUP, replica.grant, op, (payload,), now)
        settle()
        node.archived(GROUP, replica.commit, now)
        settle()
        assert not refused, (op, replica.archived_op, replica.log.base, replica.log.payload_bytes)
        assert replica.log.payload_bytes <= 1.25 * node.timing.tail_bytes + entry


def test_backups_keep_as_few_large_entries_as_the_primary() -> None:
    stage = Stage(ReplicaTiming(tail_bytes=100))
    stage.form()
    stage.attach("n1")
    stage.run(20)
    for op in range(1, 11):
        stage.submit("n1", "x" * 20)
        stage.run(40)
        stage.sets["n1"].archived(GROUP, op, stage.now)
    stage.run(40)
    assert [stage.replica(name).log.base for name in NAMES] == [4, 4, 4]


GROUPS = [GroupId(group) for group in range(4)]


def test_the_limit_applies_to_the_whole_node() -> None:
    """`wal_max_bytes` counts the logs of all groups. PostgreSQL is down: nothing is archived."""
    node = ReplicaHost("n1", DurableNode(), ReplicaTiming(log_bytes=1_000_000), Random(1), now := 100.0)
    refused: list[Refused] = []

    def settle() -> None:
        while effects := node.flush(now):
            messages = [effect.message for effect in effects if isinstance(effect, SendToWorker)]
            refused.extend(message for message in messages if isinstance(message, Refused))
            node.written(max((e.upto for e in effects if isinstance(e, Write)), default=0), now)

    for group in GROUPS:
        node.add_group(group, ("n1",), now)
    for _ in range(50):
        node.tick(now := now + 0.01)
        settle()
    for group in GROUPS:
        node.attach(group, 0, now)
    settle()
    for op in range(1, 100):
        node.tick(now := now + 0.01)
        for group in GROUPS:
            node.submit(group, node.replicas[group].grant, op, (b"x" * 10_000,), now)
        settle()
    assert sum(replica.log.payload_bytes for replica in node.replicas.values()) <= 1_100_000
    assert refused[0].reason == OVERLOADED
