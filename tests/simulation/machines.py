"""The hardware of the simulated world: nodes, their disks, and fault probabilities."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf
from random import Random

from connserver.protocol.ids import GroupId
from gossip.consensus.leases import Lease
from gossip.consensus.protocol import Publish, ReplicaMessage, SendTo, Status
from gossip.consensus.records import Record
from gossip.consensus.replica_host import ReplicaHost
from gossip.consensus.wire import Bundle
from gossip.wal.encoding import encode_record
from tests.simulation.workers import Worker


@dataclass(slots=True)
class Faults:
    """Probabilities of faults. The nemesis sets them, `World.heal` resets them."""

    loss: float = 0.0
    duplication: float = 0.0
    slow: float = 0.0
    crash_on_promise: float = 0.0
    crash_on_install: float = 0.0
    crash_on_base: float = 0.0
    crash_on_append: float = 0.0
    crash_in_recovery: float = 0.0
    crash_before_send: float = 0.0
    strike_on_early_barrier: float = 0.0


class Disk:
    """The bytes of one node's log, and its pending writes."""

    def __init__(self) -> None:
        self.data = b""
        self.sequence = 1
        self.waiting: list[tuple[int, bytes]] = []  # (write number, bytes)
        self.disorderly = False  # the machine went down, and written was not synced
        self.full_until = 0.0
        self.has_reserve = True  # so that a full disk still accepts records

    def encode(self, records: tuple[Record, ...]) -> bytes:
        parts = []
        for record in records:
            parts.append(encode_record(record, self.sequence))
            self.sequence += 1
        return b"".join(parts)

    def crash(self, random: Random, power: bool) -> bool:
        """Kill the process, keeping only part of the pending writes. Return whether a record was torn.

        With `power`, the machine fails too, and everything that was not synced is lost.
        """
        torn = False
        if power:
            self.waiting.clear()
        while self.waiting:
            _, data = self.waiting.pop(0)
            keep = random.choice((0, len(data), random.randrange(len(data) + 1)))
            self.data += data[:keep]
            if keep < len(data):
                torn = keep > 0
                break
        self.waiting.clear()
        return torn


@dataclass(slots=True)
class Node:
    """A machine with a disk, a clock, one worker per group, and a gossip process unless that is down."""

    name: str
    rate: float
    offset: float
    disk: Disk = field(default_factory=Disk)
    set: ReplicaHost | None = None
    run_id: int = 0
    paused_until: float = 0.0
    stalled_until: float = 0.0
    slept: float = 0.0
    """How far its monotonic clock lags behind its boot clock, because of suspends."""
    leases: dict[GroupId, Lease] = field(default_factory=dict)
    """The read leases in the memory that the workers share with the gossip process."""
    tick_at: float = inf
    """When the timer of the gossip process expires, by the node's clock."""
    inbox: list[Callable[[], None]] = field(default_factory=list)
    workers: dict[GroupId, Worker] = field(default_factory=dict)
    statuses: dict[GroupId, Status] = field(default_factory=dict)
    lost_disk: bool = False
    blank: bool = True  # its disk knows of no group


def read_by(receiver: str, sender: str, generation: int, effect: Publish | SendTo) -> Bundle:
    """Return what a node reads from a message that is addressed to it or broadcast."""
    if isinstance(effect, SendTo):
        return Bundle(sender, generation, (), 0, effect.messages, effect.answered)
    for ack in effect.acks:
        if ack.node == receiver:
            return Bundle(sender, generation, effect.messages, effect.beat, ack.messages, ack.answered)
    return Bundle(sender, generation, effect.messages, effect.beat)


def receive(replicas: ReplicaHost, bundle: Bundle, now: float) -> None:
    """Deliver a bundle to a node's replicas."""
    sender, generation, messages, beat, own, answered = bundle
    replicas.receive(sender, generation, messages, now, beat, own, answered)


def describe(message: ReplicaMessage) -> str:
    """Format a message for the trace."""
    name = type(message).__name__
    detail = ""
    match name:
        case "Prepare":
            detail = f"{message.prev_op}+{len(message.entries)}c{message.commit}"  # type: ignore[union-attr]
        case "PrepareOk":
            detail = f"{message.head}"  # type: ignore[union-attr]
        case "JoinView":
            detail = f"({message.log_view},{message.outline.head})"  # type: ignore[union-attr]
        case "Entries":
            detail = f"{message.prev_op}+{len(message.entries)}of{message.head}"  # type: ignore[union-attr]
        case "RecoverResponse":
            detail = f"{message.status.value} r{message.recorded}"  # type: ignore[union-attr]
    return f"{name}[g{message.group} v{message.view} {detail}]"
