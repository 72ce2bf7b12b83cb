"""A cluster that is controlled step by step, for directed traces, text scenarios and unit tests of the core.

Nothing happens by itself. `run` advances time and delivers the messages that are neither held nor cut;
everything else is an explicit step. Disks contain the real bytes of the log, and a write completes
immediately unless the disk is held.
"""

from __future__ import annotations

from collections import defaultdict
from random import Random
from typing import Any

from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import BarrierPassed, Committed, Deliver, Rebase, Refused, Role
from connserver.protocol.ids import GroupId
from connserver.protocol.records import asdict
from gossip.consensus.leases import Lease
from gossip.consensus.protocol import (
    FIRST_CONFIG,
    NO_GRANT,
    ConfigId,
    Entry,
    Grant,
    LogDiscarded,
    Publish,
    ReplicaAlert,
    ReplicaMessage,
    SendTo,
    SendToWorker,
    Status,
    Write,
    decode_reconfig_entry,
)
from gossip.consensus.replica import Replica
from gossip.consensus.replica_host import ReplicaHost
from gossip.consensus.replica_state import ReplicaTiming
from gossip.consensus.wire import Bundle
from gossip.consensus.worker_side import NO_CHANGE
from gossip.wal.encoding import (
    _HEADER,
    _KINDS,
    encode_record,
    lose_all,
    restore,
    segment_header,
    surviving_records,
)
from tests.simulation.machines import read_by, receive

GROUP = GroupId(0)
NAMES = ("n1", "n2", "n3")
QUIET = ("Prepare", "PrepareOk")
MAX_BUNDLES = 10_000
"""The limit on bundles delivered at one instant, far more than any exchange needs."""


