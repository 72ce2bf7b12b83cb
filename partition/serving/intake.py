"""Executes requests, outbox messages, ticks and commands in a group, with crash tracking and time limits.

    a gateway's request ─┬─ the log is overloaded ─────────────────────▶ `refuse`
                         ├─ the worker keeps up ───────────────────────▶ `Group.request`
                         └─ otherwise ─▶ `request_queue` ─`run_queued`─▶ `Group.request`

A request is queued if arrivals have used up their share of this event loop iteration, if others are waiting
for their turn, or if its sender has too many messages on their way to other groups (`send_windows`). A long
batch runs in *time slices*: a `SlicedInput` returns False until it has finished, and commits and ticks run in
between.

The *note* is shared memory that outlives the process. It names the running request by its gateway's boot, its
connection and its sequence number, or has zeros if no request is to blame. Gateways resend unanswered
requests, so one that crashes a worker would crash each successor too. The note gets it *quarantined*:
answered without being run.

Invariants:

* A request is in the note before its handler starts.
* The requests of one connection run in order, whether or not they were queued.
* A call that is known to have run is never refused as `overloaded`.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import filterfalse, repeat
from math import inf

from connserver.cluster.activity_page import ActivityWriter
from connserver.cluster.messages import OutboxBatch, OutputBatch, OutputKind, RequestKind, Requests
from connserver.errors import ClientError
from connserver.protocol.model import unpack
from partition.features.http.requests import refusal
from partition.features.inputs.budgets import InputBudgets
from partition.group import Group
from partition.kernel.handlers.deadline import Deadline
from partition.kernel.turn import TURN_BYTES
from partition.messages.decoding import read_operation
from partition.messages.pending_requests import pack_reply
from partition.serving.quarantine import Quarantine
from partition.serving.request_queue import RequestQueue
from partition.serving.resent_requests import RequestRow, ResentRequests
from partition.serving.send_windows import SendWindows
from partition.serving.slice_queue import SlicedInput

TIME_SLICE_S = 0.02
"""How long input is executed without a break. Outputs are sent between slices."""

ARRIVAL_SLICES = 0.5
"""The part of a time slice after which the further requests of an event loop iteration are queued."""

MIN_QUEUED_SLICES = 0.2
"""Queued requests and outbox messages get twice the time of the work that has interrupted them, from this
part of a time slice to a whole one. Short slices matter, because a call waits for several: to be read, to run
and to commit. Also, messages that are confirmed in large batches look cheap to `send_windows`.
"""

OVERLOADED = ClientError(
    "overloaded",
    "the server is overloaded: its log accepts no entries now. The request was not executed; send it again "
    "later",
    retry_after_ms=1000,
)
OVERLOADED_AFTER_RESEND = ClientError(
    "unavailable",
    "the server is overloaded: its log accepts no entries now. The request may have run: send it again with "
    "the same integer id",
    retry_after_ms=1000,
)

_CALL, _LOGIN, _RESUME = int(RequestKind.CALL), int(RequestKind.LOGIN), int(RequestKind.RESUME)
_HTTP, _INPUT = int(RequestKind.HTTP), int(RequestKind.INPUT)
_REPLY = int(OutputKind.REPLY)


class Intake:
    """Executes input in the group's current turn.

    `clock()` returns Unix seconds. `stopwatch()` measures durations in seconds; it is read for every room, so
    it must be cheap. The `turn_full()` argument of some methods is called to end a turn that has become
    large.
    """

    def __init__(
        self,
        group: Group,
        note: ActivityWriter,
        quarantine: Quarantine,
        deadline: Deadline,
        clock: Callable[[], float],
        stopwatch: Callable[[], float] = time.perf_counter,
    ) -> None:
        self.clock = clock
        self._stopwatch = stopwatch
        self._group = group
        self._note = note
        self._quarantine = quarantine
        self._deadline = deadline
        self._checked_runs = 0
        """`Dispatcher.runs` when descriptors were last checked."""
        self.queue = RequestQueue(group.sessions, SendWindows(group.outbox), stopwatch, group.login_backlog)
        self.arrivals_s = 0.0
        """The time that arriving requests have taken in this event loop iteration. The primary resets it."""
        self._interrupted_at = self._outbox_interrupted_at = inf
        self._budgets = group.input_runs.budgets = InputBudgets()
        group.dispatcher.schedule.aligns_ticks = group.worlds.ticks.awaits_gateways = True

    def requests(
        self, boot: int, items: Requests, turn_full: Callable[[], None], resent: ResentRequests | None = None
    ) -> SlicedInput:
        """Return a function that executes or queues a gateway's requests, one time slice per call."""
        return partial(self._receive, _rows(boot, items, resent), turn_full, resent)

    def _receive(
        self, rows: Iterator[RequestRow], turn_full: Callable[[], None], resent: ResentRequests | None
    ) -> bool:
        if self.queue.connections and self.queue.is_full:
            # Make room first, even by running senders whose windows are full. `rows` waits for the next call.
            self.queue.unblock()
            self.run_queued(turn_full)
            return False
        return self._requests(rows, turn_full, resent, are_new=True)

    def run_queued(self, turn_full: Callable[[], None]) -> None:
        """Execute queued requests for one time slice."""
        until = self._end_of_slice(self._interrupted_at)
        self._requests(self.queue.take(until), turn_full, None, are_new=False)
        self._interrupted_at = self._stopwatch() if self.queue.has_work else inf
        if self.queue.has_work:
            self._budgets.fall_behind(self._group.dispatcher.clock())

    def _end_of_slice(self, interrupted_at: float) -> float:
        """Return when a slice of waiting work ends; see MIN_QUEUED_SLICES."""
        now = self._stopwatch()
        return now + min(max(2 * (now - interrupted_at), MIN_QUEUED_SLICES * TIME_SLICE_S), TIME_SLICE_S)

    def _requests(
        self,
        rows: Iterator[RequestRow],
        turn_full: Callable[[], None],
        resent: ResentRequests | None,
        *,
        are_new: bool,
    ) -> bool:
        """Execute or queue requests, and return False if the time slice has ended first.

        New rows pass two limits on the stopwatch. From `busy_at`, requests are queued, but inputs are still
        received. From `slice_ends_at`, the remaining rows are left for the next call.

        Without `are_new`, the rows come from the queue, which ends the slice itself. Neither limit applies,
        and no row is queued again.
        """
        group = self._group
        note = self._note
        quarantine = self._quarantine
        queue = self.queue
        check_quarantine = quarantine.any
        now = self.clock()
        group.set_time(now)
        receive_input = group.inputs.receive
        stopwatch = self._stopwatch
        just_sent = group.outbox.just_sent  # what the running request has sent to other groups

        began = stopwatch()
        row_ended = began  # advances only after a row that has run
        slice_ends_at = busy_at = inf
        may_queue = False  # whether rows are offered to the queue, which decides for each one
        if are_new:
            slice_ends_at = began + TIME_SLICE_S
            busy_at = began + ARRIVAL_SLICES * TIME_SLICE_S - self.arrivals_s
            may_queue = bool(
                queue.connections or queue.windows.full or began >= busy_at or group.login_backlog
            )
        group.input_runs.defers = self._budgets.must_defer(began)
        is_finished = True
        after_inputs = False  # whether an input was received since the last request ran
        have_inputs_run = False
        just_sent.clear()
        note.enter(0, 0, 0)
        with note, self._deadline:
            for row in rows:
                if may_queue:
                    is_queued = queue.offer(row, resent, is_busy=row_ended >= busy_at)
                    if is_queued:
                        continue
                boot, connection, kind, sequence, body = row
                if kind == _INPUT:
                    if not after_inputs:
                        after_inputs = True
                        note.enter(0, 0, 0)  # never resent, so there is no request to blame for a crash
                    has_handler_run = receive_input(boot, connection, body)
                    if not has_handler_run:
                        continue  # usually, the input waits for its tick
                    have_inputs_run = True
                else:
                    if check_quarantine:
                        is_refused = quarantine.request(boot, connection, kind, sequence, body)
                        if is_refused:
                            continue  # it has crashed earlier workers, and its gateway has resent it
                    if after_inputs:
                        after_inputs = False
                        # Inputs skip these two steps for speed. This request must not be blamed for a
                        # descriptor that they have closed, or be charged for their messages.
                        self._check_descriptors()
                        just_sent.clear()
                    note.enter(boot, connection, sequence)
                    group.request(boot, connection, kind, sequence, body, now)
                    self._check_descriptors()
                    if just_sent:
                        is_window_full = queue.fill_windows(row, just_sent)
                        if is_window_full:
                            may_queue = are_new  # the sender's next request must wait
                if group.turn_size > TURN_BYTES:
                    turn_full()

                row_began = row_ended
                row_ended = stopwatch()
                if row_ended < busy_at:
                    continue
                may_queue = True
                if row_ended < slice_ends_at:
                    continue
                self._budgets.fall_behind(group.dispatcher.clock())
                if row_began < busy_at and kind != _INPUT:
                    # One slow request has passed both limits. Queue the rest now, because nothing is read
                    # until `rows` has ended.
                    continue
                # Let commits and ticks run. The next call continues `rows` where this one stops.
                is_finished = False
                break
            note.step()  # shows progress, so that a long queue is not mistaken for a blocked worker
            if have_inputs_run:
                self._check_descriptors()
                self._budgets.charge_arrivals(began, stopwatch())
        self.arrivals_s += row_ended - began
        return is_finished

    def refuse(
        self, boot: int, items: Requests, resent: ResentRequests | None
    ) -> tuple[OutputBatch, Requests]:
        """Refuse the requests of clients, because the log is overloaded.

        Returns the refusals, and what must be executed nevertheless: repeated requests and lost connections.
        """
        refusals = OutputBatch(boot, [], [], [], [])
        rest = Requests(items.grant, items.number, items.acked, [], [], [], [])
        error = OVERLOADED if resent is None else OVERLOADED_AFTER_RESEND
        for _, connection, kind, sequence, body in _rows(boot, items, resent):
            if kind == _INPUT:
                self._group.inputs.receive(boot, connection, body, OVERLOADED)
                continue
            # "overloaded" promises that a call has not run, which is false for one that was resent.
            known = kind == _CALL and self._group.client_calls.is_repeated(boot, connection, sequence, body)
            answer = None if known else _refusal(kind, body, error)
            if answer is None:
                rest.connections.append(connection)
                rest.kinds.append(kind)
                rest.sequences.append(sequence)
                rest.bodies.append(body)
            else:
                refusals.targets.append([connection])
                refusals.kinds.append(_REPLY)
                refusals.answers.append(sequence)
                refusals.bodies.append(answer)
        return refusals, rest

    def outbox_messages(self, items: OutboxBatch, turn_full: Callable[[], None]) -> SlicedInput:
        """Return a function that executes another group's messages in order, one time slice per call."""
        rows = zip(items.numbers, items.bodies, strict=False)
        return partial(self._outbox_messages, items.source, rows, turn_full, self._stopwatch())

    def _outbox_messages(
        self, source: int, rows: Iterator[tuple[int, bytes]], turn_full: Callable[[], None], arrived_at: float
    ) -> bool:
        now = self.clock()
        until = self._end_of_slice(self._outbox_interrupted_at)
        self._outbox_interrupted_at = inf
        with self._note, self._deadline:
            for number, body in rows:
                quarantined = self._quarantined(source, number, body) if self._quarantine.any else None
                # A boot of 0 marks an outbox message. Adding 1 keeps group 0 apart from "no request".
                self._note.enter(0, source + 1, number)
                self._note.step()
                self._group.outbox_message(source, number, body, now, quarantined)
                self._check_descriptors()
                if self._group.turn_size > TURN_BYTES:
                    turn_full()
                if (ended := self._stopwatch()) >= until:
                    self._outbox_interrupted_at = ended
                    if ended - arrived_at >= TIME_SLICE_S:
                        self._budgets.fall_behind(self._group.dispatcher.clock())
                    return False
            self._note.enter(0, 0, 0)
            self._group.resume_waiters()
        return True

    def _check_descriptors(self) -> None:
        """Abort if a plugin has closed file descriptors of the worker, while the culprit is still recorded.

        The check costs a system call, so it is made only if a callback has run.
        """
        runs = self._group.dispatcher.runs
        if runs != self._checked_runs:
            self._checked_runs = runs
            if self._note.descriptors_closed():
                os.abort()

    def tick(self) -> None:
        """Execute what is due: timers, timed callbacks, expired sessions."""
        self._note.enter(0, 0, 0)
        with self._note, self._deadline:
            self._group.tick(self.clock())

    def run_inputs(self) -> None:
        """Execute the inputs that wait for their ticks."""
        self.run(self._group.run_inputs)

    def run[T](self, action: Callable[[], T]) -> T:
        """Execute an operator's command, or the continuation of background work."""
        self._note.enter(0, 0, 0)
        with self._note, self._deadline:
            return action()

    def step(self) -> None:
        """Show the gossip process that the event loop is making progress."""
        self._note.step()

    def _quarantined(self, source: int, number: int, body: bytes) -> ClientError | None:
        return self._quarantine.outbox_message(source, number, lambda: read_operation(body).called)


def _rows(boot: int, items: Requests, resent: ResentRequests | None) -> Iterator[RequestRow]:
    rows = zip(repeat(boot), items.connections, items.kinds, items.sequences, items.bodies, strict=False)
    return rows if resent is None else filterfalse(resent.is_answered, rows)


def _refusal(kind: int, body: bytes, error: ClientError) -> bytes | None:
    """The refusal for a client; None if no client waits for a reply."""
    if kind == _HTTP:
        return refusal(error)
    if kind == _CALL:
        message = unpack(body)
    elif kind in (_LOGIN, _RESUME):
        login = unpack(body).get("message")
        if not isinstance(login, dict):
            return None
        message = login
    else:
        return None
    return pack_reply(str(message.get("msg", "login")), message.get("id"), {**error.fields()})
