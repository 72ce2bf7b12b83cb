"""The simulated cluster: virtual time, an unreliable network, disks that tear, nodes that crash.

Everything runs the real core (`gossip.consensus.replica_host`) and the real bytes of the log
(`gossip.wal.encoding`). One seed gives one trace: the only randomness is `World.random`, no set is iterated,
and no clock is read.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from hashlib import blake2b
from math import inf
from random import Random
from typing import Any

from connserver.cluster.messages import BarrierPassed, Committed
from connserver.protocol.ids import GroupId
from gossip.consensus.protocol import (
    Publish,
    ReplicaAlert,
    ReplicaEffect,
    ReplicaNodes,
    SendTo,
    SendToWorker,
    Status,
    Write,
)
from gossip.consensus.records import Append, Base, DurableNode, Install, Promise
from gossip.consensus.recovery import FIRST_ERA
from gossip.consensus.replica import Replica
from gossip.consensus.replica_host import ReplicaHost
from gossip.consensus.replica_state import ReplicaTiming
from gossip.consensus.wire import Bundle, Decoder, Encoder
from gossip.wal.encoding import lose_all, restore, segment_header, surviving_records
from tests.simulation.archive import Archive
from tests.simulation.checkers import Checkers
from tests.simulation.machines import Faults, Node, describe, read_by, receive
from tests.simulation.planner import Planner
from tests.simulation.workers import SessionLogic, Worker

TIMING = ReplicaTiming(tail_entries=12, chunk_bytes=600, log_bytes=1 << 20, handoff_ms=400)
WIRE_SHARE = 16
"""Every nth bundle is really encoded and decoded."""
LEASED = 0.8
"""The fraction of worlds with read leases."""
MAX_DRIFT = 0.024
"""With leases, clock rates differ by less than 5 %; without them, by much more."""
ALONE = 0.05
"""The fraction of worlds with one node."""
MOVING = 0.4
"""The fraction of worlds in which groups move to other nodes."""
OPERATED = 0.25
"""The fraction of worlds that may lose more disks than the protocol survives, with an operator who runs
`recover`.
"""


NOTICED = 0.7
"""The probability that a peer notices a crash through refused connections, before the suspicion timeout."""
REFUSED_S = (0.005, 0.05)
"""Time between a crash and a refused connection."""
TIMER_LATE_S = 0.0005
MACHINE_DEATHS = ("power_loss", "all")
"""The kill reasons that take down the whole machine."""


class World:
    """Nodes, links, time, and the trace."""

    def __init__(
        self, seed: int, groups: int, logic: Callable[[], SessionLogic], trace: bool = False
    ) -> None:
        self.seed = seed
        self.random = Random(seed)
        self.alone = self.draw_alone(self.random)
        self.power = self.random.random() < 0.3
        self.operated = self.alone or self.random.random() < OPERATED
        self.now = 0.0
        self.faults = Faults()
        self.coverage: Counter[str] = Counter()
        self.logic = logic
        rng = Random(f"leases {seed}")
        self.timing = self.draw_timing(rng)
        names = ("n1",) if self.alone else ("n1", "n2", "n3")
        self.placements = {
            GroupId(g): tuple(names[(g + at) % len(names)] for at in range(len(names))) for g in range(groups)
        }
        """The nodes that are to hold each group. With `moves` that changes while the world runs."""
        more = self.draw_more_nodes(Random(f"rosters {seed}"))  # recorded seeds depend on this string
        self.moves = more > 0
        self.operated &= not (self.moves and self.alone)
        names += tuple(f"n{len(names) + 1 + at}" for at in range(more))
        self.nodes = {name: self.make_node(name) for name in names}
        self.archive = Archive(self)
        self.checkers = Checkers(self)
        self.cuts: dict[tuple[str, str], bool] = {}
        self.long_cuts: set[tuple[str, str]] = set()
        """Directions in which nothing passes for long; see `LongCut`."""
        self.lines: list[str] | None = [] if trace else None
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._count = 0
        self._hash = blake2b(digest_size=8)
        self.planner = Planner(self) if self.moves else None

    def draw_timing(self, rng: Random) -> ReplicaTiming:
        """Choose the timing: read leases, the heartbeat format and quiescence are each random."""
        beats = rng.choice((TIMING, replace(TIMING, heartbeat_ms=60, suspicion_ms=180)))
        beats = replace(beats, read_leases=rng.random() < LEASED)
        quiesce_after_ms = rng.choice((0, 30, 200))
        return replace(
            beats, quiesce_after_ms=quiesce_after_ms, wake_submits=10 if quiesce_after_ms == 30 else 1
        )

    @staticmethod
    def draw_alone(random: Random) -> bool:
        """Choose whether the cluster has only one node."""
        return random.random() < ALONE

    @staticmethod
    def draw_more_nodes(rng: Random) -> int:
        """Choose the number of nodes beyond the initial placement. With 0, groups never move."""
        return rng.choice((1, 2, 2, 3, 4, 6)) if rng.random() < MOVING else 0

    def some_node(self, group: GroupId) -> str:
        """Choose a node for a client to try."""
        names = list(self.nodes)
        if self.moves:
            names = [name for name in names if group in self.nodes[name].workers] or names
        return self.random.choice(names)

    def config(self, group: GroupId) -> ReplicaNodes:
        """Return the group's current replica configuration."""
        return self.planner.config(group) if self.planner else self.placements[group]

    def is_single(self, group: GroupId) -> bool:
        """Return whether the group has a single replica, may soon have one, or had one until now."""
        if self.planner is not None and self.planner.is_single(group):
            return True
        for node in self.nodes.values():
            replica = node.set.replicas.get(group) if node.set else None
            reconfig_entry = replica.reconfig_entry if replica else None
            if replica and (
                len(replica.placement) == 1 or (reconfig_entry and len(reconfig_entry.nodes) == 1)
            ):
                return True
        return False

    # --- time ---

    def after(self, seconds: float, action: Callable[[], None]) -> None:
        """Schedule `action` after a delay."""
        self._count += 1
        heapq.heappush(self._heap, (self.now + seconds, self._count, action))

    def run_until(self, end: float, done: Callable[[], bool] = lambda: False) -> None:
        """Advance virtual time."""
        while self._heap and self._heap[0][0] <= end and not done():
            self.now, _, action = heapq.heappop(self._heap)
            action()
        if not done():
            self.now = max(self.now, end)

    def note(self, text: str) -> None:
        """Add a line to the trace."""
        line = f"{self.now:9.4f} {text}"
        self._hash.update(line.encode())
        if self.lines is not None:
            self.lines.append(line)

    @property
    def trace_hash(self) -> str:
        """A digest of the trace, which depends only on the seed."""
        return self._hash.hexdigest()

    # --- nodes ---

    def clock(self, node: Node) -> float:
        """Read this node's monotonic clock."""
        return node.offset + self.now * node.rate

    def boot_clock(self, node: Node) -> float:
        """Read the clock that leases use, which keeps running while the machine is suspended."""
        return self.clock(node) + node.slept

    def make_node(self, name: str) -> Node:
        """Create a machine."""
        rate = self.random.uniform(0.7, 1.4)
        if self.timing.read_leases:
            rate = 1 + (rate - 1.05) / 0.35 * MAX_DRIFT
        return Node(name, rate, self.random.uniform(0, 1000))

    def boot(self, node: Node) -> None:
        """Start the gossip process from what is on disk."""
        if node.set is not None:
            return
        if self.now < node.disk.full_until and not node.disk.has_reserve:
            self.after(node.disk.full_until - self.now, lambda: self.boot(node))
            return
        state = self.read_disk(node)
        node.run_id += 1
        self.note(f"{node.name} boots, generation {state.generation} damaged {state.damaged}")
        self.start(node, state)

    def read_disk(self, node: Node) -> DurableNode:
        """Read the node's durable state, repairing the log if it is damaged."""
        disk = node.disk
        restored = restore([(1, disk.data)] if disk.data else [])
        state = restored.node
        if restored.damage:
            self.coverage["damaged_disks"] += 1
        if disk.disorderly:
            self.coverage["disorderly_boots"] += 1
            lose_all(state)
        if restored.damage or disk.disorderly or not disk.data or not restored.last_good_bytes:
            disk.sequence = 1
            disk.data = segment_header(1) + disk.encode(tuple(surviving_records(state)))
        else:
            disk.data = disk.data[: restored.last_good_bytes]
            disk.sequence = restored.next_sequence
        disk.disorderly = False
        return state

    def start(self, node: Node, state: DurableNode) -> None:
        """Start the gossip process from its durable state, and start any missing workers."""
        now = self.clock(node)
        node.set = self.make_replicas(node, state, Random(self.random.getrandbits(64)), now)
        for group, placement in self.placements.items():
            if not self.moves:
                node.set.add_group(group, placement, now)
        if self.now < node.disk.full_until:
            node.set.set_disk_full(True, now)
        node.statuses = {}
        node.leases.clear()
        node.tick_at = inf
        self.set_timer(node)
        if self.planner is not None:
            self.planner.tell(node)
        for worker in node.workers.values():
            worker.gossip_restarted()
        self.staff(node)

    def make_replicas(self, node: Node, state: DurableNode, rng: Random, now: float) -> ReplicaHost:
        """Create the replication core of a starting gossip process."""
        return ReplicaHost(node.name, state, self.timing, rng, now)

    def staff(self, node: Node) -> None:
        """Ensure that each replica has one worker process."""
        assert node.set is not None
        for group in node.set.replicas:
            if group not in node.workers:
                node.workers[group] = Worker(self, node, group)
        for group in [group for group in node.workers if group not in node.set.replicas]:
            node.workers.pop(group).kill()

    def kill(self, node: Node, why: str, workers: bool = True) -> None:
        """Kill the gossip process, and by default the whole node, with SIGKILL."""
        if node.set is None:
            return
        self.note(f"{node.name} killed: {why}")
        self.coverage[f"killed_{why}"] += 1
        self._collect(node)
        if node.disk.crash(self.random, self.power and why in MACHINE_DEATHS):
            self.coverage["torn_writes"] += 1
        node.set = None
        node.run_id += 1
        node.inbox.clear()
        node.paused_until = 0.0
        if workers:
            for worker in node.workers.values():
                worker.kill()
            node.workers.clear()
        if why not in MACHINE_DEATHS:
            for other in self.nodes.values():
                self._refuse_connections(node, other)
        delay = self.random.choice((0.02, 0.1, 0.3, 1.0))
        self.after(delay, lambda: self.boot(node))

    def _refuse_connections(self, dead: Node, other: Node) -> None:
        """Let peers notice that their connections are refused while the process is down."""

        def tried() -> None:
            if dead.set is None and not self.is_cut(other.name, dead.name):
                self.report_down(dead, other)

        if other is not dead and self.random.random() < NOTICED:
            self.after(self.random.uniform(*REFUSED_S), tried)

    def report_down(self, node: Node, by: Node) -> None:
        """Make one node conclude that another's process is dead."""
        self.coverage["taken_for_dead"] += 1
        self.turn(by, by.run_id, lambda replicas, now: replicas.peer_down(node.name, now))

    def lose_disk(self, node: Node) -> None:
        """Replace the disk with an empty one."""
        self.kill(node, "disk_loss")
        node.disk.data = b""
        node.lost_disk = node.blank = True

    def fill_disk(self, node: Node, seconds: float, *, has_reserve: bool) -> None:
        """Fill the disk for a while. Without a reserve, all writes wait."""
        if self.now < node.disk.full_until:
            return
        self.note(f"{node.name} disk full for {seconds}, reserve {has_reserve}")
        self.coverage["full_disks"] += 1
        self.coverage["full_disks_without_reserve"] += not has_reserve
        node.disk.full_until, node.disk.has_reserve = self.now + seconds, has_reserve
        if not has_reserve:
            node.stalled_until = max(node.stalled_until, node.disk.full_until)
        self.turn(node, node.run_id, lambda replicas, now: replicas.set_disk_full(True, now))
        self.after(seconds, lambda: self.free_disk(node))

    def free_disk(self, node: Node) -> None:
        """Make room on the disk again."""
        node.disk.full_until = self.now
        self.turn(node, node.run_id, lambda replicas, now: replicas.set_disk_full(False, now))

    def lose_power(self, node: Node) -> None:
        """Cut the machine's power. With `process` durability, its log is untrusted afterwards."""
        self.kill(node, "power_loss")
        if not self.power:
            node.disk.disorderly = node.lost_disk = True

    def damage_disk(self, node: Node) -> None:
        """Flip a bit on the disk."""
        self.kill(node, "bit_flip")
        data = bytearray(node.disk.data)
        if len(data) > 200:
            data[self.random.randrange(60, len(data) - 100)] ^= 1 << self.random.randrange(8)
            node.disk.data = bytes(data)
            node.lost_disk = True

    def _collect(self, node: Node) -> None:
        assert node.set is not None
        self.coverage.update(node.set.counters)
        node.set.counters.clear()

    def collect(self) -> None:
        """Add the counters of running nodes."""
        for node in self.nodes.values():
            if node.set is not None:
                self._collect(node)

    def set_timer(self, node: Node) -> None:
        """Schedule the next tick of the gossip process, or move it forward after an event."""
        due, run_id = self.due(node), node.run_id
        if due == node.tick_at:
            return
        node.tick_at = due

        def end() -> None:
            if node.run_id == run_id and node.tick_at == due:
                self.turn(node, run_id, tick)

        def tick(replicas: ReplicaHost, now: float) -> None:
            node.tick_at = inf
            self.tick(node, now)

        left = max(0.0, (due - self.clock(node)) / node.rate)
        self.after(left + self.random.uniform(1e-6, TIMER_LATE_S), end)

    def due(self, node: Node) -> float:
        """Return when the gossip process needs its next tick."""
        assert node.set is not None
        return node.set.due

    def tick(self, node: Node, now: float) -> None:
        """Run the timers of the gossip process."""
        assert node.set is not None
        node.set.tick(now)

    def flush(self, node: Node, now: float) -> list[ReplicaEffect]:
        """Perform the effects of this turn of the gossip process."""
        assert node.set is not None
        effects = node.set.flush(now, self.boot_clock(node))
        self.note_leases(node)
        return effects

    def note_leases(self, node: Node) -> None:
        """Publish leases in the workers' shared memory. This must precede sending any message."""
        assert node.set is not None
        node.leases.update(node.set.take_leases())

    def turn(self, node: Node, run_id: int, action: Callable[[ReplicaHost, float], None]) -> None:
        """Handle one event in a gossip process and perform its effects. A paused process queues it."""
        if node.run_id != run_id or node.set is None:
            return
        if node.paused_until > self.now:
            if len(node.inbox) < 3_000:
                node.inbox.append(lambda: self.turn(node, run_id, action))
            return
        now = self.clock(node)
        action(node.set, now)
        self._write_at_once(node, now)
        effects = self.flush(node, now)
        node.set.check_invariants()
        self._watch_statuses(node)
        self.checkers.after_turn(node)
        if node.run_id == run_id:
            self.set_timer(node)
            self._perform(node, run_id, effects)

    def pause(self, node: Node, seconds: float) -> None:
        """Pause the process for a while, as with SIGSTOP and SIGCONT."""
        if node.set is None or node.paused_until > self.now:
            return
        self.note(f"{node.name} stopped for {seconds:.3f}")
        self.coverage["pauses"] += 1
        node.paused_until = self.now + seconds
        run_id = node.run_id

        def wake() -> None:
            if node.run_id == run_id:
                waiting, node.inbox = node.inbox, []
                for action in waiting:
                    action()

        self.after(seconds, wake)

    def suspend(self, node: Node, seconds: float) -> None:
        """Suspend the whole machine, which also stops its monotonic clock."""
        if node.set is None or node.paused_until > self.now:
            return
        self.coverage["suspensions"] += 1
        self.pause(node, seconds)
        node.offset -= seconds * node.rate
        node.slept += seconds * node.rate

    # --- effects ---

    def _perform(self, node: Node, run_id: int, effects: list[ReplicaEffect]) -> None:
        for effect in effects:
            if node.run_id != run_id:
                return
            match effect:
                case Write():
                    self._write(node, run_id, effect)
                case Publish():
                    for other in self.nodes.values():
                        if other is not node:
                            self._send(node, other, effect)
                case SendTo(name):
                    self._send(node, self.nodes[name], effect)
                case ReplicaAlert(group, text):
                    self.note(f"{node.name} g{group} ALERT {text}")
                    self.coverage["alerts"] += 1
                case SendToWorker(group, message):
                    self.to_worker(node, group, message)

    def to_worker(self, node: Node, group: GroupId, message: Any) -> None:
        """Send a message from the gossip process to its worker."""
        assert node.set is not None
        replica = node.set.replicas.get(group)
        if replica is None:
            return
        if isinstance(message, Committed):
            self.checkers.committing_primary(group, replica.era, replica.view, node.name)
        worker = node.workers.get(group)
        if worker is not None:
            worker.receive(message)
        if isinstance(message, BarrierPassed) and replica.commit < replica.log.head:
            self.coverage["early_barriers"] += 1
            if self.random.random() < self.faults.strike_on_early_barrier:
                self.after(0.001, lambda: self._strike(node))

    def _strike(self, primary: Node) -> None:
        """Prevent the commit of entries that a read has seen, after its barrier passed early."""
        for other in self.nodes.values():
            if other is not primary:
                self.cuts[(primary.name, other.name)] = self.cuts[(other.name, primary.name)] = True
                self.kill(other, "after_early_barrier")
        self.after(1.0, self.cuts.clear)

    def _write(self, node: Node, run_id: int, write: Write) -> None:
        data = node.disk.encode(write.records)
        node.disk.waiting.append((write.upto, data))
        slow = self.random.random() < self.faults.slow
        delay = self.random.uniform(0.0002, 0.001) + (self.random.uniform(0.01, 0.15) if slow else 0)
        node.stalled_until = max(node.stalled_until, self.now) + delay
        why = self._crash_cause(node, write)
        if why is not None:
            self.after(delay * self.random.random(), lambda: self._crash(node, run_id, why))
        self.after(node.stalled_until - self.now, lambda: self._written(node, run_id, write.upto))

    def _crash(self, node: Node, run_id: int, why: str) -> None:
        if node.run_id == run_id:
            self.kill(node, why)

    def take_write(self, node: Node) -> Write | None:
        """Take the records that the gossip process wants to write before it sends anything."""
        assert node.set is not None
        return node.set.take_write()

    def _write_at_once(self, node: Node, now: float) -> None:
        """Give every second process a fast disk, which completes writes before anything is sent."""
        assert node.set is not None  # so its run has an odd number
        if node.run_id % 4 == 1 and not node.disk.waiting and node.stalled_until <= self.now:
            write = self.take_write(node)
            if write is not None:
                node.disk.data += node.disk.encode(write.records)
                node.set.written(write.upto, now)
                self.coverage["written_at_once"] += 1

    def _crash_cause(self, node: Node, write: Write) -> str | None:
        faults, kinds = self.faults, {type(record) for record in write.records}
        assert node.set is not None
        recovering = any(r.status is Status.RECOVERING for r in node.set.replicas.values())
        for kind, chance, why in (
            (Install, faults.crash_in_recovery if recovering else faults.crash_on_install, "in_install"),
            (Promise, faults.crash_on_promise, "entering_view_change"),
            (Base, faults.crash_on_base, "in_truncation"),
            (Append, faults.crash_on_append, "in_append"),
        ):
            if kind in kinds and self.random.random() < chance:
                return "in_recovery" if recovering and kind is Install else why
        return None

    def _written(self, node: Node, run_id: int, upto: int) -> None:
        if node.run_id != run_id:
            return
        while node.disk.waiting and node.disk.waiting[0][0] <= upto:
            node.disk.data += node.disk.waiting.pop(0)[1]
        if self.random.random() < self.faults.crash_before_send:
            self.kill(node, "between_write_and_send")
            return
        self.turn(node, run_id, lambda s, now: s.written(upto, now))

    def _watch_statuses(self, node: Node) -> None:
        assert node.set is not None
        if self.moves:
            for group in sorted(node.statuses.keys() - node.set.replicas.keys()):
                del node.statuses[group]
                if group in node.workers:
                    node.workers.pop(group).kill()
                self.note(f"{node.name} g{group} released")
        for group, replica in node.set.replicas.items():
            if replica.status is Status.NORMAL and replica.era > FIRST_ERA:
                self._follow_era(group, replica)
            if node.statuses.get(group) is not replica.status:
                node.statuses[group] = replica.status
                self.note(
                    f"{node.name} g{group} {replica.status.value} v{replica.view} head {replica.log.head}"
                    + (f" of {','.join(replica.placement)}" if self.moves else "")
                )
        if node.lost_disk and all(s is Status.NORMAL for s in node.statuses.values()):
            node.lost_disk = False
        if node.blank and all(s is not Status.BLANK for s in node.statuses.values()):
            node.blank = False

    def _follow_era(self, group: GroupId, replica: Replica) -> None:
        """Raise the archive's era once a replica is NORMAL in a new era, as ArchiveEras does."""
        if replica.era > self.checkers.eras[group][-1].era:
            archived = self.archive.rows[group].archived_op
            lost = self.checkers.era_begun(group, replica.era, replica.log, archived)
            self.coverage["eras_that_lost"] += lost > 0
        self.archive.raise_era(group, replica.era)

    # --- network ---

    def is_cut(self, source: str, target: str) -> bool:
        """Return whether the link from one node to the other is cut."""
        return (source, target) in self.long_cuts or self.cuts.get((source, target), False)

    def _send(self, source: Node, target: Node, effect: Publish | SendTo) -> None:
        if self.is_cut(source.name, target.name):
            return
        bundle = self.carry(source, target, effect)
        copies = 2 if self.random.random() < self.faults.duplication else 1
        for _ in range(copies):
            if self.random.random() < self.faults.loss:
                self.coverage["messages_lost"] += 1
                continue
            delay = self.random.uniform(0.0001, 0.001)
            if self.random.random() < self.faults.loss / 2:
                delay += self.random.choice((0.01, 0.1, 0.5, 2.0))
            self.after(delay, lambda: self.arrive(target, bundle))

    def carry(self, source: Node, target: Node, effect: Publish | SendTo) -> Bundle:
        """Return the message as the target decodes it."""
        assert source.set is not None
        bundle = read_by(target.name, source.name, source.set.generation, effect)
        if self.random.random() * WIRE_SHARE < 1:
            assert (
                Decoder(target.name).decode(Encoder(source.name).encode(effect, bundle.generation)) == bundle
            )
        return bundle

    def arrive(self, target: Node, bundle: Bundle) -> None:
        """Deliver a message to the target's machine."""
        if target.set is None or self.is_cut(bundle.sender, target.name):
            return
        messages = bundle.messages + bundle.own
        self.note(f"{bundle.sender}>{target.name} {len(messages)}")
        if self.lines is not None:
            self.lines[-1] += " " + " ".join(describe(message) for message in messages)
        self.turn(target, target.run_id, lambda s, now: receive(s, bundle, now))

    def begin_era(
        self,
        node: Node,
        group: GroupId,
        from_archive: bool,
        above: tuple[int, int],
    ) -> None:
        """Run `recover`. If it starts from the archive, the archive rejects older eras from now on, which is
        slightly earlier than in reality.
        """

        def begin(replicas: ReplicaHost, now: float) -> None:
            if self.planner is not None:
                self.planner.tell_config(replicas, group, now)
            base = None
            if from_archive:
                self.archive.raise_era(group, above[0] + 1)
                base = self.archive.rows[group].archived_op
            reason = replicas.begin_era(group, now, base, above)
            self.note(f"{node.name} g{group} recover from {base}: {reason or 'begun'}")
            if not reason:
                self.coverage["eras_from_archive" if from_archive else "eras_from_log"] += 1

        self.turn(node, node.run_id, begin)

    def stop_changes(self) -> None:
        """Stop initiating changes to the cluster. Those in progress continue."""
        if self.planner is not None:
            self.planner.stop()

    def heal(self) -> None:
        """End all faults except long cuts, and start all nodes."""
        self.note("healed")
        self.faults = Faults()
        self.cuts.clear()
        for node in self.nodes.values():
            if self.now < node.disk.full_until:
                self.free_disk(node)
            self.boot(node)