class Stage:
    """Nodes with one group, by default n1, n2 and n3. The first is the primary of view 0.

    `placement` names the group's initial nodes, if those are not all.
    """

    def __init__(
        self,
        timing: ReplicaTiming | None = None,
        names: tuple[str, ...] = NAMES,
        placement: tuple[str, ...] = (),
    ) -> None:
        self.timing = timing or ReplicaTiming(tail_entries=4)
        self.names = names
        self.placement = placement or names
        self.now = 100.0
        self.random = Random(7)
        self.sets: dict[str, ReplicaHost] = {}
        self.disks: dict[str, bytes] = dict.fromkeys(names, b"")
        self.sequences = dict.fromkeys(names, 1)
        self.unwritten: dict[str, list[tuple[int, bytes]]] = {name: [] for name in self.names}
        self.slow_disks: dict[str, bool] = dict.fromkeys(names, False)
        self.in_flight: list[tuple[str, Bundle]] = []
        self.cuts: dict[tuple[str, str], bool] = {}
        self.held: dict[tuple[str, str], list[Bundle]] = {}
        self.effects: dict[str, list[Any]] = defaultdict(list)
        self.leases: dict[str, Lease] = {}
        """Of the workers, as the shell has noted them."""
        self.frozen: list[str] = []
        self.synced: dict[str, set[type]] = {name: set() for name in names}  # kinds of records
        self.truth: dict[int, Entry] = {}
        self.starts = dict.fromkeys(names, 0)
        self.lines: list[str] = []
        for name in self.names:
            self.restart(name)

    # --- nodes ---

    def restart(self, name: str, disorderly: bool = False, since: ConfigId = FIRST_CONFIG) -> None:
        """Start a node from its disk.

        `disorderly` means that the machine failed with unsynced writes. For `since`, see
        `ReplicaHost.add_group`.
        """
        data = self.disks[name]
        restored = restore([(1, data)] if data else [])
        if disorderly:
            lose_all(restored.node)
        if restored.damage or disorderly or restored.last_good_bytes == 0:
            self.sequences[name] = 1
            records = surviving_records(restored.node)
            self.disks[name] = segment_header(1) + b"".join(self._encode(name, r) for r in records)
        else:
            self.disks[name] = data[: restored.last_good_bytes]
            self.sequences[name] = restored.next_sequence
        self.starts[name] += 1
        random = Random(self.starts[name] * 10 + int(name[1]))
        fresh = ReplicaHost(name, restored.node, self.timing, random, self.now)
        fresh.level = KNOWN
        fresh.add_group(GROUP, self.placement, self.now, since)
        self.sets[name] = fresh
        self._perform(name)

    def crash(self, name: str, torn_at: type | None = None) -> None:
        """SIGKILL. Unwritten records are lost; with `torn_at`, those from the last record of that kind on."""
        for _, data in self.unwritten[name]:
            if torn_at is not None:
                surviving, is_torn = before(data, torn_at)
                self.disks[name] += surviving
                if is_torn:
                    break
        self.unwritten[name].clear()
        self.slow_disks[name] = False
        del self.sets[name]

    def leave_for(self, name: str, view: int) -> None:
        """Make a replica leave its view, as if it had the votes."""
        self.replica(name).now = self.now
        self.replica(name).leave_for(view)
        self._perform(name)

    def wipe(self, name: str) -> None:
        """Erase the disk of a node, which must be down."""
        assert name not in self.sets
        self.disks[name] = b""

    def damage(self, name: str) -> None:
        """Flip a bit in the last record of a disk; the node must be down."""
        assert name not in self.sets
        data = bytearray(self.disks[name])
        data[-1] ^= 1
        self.disks[name] = bytes(data)

    def form(self) -> None:
        """Bootstrap the group until it has a primary in view 0."""
        self.run(600)
        assert self.replica("n1").leads, self.replica("n1").describe()

    def want(self, *nodes: str) -> None:
        """Tell all nodes the group's target configuration."""
        for name in list(self.sets):
            self.sets[name].set_target_config(GROUP, nodes, self.now)
            self._perform(name)

    def replica(self, name: str) -> Replica:
        """Return the replica on this node."""
        return self.sets[name].replicas[GROUP]

    @property
    def holders(self) -> list[str]:
        """Return the running nodes that have a replica."""
        return [name for name in self.sets if GROUP in self.sets[name].replicas]

    @property
    def primary(self) -> str:
        """Return the primary of the highest view, or ""."""
        leading = [(self.replica(name).view, name) for name in self.holders if self.replica(name).leads]
        return max(leading)[1] if leading else ""

    # --- time and messages ---

    def run(self, milliseconds: int) -> None:
        """Advance time on all nodes at the same rate."""
        end = self.now + milliseconds / 1000
        while self.now < end - 1e-9:
            self.now += self.timing.tick_ms / 1000
            for name in self.names:
                if name in self.sets and name not in self.frozen and self.sets[name].due <= self.now + 1e-9:
                    self.sets[name].tick(self.now)
                    self._perform(name)
            self.deliver()

    def deliver(self) -> None:
        """Deliver all messages in flight, and those that they cause."""
        for _ in range(MAX_BUNDLES):
            if not self.in_flight:
                return
            target, bundle = self.in_flight.pop(0)
            self.arrive(target, bundle)
        raise AssertionError("the nodes answer each other without end")

    def receive(
        self, source: str, target: str, generation: int, messages: tuple[ReplicaMessage, ...]
    ) -> None:
        """Deliver these messages."""
        self.arrive(target, Bundle(source, generation, messages))

    def arrive(self, target: str, bundle: Bundle) -> None:
        """Deliver one bundle."""
        if target not in self.sets:
            return
        for message in bundle.messages + bundle.own:
            if type(message).__name__ not in QUIET:
                self.lines.append(f"{bundle.sender} > {target}: {brief(message)}")
        receive(self.sets[target], bundle, self.now)
        self._perform(target)

    def cut(self, source: str, target: str) -> None:
        """Drop all messages in this direction."""
        self.cuts[(source, target)] = True

    def isolate(self, name: str) -> None:
        """Drop all messages to and from this node."""
        for other in self.names:
            if other != name:
                self.cut(name, other)
                self.cut(other, name)

    def heal(self) -> None:
        """Remove all cuts."""
        self.cuts.clear()

    def hold(self, source: str, target: str) -> None:
        """Delay the messages in this direction until they are released."""
        self.held.setdefault((source, target), [])

    def release(self, source: str, target: str, keep: int = 0) -> None:
        """Deliver the held messages now, in order."""
        for bundle in self.held.pop((source, target), [])[keep:]:
            self.arrive(target, bundle)
        self.deliver()

    def hold_disk(self, name: str) -> None:
        """Delay the writes of this node until `write` is called."""
        self.slow_disks[name] = True

    def write(self, name: str) -> None:
        """Complete all writes of this node."""
        self.slow_disks[name] = False
        waiting, self.unwritten[name] = self.unwritten[name], []
        for upto, data in waiting:
            self.disks[name] += data
            self.sets[name].written(upto, self.now)
            self._perform(name)

    # --- the operator ---

    def begin_era(self, name: str, base: int | None = None, above: tuple[int, int] = (0, 0)) -> str:
        """Run `recover` on this node. Return the error text, or ""."""
        reason = self.sets[name].begin_era(GROUP, self.now, base, above)
        if not reason:  # committed entries that are not in this log are dropped
            log = self.replica(name).log
            self.truth = {
                op: entry
                for op, entry in self.truth.items()
                if op <= log.base or (op <= log.head and log.entry(op) == entry)
            }
            self._perform(name)
        return reason

    def problem(self, name: str) -> str:
        """Return the problem that `status` shows for this node."""
        return self.sets[name].status(GROUP).problem

    def asks_for_recovery(self, name: str) -> bool:
        """Whether this node tells both the operator and `recover` that it cannot continue by itself."""
        return "`cs-cluster recover`" in self.problem(name) and self.sets[name].status(GROUP).needs_recovery

    def waits(self, name: str) -> str:
        """Return what the reconfiguration is waiting for, as `status` shows it for this node."""
        return self.sets[name].status(GROUP).waits

    # --- the worker's side ---

    def attach(self, name: str, after: int = 0, state: int | None = None) -> None:
        """Attach a worker that is ready."""
        self.sets[name].attach(GROUP, after, self.now, state)
        self._perform(name)

    def grant(self, name: str) -> Grant:
        """Return the grant that the core considers current."""
        return self.replica(name).grant

    def submit(self, name: str, *payloads: str, grant: Grant = NO_GRANT, first_op: int = 0) -> None:
        """Submit entries, by default with the current grant and after the head."""
        replica = self.replica(name)
        first = first_op or replica.log.head + 1
        data = tuple(payload.encode() for payload in payloads)
        self.sets[name].submit(GROUP, grant or replica.grant, first, data, self.now)
        self._perform(name)

    def barrier(self, name: str, token: int, grant: Grant = NO_GRANT) -> None:
        """Ask for a read barrier."""
        self.sets[name].request_barrier(GROUP, grant or self.grant(name), token, self.now)
        self._perform(name)

    def payloads(self, name: str) -> list[str]:
        """Return the payloads in a node's log above its base."""
        log = self.replica(name).log
        return [readable(log.entry(op).payload) for op in range(log.base + 1, log.head + 1)]

    def effects_of(self, name: str, kind: type) -> list[Any]:
        """Return the effects of one type that this node's shell has received."""
        return [effect for effect in self.effects[name] if isinstance(effect, kind)]

    # --- effects ---

    def _encode(self, name: str, record: object) -> bytes:
        data = encode_record(record, self.sequences[name])  # type: ignore[arg-type]
        self.sequences[name] += 1
        return data

    def _perform(self, name: str) -> None:
        node = self.sets[name]
        effects = node.flush(self.now)
        self.leases.update((name, lease) for lease in node.take_leases().values())
        for effect in effects:
            match effect:
                case Write(records, upto, sync):
                    if sync:
                        self.synced[name].update(type(record) for record in records)
                    data = b"".join(self._encode(name, record) for record in records)
                    self.unwritten[name].append((upto, data))
                case Publish():
                    for other in self.names:
                        if other != name:
                            self._send(name, other, read_by(other, name, node.generation, effect))
                case SendTo(other):
                    self._send(name, other, read_by(other, name, node.generation, effect))
                case _:
                    output = effect.message if isinstance(effect, SendToWorker) else effect
                    self.effects[name].append(output)
                    self.lines.append(f"{name}: {brief_effect(output)}")
        node.check_invariants()
        self._check_commit(name)
        if self.unwritten[name] and not self.slow_disks[name]:
            self.write(name)

    def _send(self, source: str, target: str, bundle: Bundle) -> None:
        if (source, target) in self.held:
            self.held[(source, target)].append(bundle)
        elif not self.cuts.get((source, target)):
            self.in_flight.append((target, bundle))

    def _check_commit(self, name: str) -> None:
        if GROUP not in self.sets[name].replicas:
            return
        replica = self.replica(name)
        for op in range(replica.log.base + 1, replica.commit + 1):
            entry = replica.log.entry(op)
            known = self.truth.setdefault(op, entry)
            assert known == entry, f"{name} committed {entry} where {known} was committed before"

    def check_all_committed_is_there(self) -> None:
        """Check that no NORMAL replica lacks a committed entry."""
        most = max(self.truth, default=0)
        for name in self.holders:
            replica = self.replica(name)
            if replica.status is Status.NORMAL:
                assert replica.commit >= most, f"{name} is at {replica.commit}, op {most} was committed"


