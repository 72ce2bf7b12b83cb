"""Batches what the replicas of a node produce in one turn: one write, one publish, one message per peer."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable

from connserver.protocol.ids import GroupId
from gossip.consensus.leases import Beats
from gossip.consensus.protocol import PrepareOk, Publish, ReplicaEffect, ReplicaMessage, SendTo, Write
from gossip.consensus.records import Boot, DamagedLog, NodeGeneration, PeerGeneration, Record

_NODE_RECORDS = (NodeGeneration, PeerGeneration, Boot, DamagedLog)


class Outgoing:
    """The records, messages and effects of the current turn. Replicas add them, and their host takes them."""

    def __init__(self, chunk_bytes: int, beats: Beats) -> None:
        self.published: list[ReplicaMessage] = []
        self.sent: dict[str, list[ReplicaMessage]] = {}
        self.effects: list[ReplicaEffect] = []
        self.has_written = False
        """Whether this turn has produced any record, including those that `take_write` has returned."""
        self._chunk_bytes = chunk_bytes
        self._beats = beats
        self._records: list[Record] = []
        self._sync = False
        self._next_write = 1
        self._pending_writes: deque[tuple[int, frozenset[GroupId]]] = deque()
        self._spent: Counter[str] = Counter()

    def write(self, record: Record, sync: bool = False) -> int:
        """Add a record to this turn's Write, and return the number that `written` will report for it."""
        self._records.append(record)
        self._sync |= sync
        self.has_written = True
        return self._next_write

    def send(self, node: str, message: ReplicaMessage) -> None:
        """Add a message to this turn's bundle for one node."""
        self.sent.setdefault(node, []).append(message)

    def send_all(self, node: str, messages: Iterable[ReplicaMessage]) -> None:
        self.sent.setdefault(node, []).extend(messages)

    def publish(self, message: ReplicaMessage) -> None:
        """Add a message to this turn's bundle for all nodes."""
        self.published.append(message)

    def publish_all(self, messages: Iterable[ReplicaMessage]) -> None:
        self.published.extend(messages)

    def effect(self, effect: ReplicaEffect) -> None:
        """Add an effect for the shell. Their order is preserved."""
        self.effects.append(effect)

    def reply_budget(self, node: str) -> int:
        """The payload bytes that Entries for a node may still carry: one chunk per turn, for all groups."""
        return self._chunk_bytes - self._spent[node]

    def spend_reply_budget(self, node: str, size: int) -> None:
        self._spent[node] += size

    def take_write(self) -> Write | None:
        """Return the records added so far as one Write, or None if there are none."""
        if not self._records:
            return None
        groups = frozenset(
            [record.group for record in self._records if not isinstance(record, _NODE_RECORDS)]
        )
        write = Write(tuple(self._records), self._next_write, self._sync)
        self._pending_writes.append((self._next_write, groups))
        self._records, self._sync = [], False
        self._next_write += 1
        return write

    def take_written_groups(self, upto: int) -> frozenset[GroupId] | None:
        """Complete the oldest pending Write and return its groups, or None if its number is above `upto`."""
        if self._pending_writes and self._pending_writes[0][0] <= upto:
            return self._pending_writes.popleft()[1]
        return None

    def take_effects(self, generation: int, boot_time: float) -> list[ReplicaEffect]:
        """End the turn and return its effects in order. Acknowledgements ride on a publish, if any."""
        write = self.take_write()
        effects: list[ReplicaEffect] = [] if write is None else [write]
        acks: list[SendTo] = []
        direct: list[ReplicaEffect] = []
        for node, messages in self.sent.items():
            send_to = SendTo(node, tuple(messages), self._beats.answered(node))
            with_publish = self.published and {type(message) for message in messages} == {PrepareOk}
            (acks if with_publish else direct).append(send_to)
        if self.published:
            beat = self._beats.send(generation, boot_time)
            effects.append(Publish(tuple(self.published), beat, tuple(acks)))
            self.published = []
        if direct or acks:
            effects += direct
            self.sent = {}
            self._spent.clear()
        if self.effects:
            effects += self.effects
            self.effects = []
        self.has_written = False
        return effects
