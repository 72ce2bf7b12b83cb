"""The primary role of a worker: connects the group to its input streams, its log and the archive.

`receive` executes input. At the end of each event loop iteration, `_end_loop_turn` submits the changes to the
log, and once they have committed, `_release` sends the outputs. Meanwhile further changes accumulate in one
turn (group commit). No request waits on a timer: batches form only while a commit is in flight or the process
is busy.

Invariant: outputs, outbox messages, cursors, archived images and snapshots are sent only after their entry
has committed. `early_outputs` has the exception.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import inf
from typing import Any, Protocol

from connserver import telemetry
from connserver.cluster.admin_api.base import to_document
from connserver.cluster.admin_api.topology import GroupSplit
from connserver.cluster.messages import (
    AdminReply,
    Cause,
    Image,
    OpenStream,
    OutboxBatch,
    Refused,
    RequestKind,
    Requests,
)
from connserver.errors import TRY_AGAIN, ClusterError, Retryable
from connserver.limits import ENTRY_BYTES
from connserver.protocol.ids import Groups
from partition.group import Group
from partition.kernel.turn import TURN_BYTES, Turn
from partition.objects.tables.image_tables import ImageSnapshot
from partition.serving.commands.waiting_commands import COMMAND_WAIT_S, WaitingCommand
from partition.serving.commit_queue import CommitQueue, Released
from partition.serving.committed_outbox import CommittedOutbox, OutboxByGroup
from partition.serving.drain import Drain, DrainReason, DrainStage
from partition.serving.early_outputs import EarlyOutputs
from partition.serving.end_of_turn import EndOfTurn
from partition.serving.entry_encoding import EntryEncoder, causes_of
from partition.serving.gateway_outputs import GatewayOutputs
from partition.serving.inbound_streams import WORK, InboundStream, InboundStreams, source_of
from partition.serving.intake import Intake
from partition.serving.retained_outputs import Receipts, RetainedOutputs
from partition.serving.slice_queue import SlicedInput, SliceQueue
from partition.serving.split_attempts import SplitAttempts
from partition.serving.tick_timer import TickTimer

TICK_S = 0.02
"""The tick interval while timed work is suspended."""

SHARE_TICK_INTERVALS = 1.2
"""New timed work, such as sending a change, waits for the next tick if that is due within this many send
intervals (60 ms by default).
"""

TICK_BATCH_S = 0.025
"""While more rooms are due, the outputs of ticks gather for at most this long, so that they share one commit
and one wake-up of each gateway. A call that arrives meanwhile sends them at once, with its reply."""

UNAWAITED_S = 0.11
"""While a world ticks, changes that nobody awaits gather for at most this long. Players see them only in the
next frames, whose commit they share."""

ARCHIVED_REPORT_INTERVAL_S = 0.2
"""Minimum time between two messages that tell the log which entries it can drop."""

log = telemetry.get_logger(__name__)

Deliver = Callable[[OutboxByGroup], None]
"""Sends committed outbox messages to other groups."""

OnSnapshot = Callable[[int, Iterable[Image]], None]
"""Receives the complete committed state and its op."""


class Loop(Protocol):
    """The part of an event loop that a primary uses."""

    def time(self) -> float: ...
    def call_soon(self, callback: Callable[[], object]) -> Any: ...
    def call_later(self, delay: float, callback: Callable[[], object]) -> Any: ...


class Log(Protocol):
    """The group's log, under this worker's grant."""

    def submit(self, first_op: int, payloads: list[bytes]) -> None: ...
    def request_barrier(self, token: int) -> None: ...
    def drained(self) -> None: ...
    def archived(self, op: int) -> None: ...
    def reply(self, reply: AdminReply) -> None: ...


class Archive(Protocol):
    """The part of the archiver that a primary uses."""

    @property
    def archived_op(self) -> int: ...
    def add(self, op: int, images: list[Image], causes: list[Cause] | None) -> None: ...


class Primary:
    """Executes a group's input under one grant.

    `applied` is the committed op that the group's state reflects. `split_off()` returns `Backup.split_off`.
    """

    def __init__(
        self,
        loop: Any,
        *,
        group: Group,
        streams: InboundStreams,
        view: int,
        applied: int,
        archive: Archive,
        intake: Intake,
        log: Log,
        retained: RetainedOutputs,
        receipts: Receipts,
        set_reading: Callable[[bool], object],
        deliver: Deliver,
        has_lease: Callable[[], bool] = lambda: False,
        split_off: Callable[[], ImageSnapshot] = ImageSnapshot,
    ) -> None:
        self.group = group
        self._split_off = split_off
        self.queue = CommitQueue(applied, applied, has_lease)
        self._early_outputs = EarlyOutputs(group, self.queue)
        self._drain: Drain | None = None
        self._encoder = EntryEncoder()
        self._loop: Loop = loop
        self.streams = streams
        self._view = view
        self._archive = archive
        self._intake = intake
        self._log = log
        self._set_socket_reading = set_reading
        self._deliver = deliver
        self._postponed: list[Callable[[], None]] = []
        """Actions of `when_active` during a handoff; they run if it is cancelled."""
        self._committed_work: deque[Callable[[], None]] = deque()
        """The `Turn.after_commit` functions that have yet to start."""
        self._snapshots: list[tuple[int, ImageSnapshot, OnSnapshot]] = []
        """The snapshots that await the commit of their op, oldest first."""
        self._committed_outbox = CommittedOutbox(group.outbox)
        self._stopped = False
        self._archived = 0
        """The last op that was reported to the log as no longer needed, at the time `_archived_at`."""
        self._archived_at = loop.time()
        self._flush = EndOfTurn(loop.call_soon, self._end_loop_turn)
        self._requests = intake.queue
        self._next_slice = EndOfTurn(loop.call_soon, self._run_queued)
        self._slices = SliceQueue(
            loop.call_soon, self._set_reading, self._flush.mark, self._drain_if_requested
        )
        self._gateways = GatewayOutputs(
            group,
            streams,
            self.queue,
            retained,
            receipts,
            view=view,
            clock=intake.clock,
            end_turn=self._end_turn,
            now=loop.time(),
        )
        self._splits = SplitAttempts(
            loop,
            group,
            self.queue,
            self._slices,
            self._gateways,
            ask=self._ask_for_confirmations,
            reply=log.reply,
        )
        self._batch_began_at = inf
        """When the current batch of ticks began, or infinity outside one; see TICK_BATCH_S."""
        self._turn_began_at = loop.time()
        group.sync.initial_state_rates.begin(self._intake.clock())
        self._ticks = TickTimer(loop, group, self._tick)

    # --- input ---

    def hears(self, identity: bytes) -> None:
        """Record that a chunk of a long message from a gateway or another worker has arrived."""
        self.streams.hears(identity, self._loop.time())

    def receive(self, identity: bytes, message: Any) -> None:
        """Handle a message from a gateway or another worker.

        During a handoff, input is dropped. Its sender repeats it to the next primary, or here if the handoff
        is cancelled.
        """
        if self.draining and isinstance(message, (OpenStream, *WORK)):
            return
        now = self._loop.time()
        if self._splits.pending is not None and isinstance(message, WORK):
            self.streams.acknowledged_by(identity, message, now)
            return
        if isinstance(message, OpenStream):
            # Behind the previous stream's requests, so that none of them starts while its copy is on its way.
            self._slices.execute(partial(self._open, identity, message))
            return
        work = self.streams.receive(identity, message, now)
        if work is None:
            if self._gateways.resending and not self._slices:
                self._gateways.end_resending(self._requests.needs)
            return
        stream, items = work
        if isinstance(items, OutboxBatch):
            self._outbox_messages(stream, items)
            return
        resent = self._gateways.resending.get(stream.boot)
        if resent is not None and resent.is_complete:
            resent = None
        if self.queue.overloaded:
            refusals, items = self._intake.refuse(stream.boot, items, resent)
            # Refusals do not depend on executed entries, so they are sent at once.
            self.streams.outputs(refusals, self._view, self.queue.commit, now)
        runs_before = self.group.dispatcher.runs
        size_before = self.group.turn.size
        self._slices.execute(self._intake.requests(stream.boot, items, self._end_turn, resent))
        if self._batch_began_at < inf and self._were_only_queued(items, runs_before, size_before):
            return
        self._flush.mark()

    def _were_only_queued(self, items: Requests, runs: int, size: int) -> bool:
        """Whether these were inputs that now wait for their ticks. They need not end a batch of ticks."""
        group = self.group
        has_results = group.dispatcher.runs != runs or group.turn.size != size or group.input_replies.receipts
        return not has_results and items.kinds.count(RequestKind.INPUT) == len(items.kinds)

    def _execute(self, run_slice: SlicedInput) -> None:
        self._slices.execute(run_slice)
        self._flush.mark()

    def _may_execute(self) -> bool:
        return not (self._stopped or self.draining or self._splits.pending or self.queue.overloaded)

    def _run_queued(self) -> None:
        """After a handoff or a split, the gateways resend what is still queued."""
        if self._may_execute():
            self._intake.run_queued(self._end_turn)
            self._flush.mark()

    def _set_reading(self, reading: bool) -> None:
        self.streams.set_reading(reading, self._loop.time())
        self._set_socket_reading(reading)

    def _outbox_messages(self, stream: InboundStream, items: OutboxBatch) -> None:
        if self.queue.overloaded or self.group.splitter.refuses(items.groups):
            self.streams.close(stream)
            return
        self.group.rounds.enter(items.round)
        first = next((number for number in items.numbers if number), 0)  # volatile messages have 0
        if first and not stream.has_outbox_messages:
            stream.has_outbox_messages = True
            forgotten = self.group.outbox.skip_forgotten(items.source, first)
            if forgotten:
                log.warning("parcels.forgotten", source=items.source, count=forgotten)
        self._execute(self._intake.outbox_messages(items, self._end_turn))

    def _open(self, identity: bytes, message: OpenStream) -> bool:
        """Open a stream. This is a `SlicedInput`, whose result says that it has finished."""
        now = self._loop.time()
        if (stream := self.streams.open(identity, message, now)) is not None:
            self._opened(stream, message, now)
        return True

    def _opened(self, stream: InboundStream, message: OpenStream, now: float) -> None:
        source = source_of(message.sender)
        if source is not None:
            self._end_turn()
            cursor = self.group.outbox.cursor(source)
            self.queue.submit(Turn(confirmations=[(source, cursor)], opened=[stream.serial]))
        else:
            self._requests.drop_gateway(stream.boot)
            self._gateways.stream_opened(stream, message.received, now)
        self._flush.mark()

    def when_active(self, action: Callable[[], None]) -> None:
        """Run an action that changes the group: now, or after a handoff is cancelled."""
        if self._stopped:
            return
        if self.draining:
            self._postponed.append(action)
            return
        action()
        self._flush.mark()

    def set_level(self, level: int) -> None:
        """Follow the cluster's feature level."""
        if level != self.group.dispatcher.level:
            self.group.set_level(level)
            self._flush.mark()

    def enter_round(self, number: int) -> None:
        """Enter the round that the archive reports for the cluster."""
        self.when_active(lambda: self.group.rounds.enter(number))

    def wake_archivers(self) -> None:
        """Wake the other groups' archivers, which may be idle as this group's was."""
        self.when_active(self.group.wake_archivers)

    def outbox_acked(self, target: int, upto: int, round_: int = 0) -> None:
        """Handle a group's confirmation of outbox messages through `upto`. `round_` is that group's round."""
        self.when_active(lambda: self.group.outbox_acked(target, upto, round_))

    def cursor_received(self, target: int, cursor: int, round_: int = 0, groups: Sequence[int] = ()) -> None:
        """Handle the start of a stream to another group.

        `cursor` is the number of the last message that it has applied, and `groups` are the groups that it
        knows.
        """
        self.when_active(lambda: self._cursor_received(target, cursor, round_, groups))

    def _cursor_received(self, target: int, cursor: int, round_: int, groups: Sequence[int]) -> None:
        self._end_turn()
        self.group.rounds.enter(round_)
        taken_back = self.group.splitter.learn(target, cursor, groups)
        self._committed_outbox.cursor_received(target, cursor, self.queue.head, taken_back=taken_back)

    def receive_own_outbox(self, items: list[tuple[int, bytes]]) -> None:
        """Execute committed outbox messages that this group has sent to itself."""
        own = self.group.group
        numbers = [number for number, _ in items]
        bodies = [body for _, body in items]
        outbox_messages = OutboxBatch(0, 0, 0, own, numbers, bodies)
        self.when_active(lambda: self._execute(self._intake.outbox_messages(outbox_messages, self._end_turn)))

    def run_command(self, number: int, operate: Callable[[], object]) -> None:
        """Run an operator's command; its result or ClusterError is sent when it has committed."""
        if self.draining or self._splits.pending is not None:
            is_split = self._drain is not None and self._drain.reason is DrainReason.SPLIT
            doing = "being split" if self._splits.pending or is_split else "moving to another node"
            why = f"group {self.group.group} is {doing}; nothing was changed: {TRY_AGAIN}"
            self._log.reply(AdminReply.failure(number, Retryable(why)))
            return

        command = WaitingCommand(self.group, number, operate)
        self._end_turn()
        self._intake.run(command.run)
        self._end_turn()
        self._flush.mark()
        if not command.is_answered:
            self._loop.call_later(COMMAND_WAIT_S, partial(self._give_up, command))

    def _give_up(self, command: WaitingCommand) -> None:
        if not command.is_answered:
            self._log.reply(command.give_up())

    # --- ticks ---

    def pulse(self) -> None:
        """Let an idle group tick now, while the process is awake for a periodic message anyway."""
        if not self._stopped:
            self._ticks.pulse()

    def _tick(self) -> None:
        if self._stopped:
            return
        self._intake.step()
        self._ticks.ticked_at = now = self._loop.time()
        may_tick = self._may_execute()
        if may_tick:
            self._start_committed_work()
            self._intake.tick()
        if self._batch_began_at == inf:  # once in a batch of ticks is enough
            for boot in self._gateways.tick(now):
                self._requests.drop_gateway(boot)
                self.when_active(partial(self._gateways.gateway_lost, boot))
            self._report_archived(now)
        # suspended work stays due; work that ran out of time continues after the next requests
        wait = self.group.scheduler.ticks.next_due() - self._intake.clock() if may_tick else TICK_S
        self._batch_began_at = min(self._batch_began_at, now)
        if wait > 0 or self._loop.time() - self._batch_began_at >= TICK_BATCH_S:
            self._batch_began_at = inf
            self._flush.mark()
        self._ticks.schedule(wait)

    def _report_archived(self, now: float) -> None:
        if now - self._archived_at < ARCHIVED_REPORT_INTERVAL_S:
            return
        op = self._gateways.not_needed_upto(min(self._archive.archived_op, self.queue.commit))
        if op > self._archived:
            self._archived = op
            self._archived_at = now
            self._log.archived(op)

    # --- committing and sending ---

    def _finish_turn(self) -> Turn:
        turn = self.group.end_turn()
        self._turn_began_at = self._loop.time()
        if turn.entry is not None or not self.draining:
            turn.entry = self._gateways.add_receipts(turn.entry, self._loop.time())
        return turn

    def _end_turn(self) -> None:
        turn = self._finish_turn()
        if not turn.empty:
            self.enqueue(turn)
        self._early_outputs.turn_ended()

    def end_large_turn(self) -> None:
        """End the current turn if its entry is large."""
        if self.group.turn_size > TURN_BYTES:
            self._end_turn()

    def enqueue(self, turn: Turn) -> None:
        """Queue a finished turn for the log. Turns must be queued in the order in which they ended."""
        payload = self._encoder.encode(turn.entry) if turn.entry is not None else b""
        if len(payload) > ENTRY_BYTES:
            # The log cannot store it, and it cannot be rolled back either. After the abort the request that
            # was running counts as suspect.
            log.error("entry.too_large", bytes=len(payload), most=ENTRY_BYTES)
            os.abort()
        if self._gateways.resending:
            self._gateways.track_replies(turn.outputs)
        self.queue.submit(turn, payload)

    def _end_loop_turn(self) -> None:
        """Submit what has changed to the log, request a barrier if needed, and send what can be sent."""
        if self._stopped:
            return
        now = self._loop.time()
        stays_open = not self.draining and self.group.turn.has_changes and self._gathers_changes(now)
        if not stays_open:
            self._end_turn()
        while (batch := self.queue.next_payloads(now)) is not None:
            self._log.submit(*batch)
        token = self.queue.next_barrier(now)
        if token:
            self._log.request_barrier(token)
        self._release_all(self.queue.ready())
        for outputs in self._early_outputs.take(now):
            self.streams.outputs(outputs, self._view, self.queue.commit, now)
        self._intake.arrivals_s = 0.0
        if self._requests.windows.in_flight:
            self._requests.unblock()
        if self._requests.connections and self._requests.has_work:
            self._next_slice.mark()
        is_tick_far = self._ticks.due_at - now > SHARE_TICK_INTERVALS * self.group.send_interval_s
        # The group's time advances when it executes something.
        if is_tick_far and self._ticks.checked_at != self.group.turn.now:
            self._ticks.bring_forward(now)
        drain = self._drain
        if drain is not None and drain.stage is DrainStage.COMMITTING and self.queue.all_committed:
            drain.stage = DrainStage.DONE
            drain.on_done()

    def _gathers_changes(self, now: float) -> bool:
        """Whether the turn stays open, until an earlier entry has committed or until the next tick."""
        if self.queue.is_committing:
            return True
        if not self.group.worlds.zones.awake or self._splits.pending is not None:
            return False
        ticks_in_time = max(now, self._ticks.due_at) < self._turn_began_at + UNAWAITED_S
        return ticks_in_time and not self.group.is_turn_awaited()

    def committed(self, op: int) -> None:
        """All entries up to `op` have committed: archive their images and send their outputs."""
        self._release_all(self.queue.committed(op, self._loop.time()))
        self._end_loop_turn()

    def barrier_passed(self, token: int) -> None:
        """The grant still held after this barrier was requested, so replies to earlier reads can be sent."""
        self._release_all(self.queue.barrier_passed(token))
        self._end_loop_turn()

    def refused(self, refusal: Refused) -> None:
        """The log has not accepted entries or a barrier; the commit queue submits them again."""
        if refusal.first_op:
            log.warning("log.refused", reason=refusal.reason, first=refusal.first_op, head=refusal.head)
        self.queue.refused(refusal, self._loop.time())
        self._end_loop_turn()

    def _release_all(self, released: Released) -> None:
        if not released:
            return
        now = self._loop.time()
        outbox_messages: OutboxByGroup = {}
        for op, turn in released:
            self._release(turn, op, outbox_messages, now)
            self._pass_snapshots(op)
        if outbox_messages:
            self._deliver(outbox_messages)

    def _release(self, turn: Turn, op: int, outbox_messages: OutboxByGroup, now: float) -> None:
        for batch in turn.outputs:  # first, because clients are waiting for them
            self.streams.outputs(batch, self._view, op, now)
        if turn.entry is not None:
            self._archive.add(op, turn.entry.images, causes_of(turn.entry))
            for boot in self._gateways.committed(op, turn.entry):
                self.when_active(partial(self._gateways.drop, boot, op))
        self._committed_outbox.release(turn.outbox_messages, op, outbox_messages)
        for serial in turn.opened:
            self.streams.start_confirming(serial)
        for source, upto in turn.confirmations:
            if source == self.group.group:
                self.outbox_acked(source, upto)
            self.streams.outbox_acked(source, self.group.group, upto, now, self.group.rounds.present)
        for reply in turn.replies:
            self._log.reply(reply)
        if turn.after_commit:
            self._committed_work.extend(turn.after_commit)
            self._start_committed_work()

    def _start_committed_work(self) -> None:
        # A handoff would lose the results, and they would keep the group from becoming quiet for a split.
        while self._committed_work and not (self.draining or self._splits.pending):
            self._committed_work.popleft()()

    def unconfirmed_outbox(self, target: int) -> list[tuple[int, bytes]]:
        """The committed outbox messages to a group that it has not confirmed."""
        return self._committed_outbox.unconfirmed(target)

    # --- snapshots ---

    def take_snapshot(self, on_snapshot: OnSnapshot) -> None:
        """Pass the current state of the group to `on_snapshot`, as soon as it has committed."""
        self._end_turn()
        images = self.group.store.snapshot() + self._split_off()
        self._snapshots.append((self.queue.head, images, on_snapshot))
        self._flush.mark()
        if self.queue.all_committed:
            self._pass_snapshots(self.queue.commit)

    @property
    def snapshot_op(self) -> int:
        """The op whose commit the latest snapshot awaits, or 0."""
        return self._snapshots[-1][0] if self._snapshots else 0

    def _pass_snapshots(self, released: int) -> None:
        """Called between the archiving of two entries, as the archiver needs the state of exactly that op."""
        while self._snapshots and self._snapshots[0][0] <= released:
            op, images, on_snapshot = self._snapshots.pop(0)
            on_snapshot(op, images)

    # --- splitting the group ---

    def split(self, groups: Groups, number: int, on_split: Callable[[], object]) -> None:
        """Split the group (see `Splitter`) as soon as nothing is in flight.

        `number` identifies the admin request to answer. `on_split` is called when the entry has committed,
        and must end the grant.
        """
        if self._drain is not None or self._splits.pending is not None:
            doing = "waiting for its calls in flight" if self._splits.pending else "moving"
            why = f"group {self.group.group} is {doing}; {TRY_AGAIN}"
            self._log.reply(AdminReply.failure(number, Retryable(why)))
            return
        success = AdminReply(number, to_document(GroupSplit(group=len(groups) - 1)), "")
        if self.group.splitter.is_done(groups):  # the request was repeated
            self._log.reply(success)
            return
        self._intake.run_inputs()
        self._splits.begin(number, partial(self._split_now, groups, success, on_split))

    def _split_now(self, groups: Groups, success: AdminReply, on_split: Callable[[], object]) -> None:
        self._end_turn()
        self.group.scheduler.delayed_writes.write_all()
        try:
            self.group.splitter.split(groups)
        except ValueError as refusal:
            reply = AdminReply.failure(success.number, ClusterError(str(refusal)))
        else:
            reply = success
            self._drain = Drain(DrainReason.SPLIT, on_split, DrainStage.COMMITTING)
        turn = self._finish_turn()
        turn.replies.append(reply)
        self.enqueue(turn)
        self._flush.mark()

    def _ask_for_confirmations(self) -> None:
        self.streams.probe_gateways()
        self._flush.mark()

    # --- the end of the grant ---

    def drain(self) -> None:
        """Accept no more input, for a handoff; `Log.drained` is called when all entries have committed."""
        self._request_drain(Drain(DrainReason.HANDOFF, self._log.drained))

    def retire(self, end_grant: Callable[[], object]) -> None:
        """Drain, and then call `end_grant`, unless a handoff or a split is about to end the grant anyway."""
        self._request_drain(Drain(DrainReason.RETIREMENT, end_grant))

    @property
    def draining(self) -> bool:
        """Whether no input is accepted."""
        return self._drain is not None and self._drain.stage is not DrainStage.REQUESTED

    @property
    def is_drained(self) -> bool:
        """Whether no input is accepted, and everything has committed."""
        return self._drain is not None and self._drain.stage is DrainStage.DONE

    def _request_drain(self, drain: Drain) -> None:
        self._drain = self._drain or drain
        if not self._slices:
            self._drain_if_requested()

    def _drain_if_requested(self) -> None:
        drain = self._drain
        if drain is not None and drain.stage is DrainStage.REQUESTED:
            self._stop_input(drain)

    def _stop_input(self, drain: Drain) -> None:
        self._splits.cancel()
        self._intake.run_inputs()
        self.group.scheduler.delayed_writes.write_all()
        drain.stage = DrainStage.COMMITTING
        self._flush.mark()

    def resume(self) -> None:
        """Accept input again: the handoff was cancelled."""
        if self._drain is None or self._drain.reason is not DrainReason.HANDOFF:
            return
        self._drain = None
        postponed, self._postponed = self._postponed, []
        for action in postponed:
            action()
        self._flush.mark()

    def has_uncommitted(self) -> bool:
        """Whether executed entries have not committed. Ends and discards the current turn."""
        last_turn = self.group.end_turn()
        return last_turn.entry is not None or not self.queue.all_committed

    def stop(self) -> None:
        """Execute and send nothing more: the grant has ended."""
        self._stopped = True
        self._splits.stop()
        self._slices.stop()
        self._ticks.stop()
        self._snapshots.clear()
