"""What the replicas of a node produce in one turn: one write, one publish and one message per peer."""

from __future__ import annotations

from collections import Counter, deque

from connserver.protocol.ids import GroupId
from gossip.consensus.leases import Beats
from gossip.consensus.protocol import PrepareOk, Publish, ReplicaEffect, ReplicaMessage, SendTo, Write
from gossip.consensus.records import Boot, DamagedLog, NodeGeneration, PeerGeneration, Record

_RECORDS_OF_NODE = (NodeGeneration, PeerGeneration, Boot, DamagedLog)


class Outgoing:
    """The part of `ReplicaHost` that collects them."""

    def __init__(self, chunk_bytes: int) -> None:
        self._chunk_bytes = chunk_bytes
        self._records: list[Record] = []
        self._sync = False
        self._next_write = 1
        self._has_written = False
        """Whether a write was taken since the last effects."""
        self._write_groups: deque[tuple[int, frozenset[GroupId]]] = deque()
        self._published: list[ReplicaMessage] = []
        self._sent: dict[str, list[ReplicaMessage]] = {}
        self._spent: Counter[str] = Counter()
        self._effects: list[ReplicaEffect] = []
        self._beats = Beats()

    def write(self, record: Record, sync: bool = False) -> int:
        """Add a record to this turn's Write."""
        self._records.append(record)
        self._sync |= sync
        return self._next_write

    def send(self, node: str, message: ReplicaMessage) -> None:
        """Add a message to this turn's SendTo."""
        self._sent.setdefault(node, []).append(message)

    def publish(self, message: ReplicaMessage) -> None:
        """Add a message to this turn's Publish."""
        self._published.append(message)

    def reply_budget(self, node: str) -> int:
        """The payload bytes that Entries for a node may still carry: one chunk per turn, for all groups."""
        return self._chunk_bytes - self._spent[node]

    def spend_reply_budget(self, node: str, size: int) -> None:
        self._spent[node] += size

    def effect(self, effect: ReplicaEffect) -> None:
        """Add an effect for the shell; the order is kept."""
        self._effects.append(effect)

    def take_write(self) -> Write | None:
        """Return this turn's Write, if any.

        A shell with a fast disk performs it and calls `written` before `flush`, so that the messages that
        depend on it leave in the same turn.
        """
        return self._take_write() if self._records else None

    def take_effects(self, generation: int, boot_time: float) -> list[ReplicaEffect]:
        """Return all effects in the order in which to perform them. Acknowledgements ride on a publish."""
        effects: list[ReplicaEffect] = []
        if self._records:
            effects.append(self._take_write())
        acks: list[SendTo] = []
        sent: list[ReplicaEffect] = []
        for node, messages in self._sent.items():
            send_to = SendTo(node, tuple(messages), self._beats.answered(node))
            with_publish = self._published and {type(message) for message in messages} == {PrepareOk}
            (acks if with_publish else sent).append(send_to)
        if self._published:
            beat = self._beats.send(generation, boot_time)
            effects.append(Publish(tuple(self._published), beat, tuple(acks)))
            self._published = []
        if sent or acks:
            effects += sent
            self._sent = {}
            self._spent.clear()
        if self._effects:
            effects += self._effects
            self._effects = []
        self._has_written = False
        return effects

    def _take_write(self) -> Write:
        groups = frozenset(
            [record.group for record in self._records if not isinstance(record, _RECORDS_OF_NODE)]
        )
        write = Write(tuple(self._records), self._next_write, self._sync)
        self._write_groups.append((self._next_write, groups))
        self._records, self._sync = [], False
        self._next_write += 1
        self._has_written = True
        return write
