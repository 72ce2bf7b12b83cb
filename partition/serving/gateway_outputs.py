"""Decides which outputs a primary sends to a gateway when it connects, and which it drops.

A stream starts with exactly the outputs that its gateway has not received. If some were dropped, because the
gateway timed out or fell too far behind, its clients are told to resume their sessions and receive no output
from before the gap. The gateways' receipts are written to the log, so that all replicas drop the same
outputs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Set
from math import inf

from connserver import telemetry
from connserver.cluster.messages import Entry, OutputBatch
from connserver.protocol.records import replace
from partition.group import Group
from partition.serving.commit_queue import CommitQueue
from partition.serving.inbound_streams import InboundStream, InboundStreams
from partition.serving.resent_requests import ResentRequests
from partition.serving.retained_outputs import Receipts, RetainedOutputs

OPEN_TIMEOUT_S = 10.0
"""Time in which a gateway must open its stream."""

RECEIPT_INTERVAL_S = 1.0
"""If no entry has carried the receipts for this long, they get an entry of their own."""

log = telemetry.get_logger(__name__)


class MissingGateways:
    """Detects gateways that never open a stream to a new primary, because they failed along with the old one.

    Their outputs and sessions would otherwise be kept forever, since only an open stream can time out.
    """

    def __init__(self, now: float) -> None:
        self._missing: dict[int, float] = {}
        self._check_sessions_at = now + OPEN_TIMEOUT_S

    def overdue(self, kept_for: Set[int], connected: Set[int], now: float) -> set[int]:
        """The gateways for which outputs are kept, but which have had no stream for OPEN_TIMEOUT_S."""
        self._missing = {boot: self._missing.get(boot, now) for boot in kept_for - connected}
        return {boot for boot, since in self._missing.items() if now - since >= OPEN_TIMEOUT_S}

    def must_check_sessions(self, now: float) -> bool:
        """Return True once, OPEN_TIMEOUT_S after the grant, when gateways that only have sessions are
        overdue.
        """
        if now < self._check_sessions_at:
            return False
        self._check_sessions_at = inf
        return True

    def forget(self, boot: int) -> None:
        """Stop tracking a gateway that has been reported as lost."""
        self._missing.pop(boot, None)


class GatewayOutputs:
    """The outputs for all gateways during one grant.

    `clock()`: Unix seconds; `now` is monotonic. `end_turn()`: ends the group's present turn.
    """

    def __init__(
        self,
        group: Group,
        streams: InboundStreams,
        queue: CommitQueue,
        retained: RetainedOutputs,
        receipts: Receipts,
        *,
        view: int,
        clock: Callable[[], float],
        end_turn: Callable[[], None],
        now: float,
    ) -> None:
        self._group = group
        self._streams = streams
        self._queue = queue
        self._retained = retained
        self._receipts = receipts
        self._view = view
        self._clock = clock
        self._end_turn = end_turn
        self._missing = MissingGateways(now)
        self._receipts_at = now
        self.resending: dict[int, ResentRequests] = {}
        """The gateways that may still be resending requests on a new stream, by boot."""

    def stream_opened(self, stream: InboundStream, received: int, now: float) -> None:
        """Resend what a newly connected gateway lacks. It has received all outputs through op `received`."""
        boot = stream.boot
        if stream.attempt > 1:
            self.resending[boot] = ResentRequests(boot, self._group.turn)
        self._group.gateway_connected(boot)
        missed_outputs = self._group.session_services.missed_outputs
        is_ahead_of_log = received > self._queue.commit  # the group has lost entries that had committed
        if not is_ahead_of_log and not missed_outputs.has_missed(boot, received):
            for op, batch in self._retained.after(boot, received):
                self._streams.outputs(batch, self._view, op, now)
                self.track_replies([batch])
            self.track_replies(self._queue.outputs_for(boot))
            self._receipts.received(boot, received)
            return
        log.warning("outputs.lost", boot=f"{boot:016x}", received=received, commit=self._queue.commit)
        self._end_turn()
        self._queue.drop_outputs(boot)
        self._receipts.drop(boot, self._queue.head)
        self._group.gateway_missed_outputs(boot, self._clock())

    def track_replies(self, batches: Iterable[OutputBatch]) -> None:
        """Record outputs that are certain to be sent, for the gateways that are `resending`."""
        for batch in batches:
            if (resent := self.resending.get(batch.gateway)) is not None:
                resent.add_replies(batch)

    def end_resending(self, is_needed: Callable[[ResentRequests], bool]) -> None:
        """Stop tracking the gateways that have resent everything. No input may be waiting for its slice."""
        for boot, resent in list(self.resending.items()):
            stream = self._streams.of_gateway(boot)
            if stream is None or stream.is_caught_up:
                resent.is_complete = True
                if not is_needed(resent):
                    del self.resending[boot]

    def tick(self, now: float) -> set[int]:
        """Returns the gateways that have failed: their stream has timed out, or was not opened in time."""
        lost = set(self._streams.tick(now))
        connected = self._streams.boots
        reading_s = now - self._streams.paused_s
        lost |= self._missing.overdue(self._retained.boots, connected, reading_s)
        if self._missing.must_check_sessions(reading_s):
            lost |= self._group.sessions.gateways - connected
        for boot in lost:
            log.info("peer.silent", boot=f"{boot:016x}")
            self._missing.forget(boot)
        return lost

    def gateway_lost(self, boot: int) -> None:
        """Drop the outputs of a failed gateway. Its sessions wait for their clients to resume."""
        self._receipts.drop(boot, self._queue.head)
        self._group.gateway_lost(boot, self._clock())

    def committed(self, op: int, entry: Entry) -> list[int]:
        """Retain the outputs of an entry, and return the gateways that exceed the retention limit."""
        self._retained.received(entry.received)
        return self._retained.add(op, entry.outputs)

    def drop(self, boot: int, op: int) -> None:
        """Drop all outputs retained for a gateway, because those of `op` exceeded the limit.

        If its stream is still open, the gateway receives them anyway.
        """
        if self._group.session_services.missed_outputs.has_missed(boot, op - 1):
            return  # dropped already, in an entry that has not committed yet
        log.warning("outputs.overflowed", boot=f"{boot:016x}")
        self._receipts.drop(boot, self._queue.head)
        self._group.session_services.missed_outputs.dropped(boot, self._queue.head)

    def add_receipts(self, entry: Entry | None, now: float) -> Entry | None:
        """Add the pending receipts to a turn's entry, or create one every RECEIPT_INTERVAL_S if needed."""
        due = now - self._receipts_at >= RECEIPT_INTERVAL_S and self._receipts.pending
        if entry is None and not due:
            return None
        self._receipts_at = now
        if entry is None:
            entry = Entry([])
        receipts = self._receipts.take()
        return replace(entry, received=receipts) if receipts else entry

    @property
    def have_everything(self) -> bool:
        """Whether no gateway lacks outputs."""
        return not self._receipts.oldest_needed()

    def not_needed_upto(self, op: int) -> int:
        """The last op, at most `op`, up to which no gateway lacks outputs.

        Other replicas keep outputs until an entry drops them. If the log is full, it must first be truncated
        to accept that entry.
        """
        oldest = self._receipts.oldest_needed() if self._queue.overloaded else self._retained.oldest
        return min(op, oldest - 1) if oldest else op
