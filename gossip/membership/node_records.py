"""Node records: each node describes itself in one, and gossip spreads them to all other nodes.

Only its own node changes a record. Of two records, the one with the greater (incarnation, version) is newer,
so they may arrive in any order. Anti-entropy repairs lost messages: each heartbeat lists versions that
its sender has, and a node with an older version keeps requesting the record until it has it. No I/O; times
are in monotonic seconds.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from connserver.cluster.messages import (
    NodeRecord,
    RecordVersion,
)
from connserver.cluster.states import WorkerStateName
from connserver.limits import (
    GOSSIP_RECORD_MS,
    GOSSIP_RETRY_MS,
    INCARNATION_LIMIT,
)
from connserver.protocol.ids import MAX_GROUPS, Groups
from connserver.protocol.records import replace
from gossip.consensus.protocol import LearnerStatus, Status

WORKER_STATES: Final[frozenset[WorkerStateName]] = frozenset({"serving", "ready", "loading", "gone"})
REPLICA_STATES = frozenset(status.value for status in (*Status, *LearnerStatus))


def empty_record(node: str, incarnation: int) -> NodeRecord:
    """The record of a node that has just started."""
    return NodeRecord(
        node=node,
        incarnation=incarnation,
        version=1,
        refusal="",
        positions=[],
        workers=[],
        gateways=[],
        processes=[],
        storage={},
        alerts=[],
    )


class OwnRecord:
    """This node's record. It is replaced as a whole, with a new version.

    What routes and alerts depend on is published at once; numbers that only `status` shows wait for
    GOSSIP_RECORD_MS.
    """

    def __init__(self, node: str, incarnation: int, now: float) -> None:
        self.record = empty_record(node, incarnation)
        self.deferred = False
        """Whether the last `update` was deferred, and must be repeated later."""
        self._changed_at = now

    def update(self, record: NodeRecord, now: float) -> bool:
        """Replace the record (its version is set here). Returns whether the other nodes need it at once."""
        is_urgent = record.incarnation != self.record.incarnation or _state(record) != _state(self.record)
        self.deferred = False
        if replace(record, version=self.record.version) == self.record:
            return False
        self.deferred = not is_urgent and now - self._changed_at < GOSSIP_RECORD_MS / 1000
        if self.deferred:
            return False
        self.record = replace(record, version=self.record.version + 1)
        self._changed_at = now
        return is_urgent


def _state(record: NodeRecord) -> object:
    """The part of a record that routes, states and alerts depend on."""
    return (
        record.refusal,
        [(row.group, row.era, row.view, row.status, row.ready, row.problem) for row in record.positions],
        [(row.group, row.pid, row.endpoint, row.grant, row.state, row.storage) for row in record.workers],
        [(row.plugins, row.plugin_changes) for row in record.workers],
        [(row.name, row.pid, row.endpoint) for row in record.gateways],
        record.processes,
        [(row.severity, row.about, row.text) for row in record.alerts],
        record.crashes,
        record.receives_from,
        record.settings,
        record.planned,
        record.archive,
        record.notifier,
        record.machine,
        record.task and (record.task.kind, record.task.step),
    )


class PeerRecords:
    """The newest record of every other node."""

    def __init__(self, peers: Iterable[str]) -> None:
        self._peers = frozenset(peers)
        self._asked: dict[str, tuple[float, set[str]]] = {}
        """By node: when its record was requested last, and which nodes have not answered."""
        self.records: dict[str, NodeRecord] = {}

    def versions(self) -> list[RecordVersion]:
        """The version of each record."""
        return [_version(record) for record in self.records.values()]

    def to_request(self, sender: str, versions: Iterable[RecordVersion], now: float) -> list[str]:
        """The nodes whose records to request from `sender`, which has newer ones; each once per
        GOSSIP_RETRY_MS.

        After an unanswered request, other senders are preferred. The previous one may not be receiving
        requests, or may ignore them because its cluster.toml does not list this node yet.
        """
        outdated = []
        for version in versions:
            known = self.records.get(version.node)
            if version.node not in self._peers or (known and _order(version) <= _order(known)):
                continue
            asked_at, asked = self._asked.get(version.node, (float("-inf"), set()))
            # A sender that has not answered waits twice as long, so that another one is asked first.
            intervals = 2 if sender in asked else 1
            if now - asked_at >= GOSSIP_RETRY_MS / 1000 * intervals:
                self._asked[version.node] = now, {sender} if sender in asked else asked | {sender}
                outdated.append(version.node)
        return outdated

    def receive(self, record: NodeRecord) -> bool:
        """Store a record if it is newer, and return whether it was. Raises ValueError if it is invalid."""
        fault = record_fault(record, self._peers)
        if fault:
            raise ValueError(fault)
        known = self.records.get(record.node)
        if known and _order(record) <= _order(known):
            return False
        self.records[record.node] = record
        self._asked.pop(record.node, None)
        return True

    def check_invariants(self) -> None:
        for name, record in self.records.items():
            assert name == record.node and name in self._peers
            assert not record_fault(record, self._peers)


class NodeRecords:
    """The records of all nodes: this node's `own`, and the newest known one of each of its `peers`."""

    def __init__(self, node: str, peers: Iterable[str], incarnation: int, now: float) -> None:
        self.own = OwnRecord(node, incarnation, now)
        self.peers = PeerRecords(peers)

    def by_node(self) -> dict[str, NodeRecord]:
        return {**self.peers.records, self.own.record.node: self.own.record}

    def select(self, names: Iterable[str]) -> list[NodeRecord]:
        """The known records of these nodes, each once."""
        records = self.by_node()
        return [records[name] for name in dict.fromkeys(names) if name in records]

    def versions(self, peers: Collection[str]) -> list[RecordVersion]:
        """The version of this node's record, and those of these peers' records, for heartbeats."""
        return [_version(self.own.record), *(row for row in self.peers.versions() if row.node in peers)]


def _order(record: NodeRecord | RecordVersion) -> tuple[int, int]:
    return record.incarnation, record.version


def _version(record: NodeRecord) -> RecordVersion:
    return RecordVersion(record.node, record.incarnation, record.version)


def record_fault(record: NodeRecord, peers: frozenset[str]) -> str:
    """Why a well-typed record from another node is invalid, or "".

    After a split, a valid record may name groups that this node does not know yet.
    """
    if record.node not in peers:
        return f"a record of {record.node[:40]!r}, which is not another node of this cluster"
    if not (0 < record.incarnation < INCARNATION_LIMIT and record.version):
        return f"incarnation {record.incarnation} or version {record.version} is out of range"
    workers = [row.group for row in record.workers]
    replicas = [row.group for row in record.positions]
    if any(group >= MAX_GROUPS for group in (*workers, *replicas, *(row.group for row in record.crashes))):
        return f"a partition group outside 0..{MAX_GROUPS - 1}"
    try:
        layouts = (firsts for row in record.workers for firsts in (row.groups, row.reserved))
        for layout in (record.planned, *layouts):
            if layout:
                Groups(tuple(layout))  # raises ValueError if it is invalid
    except ValueError as error:
        return str(error)
    if len(set(workers)) != len(workers):
        return "two workers of one group"
    if len(set(replicas)) != len(replicas):
        return "two replicas of one group"
    if not {row.status for row in record.positions} <= REPLICA_STATES:
        return "a replica in an unknown state"
    return "" if {row.state for row in record.workers} <= WORKER_STATES else "a worker in an unknown state"
