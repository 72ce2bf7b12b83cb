"""All replicas of one node: the interface for the shell, generations, heartbeats, and one write per turn.

Upholds the first part of rule 8: messages of an old generation are dropped, and those of a new one are
processed only once it is durable (`peer_generations`). However many groups are active, `flush` returns at
most one Write, one Publish and one SendTo per peer.

A *turn* is one iteration of the shell's event loop: some events, and then `flush`. A *bundle* is what
one node sends in one turn, and its *beat* is its sequence number, or 0 if it was not published. A bundle is
*idle* if it changes no replica; its repeats are answered from a cache (`idle_bundles`). A node's *generation*
increases at every start.

Writes are numbered, and become durable in order. A field for a *pending write* holds its number until
`written` reports it, and 0 otherwise. Times and durations are in seconds, unless their names end in `_ms`.
"""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import replace
from math import inf
from random import Random

from connserver.cluster.feature_levels import OLDEST
from connserver.protocol.ids import GroupId
from gossip.consensus.idle_bundles import IdleBundle, IdleBundles
from gossip.consensus.leases import NO_LEASE, Beats, Lease, NodeLeases
from gossip.consensus.outgoing import Outgoing
from gossip.consensus.peer_generations import PeerGenerations
from gossip.consensus.protocol import (
    FIRST_CONFIG,
    UNASKED,
    ConfigId,
    Grant,
    Prepare,
    Recover,
    RecoverResponse,
    ReplicaEffect,
    ReplicaMessage,
    ReplicaNodes,
    Write,
    new_grant,
)
from gossip.consensus.records import (
    UNKNOWN_PLACEMENT,
    DurableGroup,
    DurableNode,
    Lost,
    NodeGeneration,
    PeerGeneration,
    Phase,
)
from gossip.consensus.released import Released
from gossip.consensus.replica import Replica, ReplicaStatus
from gossip.consensus.replica_state import ReplicaTiming

GENERATION_STRIDE = 4_096
"""After losing its disk, a node continues at the next multiple of this. That skips any restarts that its
peers have not heard of, so its old messages cannot be mistaken for new ones (rule 8)."""
EARLY_HEARTBEAT = 0.8
"""After this fraction of the interval, a heartbeat is sent early if the process is awake anyway."""
ANSWERING_INTERVALS = 1.1
"""A node whose heartbeat answered a peer's waits this many intervals, so that it answers next time too."""
WAKE_WINDOW_S = 1
"""A node wakes if `ReplicaTiming.wake_submits` turns have new entries within this time."""
MAX_FLUSH_PASSES = 8
"""Flushing a group may mark it again, a few times at most."""


def _is_exempt(message: ReplicaMessage) -> bool:
    """Whether a message is accepted from any generation. A node learns its own generation from these."""
    return type(message) is Recover or (type(message) is RecoverResponse and message.nonce == UNASKED)