def before(data: bytes, kind: type) -> tuple[bytes, bool]:
    """Truncate a log a few bytes into its last record of a kind. Also return whether there was such a
    record.
    """
    number = {cls: number for number, cls in _KINDS.items()}[kind]
    at, last_offset = 0, -1
    while at < len(data):
        length, _, _, _, this, _ = _HEADER.unpack_from(data, at)
        if this == number:
            last_offset = at
        at += _HEADER.size + length
    return (data[: last_offset + 5], True) if last_offset >= 0 else (data, False)


def readable(payload: bytes) -> str:
    """Format a payload for a scenario's output."""
    reconfig_entry = decode_reconfig_entry(payload)
    if reconfig_entry is not None:
        return f"closing({','.join(reconfig_entry.nodes)})"
    return "nothing" if payload == NO_CHANGE else payload.decode()


def brief(message: ReplicaMessage) -> str:
    """Format a message for a scenario's output."""
    fields = asdict(message)
    for name in ("group", "era", "nonce", "placement", "seeded"):
        fields.pop(name, None)
    if "outline" in fields:
        fields["head"] = fields.pop("outline").head
    if "entries" in fields:
        fields["entries"] = (
            "".join(f"{e.op}:{readable(e.payload)} " for e in fields["entries"]).strip() or "-"
        )
    if not fields.get("promise_ms"):
        for name in ("promise_ms", "promise_view"):
            fields.pop(name, None)
    if "status" in fields:
        fields["status"] = fields["status"].value
    return f"{type(message).__name__} " + " ".join(f"{name}={value}" for name, value in fields.items())


def brief_effect(effect: Any) -> str:
    """Format an effect or a message to a worker for a scenario's output."""
    match effect:
        case Committed(_, op):
            return f"Committed {op}"
        case Deliver(_, _, first_op, payloads):
            entries = enumerate(payloads, first_op)
            return "Deliver " + " ".join(f"{op}:{readable(payload)}" for op, payload in entries)
        case Role(_, grant, role, era, view):
            return f"Role {role} view={view} era={era}{' granted' if grant else ''}"
        case Refused(_, first_op, reason, head):
            return f"Refused {reason} first_op={first_op} head={head}"
        case BarrierPassed(_, token):
            return f"BarrierPassed {token}"
        case Rebase(_, _, op):
            return f"Rebase {op}"
        case ReplicaAlert(_, text):
            return f"ReplicaAlert {text}"
        case LogDiscarded(_, era, head, by):
            return f"LogDiscarded era={era} head={head} by={by}"
    return type(effect).__name__