class ReplicaHost:
    """The replicas of one node. Every public method is an event, and takes the current time."""

    def __init__(
        self,
        node: str,
        restored: DurableNode,
        timing: ReplicaTiming,
        random: Random,
        now: float,
        boot: int = 0,
    ) -> None:
        self.replicas: dict[GroupId, Replica] = {}
        self._now = now
        self._beats = Beats()
        self.outgoing = Outgoing(timing.chunk_bytes, self._beats)
        self.node = node
        self.boot = boot
        self.cluster_id = ""
        self.level: int = OLDEST
        self.timing = self._own_timing = timing
        self._peer_timings: dict[str, tuple[int, int]] = {}  # by peer: (heartbeat_ms, suspicion_ms)
        self._tick_s = timing.tick_ms / 1000
        self.counters: Counter[str] = Counter()
        self._random = random
        self._restored = restored
        self.due = now
        """When `tick` must next be called. Events can move it forward, so read it after each flush."""
        self._last_beat = now  # when the last heartbeat was sent
        self._next_beat = now
        """When the next heartbeat is due. If `due` equals this, the two are postponed together."""
        self._woken_at = now  # `quiesce_after_ms` counts from here
        self.quiescent_until = now
        self.quiescent = False
        self._submit_times: deque[float] = deque(maxlen=timing.wake_submits)
        """The times of the latest turns with new entries; see `ReplicaTiming.wake_submits`."""
        self._grant_count = 0
        self._partial_message_at: dict[str, float] = {}  # by peer; rate-limits `on_partial_message`

        self.payload_bytes = 0
        self._marked: dict[GroupId, None] = {}
        """The groups to flush at the end of the turn, as an ordered set."""
        self._touched: set[GroupId] = set()  # changed since `take_touched`
        self._pending_acks: dict[str, IdleBundle] = {}  # by sender; sent with the next heartbeat
        self._acknowledged: list[IdleBundle] = []  # in this turn
        self._changed_leases: dict[GroupId, None] = {}  # groups whose lease must be recomputed
        self._leases = NodeLeases()
        self._idle = IdleBundles(self._note_alive)
        self._clocks_updated_at = now
        self._peers = PeerGenerations(restored.peer_generations)
        self.generation = restored.generation + 1 if restored.generation else 0
        self._known = restored.generation > 0
        """Whether `generation` is valid. With a new or damaged disk, it must be derived from the peers."""
        self._raise_write = 0
        """The pending write that raises this node's generation to `_raised_generation`, or 0."""
        self._raised_generation = 0
        self._starting = self.outgoing.write(NodeGeneration(self.generation)) if self.generation else 0
        """The pending write of this start's generation, or 0. Until it is durable, messages are dropped."""
        self._released = Released()
        for group, durable in restored.groups.items():
            if Released.holds_nothing(node, durable):
                self._released.add(group, durable)
            elif durable.placement != UNKNOWN_PLACEMENT:
                self.replicas[group] = Replica(group, self, durable, now)

    def add_group(
        self, group: GroupId, placement: ReplicaNodes, now: float, since: ConfigId = FIRST_CONFIG
    ) -> None:
        """Host a replica of a group that, as far as the caller knows, is on `placement` since `since`.

        Call this again whenever that changes; a replica with a log ignores older information. A node outside
        the configuration gets an empty learner. A group that has been reconfigured is never bootstrapped
        again (rule 9).
        """
        self._now = now
        if group not in self.replicas:
            self._add(group, placement, now, since)
        self.replicas[group].learn_config(since, placement, now)

    def _add(self, group: GroupId, placement: ReplicaNodes, now: float, since: ConfigId) -> None:
        durable = self._released.take(group) or DurableGroup(placement)
        may_have_had_log = since > FIRST_CONFIG or self._restored.damaged or group in self._restored.groups
        if not durable.era and may_have_had_log:
            durable.phase = Phase.LOST  # rules 9 and 10: its records are missing
            self.outgoing.write(Lost(group, durable.era, placement), sync=True)
        self.replicas[group] = Replica(group, self, durable, now)
        self.tick_soon()

    def adopt_peer_timing(self, peer: str, heartbeat_ms: int, suspicion_ms: int) -> None:
        """Take a peer's timing settings into account.

        They differ between nodes while they are being changed. All nodes then use the shortest heartbeat
        interval and the longest suspicion timeout.
        """
        if self._peer_timings.get(peer) == (heartbeat_ms, suspicion_ms):
            return
        self._peer_timings[peer] = heartbeat_ms, suspicion_ms
        own = self._own_timing
        timings = [(own.heartbeat_ms, own.suspicion_ms), *self._peer_timings.values()]
        shortest = min(heartbeat for heartbeat, _ in timings)
        longest = max(suspicion for _, suspicion in timings)
        if (shortest, longest) != (self.timing.heartbeat_ms, self.timing.suspicion_ms):
            self.timing = replace(self.timing, heartbeat_ms=shortest, suspicion_ms=longest)

    def set_target_config(self, group: GroupId, nodes: ReplicaNodes, now: float) -> None:
        """Set the nodes that should hold a group. Call this repeatedly, on every node with a replica.

        The primary reconfigures the group, and after a failover the next primary continues. A node that is
        removed drops its replica once that is safe (rule 16). A different target cancels the change, unless
        the reconfiguration entry has been appended.
        """
        if len(nodes) not in (1, 3) or len(set(nodes)) != len(nodes):
            raise ValueError(
                f"group {group}: its replicas must be on one node or three different ones, not {nodes}"
            )
        replica = self.replicas.get(group)
        if replica is not None:
            self._now = now
            replica.set_target(nodes, now)

    # --- from workers and the operator ---

    def attach(self, group: GroupId, after: int, now: float, state: int | None = None) -> None:
        """Attach a worker, which then receives the entries after op `after`.

        Its state includes op `state` (by default `after`, and never less) and nothing uncommitted. The caller
        must check that the state belongs to the replica's era. Rebase, or Role BACKUP sent to a worker that
        was PRIMARY, detaches the worker again.
        """
        self._now = now
        self.replicas[group].attach(after, after if state is None else state, now)

    def detach(self, group: GroupId, now: float, final_payloads: tuple[bytes, ...] = ()) -> bool:
        """Report that the worker has exited. Returns whether its replica is still the primary, in which case
        `final_payloads` are appended."""
        self._now = now
        return self.replicas[group].detach(now, final_payloads)

    def submit(
        self, group: GroupId, grant: Grant, first_op: int, payloads: tuple[bytes, ...], now: float
    ) -> None:
        """Append the worker's entries, starting at `first_op`. The reply is Committed or Refused."""
        self._now = now
        self.replicas[group].submit(grant, first_op, payloads, now)

    def request_barrier(self, group: GroupId, grant: Grant, token: int, now: float) -> None:
        """Request a quorum check. The reply is BarrierPassed, Refused, or the loss of the grant."""
        self._now = now
        self.replicas[group].request_barrier(grant, token, now)

    def archived(self, group: GroupId, op: int, now: float) -> None:
        """Report that the archive and all gateways have the contents of the entries up to `op` (rule 11)."""
        self._now = now
        self.replicas[group].archived(op, now)

    def resign(self, group: GroupId, target: str | None, now: float) -> str:
        """Start a handoff. Returns an error message, or "" on success."""
        self._now = now
        return self.replicas[group].resign(target, now)

    def drained(self, group: GroupId, grant: Grant, now: float) -> None:
        """Report that a DRAINING worker has nothing left to submit."""
        self._now = now
        self.replicas[group].drained(grant, now)

    def begin_era(
        self,
        group: GroupId,
        now: float,
        base: int | None = None,
        above: tuple[int, int] = (0, 0),
    ) -> str:
        """Start a new era of a group on this node, for `recover`. Returns an error message, or "" on success.

        Without `base`, the era starts with this replica's log, including its uncommitted entries. With
        `base`, an op that the archive has, it starts with an empty log after that op. The other replicas
        discard their logs and join, so choose the replica with the greatest (era, log_view, head).

        `above` is the greatest era and view known to any other replica or the archive. The new ones are
        greater, so that no two histories share a number and the archive accepts the new primary. The group
        stays on the nodes of its latest configuration, or moves to the target nodes if this node is only
        among those.
        """
        self._now = now
        return self.replicas[group].begin_era(now, base, above)

    def set_disk_full(self, full: bool, now: float) -> None:
        """Report that the disk has room only for view changes, or that it has room again."""
        self._now = now
        for replica in self.replicas.values():
            replica.set_disk_full(full, now)

    # --- services for replicas (documented in replica_state.Host) ---

    def drop(self, group: GroupId) -> None:
        replica = self.replicas.pop(group)
        # Without a Left record, the replica had no log. It must not tell others its configuration (rule 17).
        phase = Phase.OPEN if replica.left_write else Phase.LOST
        if replica.era:
            durable = DurableGroup(replica.placement, replica.era, replica.view, phase=phase)
            self._released.add(group, durable)
        self._idle.invalidate(group)
        self._leases.update(group, NO_LEASE)
        self._marked.pop(group, None)
        self._changed_leases.pop(group, None)
        self._touched.discard(group)

    def mark(self, group: GroupId) -> None:
        """Flush a changed group, and process its next messages even if they are repeats."""
        self._marked[group] = None
        self._touched.add(group)
        self._idle.invalidate(group)

    def mark_lease_changed(self, group: GroupId) -> None:
        self._changed_leases[group] = None

    def mark_idle(self, group: GroupId) -> None:
        self._marked[group] = None

    def note_withheld_ack(self) -> None:
        self._idle.forget_unchanged()

    def tick_soon(self) -> None:
        self.due = min(self.due, self._now + self._tick_s)

    def wake(self) -> None:
        self._woken_at = self._now
        if self.quiescent:
            self._set_quiescent(False)
            self.quiescent_until = self._now
            self._next_beat = min(self._next_beat, self._now + self.timing.heartbeat)
            for replica in self.replicas.values():
                replica.idle_until = -inf
            self.due = min(self.due, self._now + self._tick_s)

    def note_submit(self) -> None:
        self._submit_times.append(self._now)
        has_enough_submits = len(self._submit_times) == self._submit_times.maxlen
        if has_enough_submits and self._now - self._submit_times[0] <= WAKE_WINDOW_S:
            self.wake()

    def _set_quiescent(self, quiescent: bool) -> None:
        self.quiescent = quiescent
        self.count("quiesced" if quiescent else "woken")
        self._idle.heartbeats = ()  # the cached heartbeats carry the old flag

    def _may_quiesce(self, now: float) -> bool:
        after_ms = self.timing.quiesce_after_ms
        if not after_ms or now - self._woken_at < after_ms / 1000:
            return False
        return all(replica.is_settled for replica in self.replicas.values())

    @property
    def _period(self) -> float:
        """The current heartbeat interval, in seconds."""
        return self.timing.heartbeat * (self.timing.quiescent_factor if self.quiescent else 1)

    def count(self, what: str) -> None:
        self.counters[what] += 1

    def recorded(self, node: str) -> int:
        return self._peers.on_disk(node)

    def ensure_generation(self, recorded: int) -> bool:
        if self._known and recorded <= self.generation:
            return True
        if not self._raise_write:
            highest = max(recorded, self.generation)
            self._raised_generation = (highest // GENERATION_STRIDE + 1) * GENERATION_STRIDE
            self._raise_write = self.outgoing.write(NodeGeneration(self._raised_generation), sync=True)
            self.count("generations_raised")
        return False

    def distrust_disk(self) -> None:
        self.count("old_disks")
        for replica in self.replicas.values():
            replica.now = self._now
            replica.distrust_log()

    def next_grant(self, config: int, index: int) -> Grant:
        self._grant_count += 1
        return new_grant(self.generation, self._grant_count, config, index)

    def nonce(self) -> int:
        """A random number, so that a reply to an earlier process cannot match."""
        return self._random.getrandbits(63)

    # --- from peers ---

    def receive(
        self,
        sender: str,
        generation: int,
        messages: tuple[ReplicaMessage, ...],
        now: float,
        beat: int = 0,
        own: tuple[ReplicaMessage, ...] = (),
        answered: int = 0,
    ) -> None:
        """Process one bundle of a peer (see `wire.Bundle`). The shell has checked its sender."""
        # `own` is the part for this node alone, and `answered` is this node's last beat that the sender had
        # seen. A bundle with neither part still has its generation checked.
        if messages or not own:
            self._receive(sender, generation, messages, now, 0)
        if own:
            self._receive(sender, generation, own, now, answered)
        if beat and self._peers.is_current(sender, generation):
            self._beats.heard(sender, beat)
            self._align_heartbeat(sender, answered, now)
        elif sender in self._pending_acks:
            self._acknowledge([sender])

    def _align_heartbeat(self, peer: str, answered: int, now: float) -> None:
        """Send the next heartbeat early, together with the acknowledgement of a peer's.

        This wakes the nodes with one burst per interval instead of three separate timers. The others answer
        the first sender, which acknowledges them at once. They acknowledge each other with their next
        heartbeats.
        """
        if now >= self.heartbeat_from:
            self._advance_time(now, ANSWERING_INTERVALS)  # this node's heartbeat is nearly due
        elif answered != self._beats.number and self._idle.heartbeats and self._may_answer_later(peer):
            # The peer's heartbeat does not answer this node's last one, so the acknowledgement waits.
            # If both nodes sent at nearly the same time, the one with the greater name answers from now on.
            is_tie = now - self._last_beat < self._period / 4
            if is_tie and peer < self.node and self.due == self._next_beat:
                self.due = self._next_beat = self._last_beat + ANSWERING_INTERVALS * self._period
            return
        self._acknowledge(list(self._pending_acks))

    def _may_answer_later(self, peer: str) -> bool:
        """Whether the heartbeat of this peer can be acknowledged with this node's next one."""
        owed = self._pending_acks.get(peer)
        if not self.quiescent or owed is None:
            return True
        # This node's next heartbeat is a long interval away. Only a quiescent primary waits that long.
        return all(isinstance(message, Prepare) and message.quiescent for message in owed.messages)

    def _acknowledge(self, senders: list[str]) -> None:
        """Repeat the acknowledgements of their idle bundles, unless a group in one has changed since."""
        for sender in senders:
            idle = self._pending_acks.pop(sender)
            if self._idle.is_valid(sender, idle):
                self.outgoing.send_all(sender, idle.acks)
                self._acknowledged.append(idle)

    def _receive(
        self, sender: str, generation: int, messages: tuple[ReplicaMessage, ...], now: float, answered: int
    ) -> None:
        self._now = now
        if self._starting:
            return  # rule 8: this node's own generation is not durable yet
        peers = self._peers
        if peers.is_current(sender, generation):
            idle = self._idle.match(sender, messages, now)
            if idle is not None:
                self.count("quiet_bundles")
                if idle.acks:  # repeated heartbeats; `receive` decides when to acknowledge them
                    self._pending_acks[sender] = idle
                elif answered:  # repeated acknowledgements, which are lease promises too (rule 12)
                    self._extend_leases(messages, self._beats.sent_at(answered))
                return
        elif peers.is_outdated(sender, generation):
            self.count("old_generation_dropped")
            self._send_recorded_generation(sender, messages)
            messages = tuple(message for message in messages if _is_exempt(message))
        else:
            # Rule 8: hold the messages of a new generation until it is durable.
            if peers.is_new(sender, generation):
                write_number = self.outgoing.write(PeerGeneration(sender, generation))
                peers.written_by(sender, generation, write_number)
            peers.hold(sender, generation, messages)
            return
        self._dispatch(sender, messages, self._beats.sent_at(answered))

    def _extend_leases(self, messages: tuple[ReplicaMessage, ...], sent_at: float) -> None:
        for message in messages:
            replica = self.replicas.get(message.group)
            if replica is not None:
                replica.extend_lease(sent_at)

    def _send_recorded_generation(self, sender: str, messages: tuple[ReplicaMessage, ...]) -> None:
        """Answer once per bundle, so that a node with a new disk raises its generation."""
        for message in messages:
            replica = self.replicas.get(message.group)
            if replica is not None and not _is_exempt(message):
                replica.send_recorded_generation(sender, self._now)
                return

    def _dispatch(self, sender: str, messages: tuple[ReplicaMessage, ...], answered_at: float = -inf) -> None:
        """Pass messages to their replicas. `answered_at`: when the beat that they answer was sent."""
        replicas = self.replicas
        now = self._now
        all_repeated = True
        for message in messages:
            replica = replicas.get(message.group)
            if replica is None:
                self._answer_for_released(sender, message)
                continue
            is_repeat = replica.handle(sender, message, now, answered_at)
            if not is_repeat:
                all_repeated = False
        if all_repeated and messages:
            self._idle.note_unchanged(sender, messages)

    def _answer_for_released(self, sender: str, message: ReplicaMessage) -> None:
        answer = self._released.answer(sender, message, self._now, self.timing.suspicion)
        if answer is not None:
            self.count("answered_for_released")
            self.outgoing.send(sender, answer)

    def _note_alive(self, sender: str, message: ReplicaMessage, at: float, acked_at: float) -> None:
        replica = self.replicas.get(message.group)
        if replica is not None:
            replica.note_alive(sender, message, at, acked_at)

    # --- from the shell ---

    def on_partial_message(self, node: str, now: float) -> bool:
        """Handle a chunk of a long message from a peer, whose heartbeats are queued behind it.

        Returns whether a flush is needed.
        """
        if now - self._partial_message_at.get(node, -inf) < self.timing.retry:
            return False
        self._now = self._partial_message_at[node] = now
        for replica in self.replicas.values():
            replica.on_partial_message(node, now)
        return True

    def peer_down(self, node: str, now: float) -> None:
        """Report that a node's gossip process appears dead. A false report is harmless (rule 7)."""
        self._now = now
        for replica in self.replicas.values():
            replica.peer_down(node, now)

    def written(self, upto: int, now: float) -> None:
        """Report that all writes up to number `upto` are durable."""
        self._now = now
        if 0 < self._starting <= upto:
            self._starting = 0
            self.tick_soon()
        if 0 < self._raise_write <= upto:
            self._raise_write = 0
            self.generation = self._raised_generation
            self._known = True
            for replica in self.replicas.values():
                replica.last_round_at = float("-inf")  # the next Recover, with this generation, need not wait
        for sender in self._peers.written(upto):
            self._dispatch_held(sender)
        while (groups := self.outgoing.take_written_groups(upto)) is not None:
            for group in sorted(groups & self.replicas.keys()):
                self.replicas[group].written(upto, now)

    def _dispatch_held(self, sender: str) -> None:
        """Process the messages that were held until a peer's new generation was durable (rule 8)."""
        held = self._peers.release(sender)
        for replica in self.replicas.values():
            replica.peer_restarted(sender)
        for messages in held:
            self._dispatch(sender, messages)

    def tick(self, now: float) -> None:
        """Call this at `due`. Calling it earlier is harmless; a late call means that the process was
        blocked."""
        self._advance_time(now, 1)

    def _advance_time(self, now: float, periods: float) -> None:
        """Tick the replicas and send any heartbeat that is due. The next follows after `periods`
        intervals."""
        blocked_s = now - self.due - self._tick_s  # a delay of up to one tick does not count
        was_blocked = blocked_s > 0
        self._now = now
        self.due = now + self.timing.heartbeat
        self.payload_bytes = sum(replica.log.payload_bytes for replica in self.replicas.values())
        if self._starting:
            return
        if self.payload_bytes > self.timing.log_bytes:
            # Without new entries the archive reports no progress, so truncation must not wait for that.
            for replica in self.replicas.values():
                replica.truncate()
        sends_heartbeat = now >= self.heartbeat_from
        if sends_heartbeat and self.quiescent != self._may_quiesce(now):
            self._set_quiescent(not self.quiescent)
        period = periods * self._period
        # A heartbeat also ticks the replicas that are due before the next one, to save a wakeup in between.
        horizon = now + period if sends_heartbeat else now
        due_replicas = [
            replica for replica in self.replicas.values() if was_blocked or horizon >= replica.idle_until
        ]
        if due_replicas:
            self._idle.update_clocks()  # or peers that send only idle bundles would look silent
        for replica in due_replicas:
            if was_blocked:
                replica.loop_was_late(blocked_s, now)  # rule 7
            replica.tick(now)
        if sends_heartbeat:
            self._last_beat = now
            self._next_beat = now + period
            self.outgoing.publish_all(self._idle.heartbeats)
            if not self._idle.heartbeats:  # none are cached, so the replicas create them at the flush
                self._idle.begin_heartbeat()
                for replica in self.replicas.values():
                    replica.request_heartbeat()
        self.due = self._next_tick(now)

    def _postpone_heartbeat(self, now: float) -> None:
        """Postpone the next heartbeat, because the only group's published entries serve as one."""
        is_next_tick_for_heartbeat = self.due == self._next_beat
        self._last_beat = now
        self._next_beat = now + self._period
        if is_next_tick_for_heartbeat:
            self.due = self._next_beat

    @property
    def heartbeat_from(self) -> float:
        """The time from which `tick` sends heartbeats if it is called before `due`."""
        return self._last_beat + EARLY_HEARTBEAT * self._period

    def _next_tick(self, now: float) -> float:
        """When a replica, a heartbeat or truncation next needs a tick; inf if nothing does."""
        replicas = self.replicas.values()
        soon = now + self._tick_s
        due = min(
            (replica.idle_until if replica.idle_until > now else soon for replica in replicas), default=inf
        )
        needs_heartbeats = any(replica.peers or replica.learners for replica in replicas)
        needs_truncation = self.payload_bytes > self.timing.log_bytes
        if needs_heartbeats or needs_truncation:
            due = min(due, max(self._next_beat, soon))
        return due

    def take_write(self) -> Write | None:
        """Return this turn's Write, if any.

        A shell with a fast disk performs it and calls `written` before `flush`, so that the messages that
        depend on it leave in the same turn.
        """
        return self.outgoing.take_write()

    def flush(self, now: float, boot_time: float | None = None) -> list[ReplicaEffect]:
        """Return this turn's effects, to be performed in order after the result of `take_leases` is applied.

        `boot_time` comes from a clock that keeps running while the machine is suspended. It defaults to
        `now`.
        """
        self._now = now
        for _ in range(MAX_FLUSH_PASSES):
            if not self._marked:
                break
            marked, self._marked = self._marked, {}
            for group in marked:
                self.replicas[group].flush(now)
        else:
            raise AssertionError(f"groups {list(self._marked)} mark themselves for ever")
        outgoing = self.outgoing
        has_written = outgoing.has_written
        if has_written and outgoing.published and len(self.replicas) == 1:
            self._postpone_heartbeat(now)
        eventful = has_written or bool(outgoing.effects)
        if self._pending_acks and outgoing.published:  # a bundle leaves anyway, so they travel with it
            self._acknowledge(list(self._pending_acks))
        self._idle.end_turn(eventful, outgoing.published, outgoing.sent, now)
        for idle in self._acknowledged:
            idle.acked_at = now  # rule 12: the lease promise counts from when it is sent
        self._acknowledged.clear()
        if self._changed_leases:
            for group in self._changed_leases:
                self._leases.update(group, self.replicas[group].lease)
            self._changed_leases.clear()
        if has_written:
            self.due = min(self.due, now + self._period)  # to update payload_bytes
        return outgoing.take_effects(self.generation, now if boot_time is None else boot_time)

    def take_leases(self) -> dict[GroupId, Lease]:
        """Return the changed leases. Workers must see them before this turn's messages are sent (rule 12)."""
        return self._leases.take()

    # --- status ---

    def take_touched(self) -> set[GroupId]:
        """The groups that have changed since the last call."""
        touched, self._touched = self._touched, set()
        return touched

    def status(self, group: GroupId) -> ReplicaStatus:
        """The state of a group's replica as of the last turn."""
        if self._clocks_updated_at != self._now:
            self._clocks_updated_at = self._now
            self._idle.update_clocks()
        replica = self.replicas[group]
        replica.now = self._now
        return replica.describe()

    def check_invariants(self) -> None:
        self._peers.check_invariants()
        for replica in self.replicas.values():
            replica.check_invariants()
