"""A gateway's link to the worker of one group: numbered streams, and the unanswered requests.

The link is the gateway's half of exactly-once delivery. It keeps each request until the reply has arrived.
When the group gets another worker (a new grant), the link opens new streams, tells the worker which session
each connection has (a *rebind*: RESUME with `rebind`) and resends the unanswered requests in order. The
worker recognizes those that have already run. If a group has no worker for UNAVAILABLE_S, its requests fail.

Each OpenStream names the group's last delivered outputs, under any grant; the new stream begins after them.

An *attempt* is one connection with one pair of streams and its own channel. The worker can still answer an
earlier attempt on the newest channel, so OpenStream and its reply carry the attempt's number.
"""

from __future__ import annotations

from collections import deque
from enum import Enum
from functools import partial
from typing import Final

from connserver.cluster.codec import encode
from connserver.cluster.messages import (
    OpenStream,
    Outputs,
    RequestKind,
    RouteEntry,
    StreamAck,
    StreamOpened,
    StreamProbe,
    StreamResend,
    WrongGrant,
)
from connserver.cluster.messages.inputs import InputMethods
from connserver.cluster.routes import rank
from connserver.cluster.stream import Duplex
from connserver.errors import ClientError
from connserver.limits import STREAM_RETAINED_MESSAGES
from connserver.protocol.model import Message, pack, unpack
from connserver.util.backoff import Backoff
from gateway.binding import LOGINS, Binding, Pending, RequestBatch
from gateway.link_effects import Connect, DeliverOutputs, Disconnect, LinkEffect, LinkOpened, Transmit

UNAVAILABLE_S: Final = 10.0
"""How long requests wait for a group without a worker: several times the length of a failover."""

OPENING_S: Final = 2.0
"""How long a worker may take to open the streams before the link reconnects. A new primary answers only when
it has loaded its group, and each abandoned attempt would delay the next and cost it a round of snapshots.
"""

RETRY_S: Final = Backoff(0.01, 0.1)
"""Exponential backoff before a refused link retries the same route: the gateway may learn a route before the
worker learns its grant. A new route is tried immediately.
"""

HEARTBEAT_S: Final = 1.0
"""Heartbeat interval. The worker answers heartbeats, and considers a silent gateway dead."""

IDLE_HEARTBEAT_S: Final = 2.0
"""Heartbeat interval while the gateway has no clients."""

MAX_MISSED_HEARTBEATS: Final = 3
"""The link reconnects after this many unanswered heartbeats."""

HANG_S: Final = 2.5
"""A hung worker is replaced within this time. Until then, a new worker that has not opened the streams does
not count as missing: it may still be executing a request from another gateway.
"""

MAX_UNANSWERED_BYTES: Final = 64 << 20
"""Size of all unanswered requests for one group; above it new requests are refused as `overloaded`."""

INPUT_BACKLOG_BYTES: Final = 2 << 20
"""Inputs are dropped while the worker has not acknowledged this much, so that they neither fill memory nor
queue up in front of calls."""

INPUT_BACKLOG_MESSAGES: Final = STREAM_RETAINED_MESSAGES // 4
"""The corresponding limit in messages, so that inputs never make the stream overflow."""

GONE_NOTICE_S: Final = 30.0
"""GONE is sent again to each new grant for this long. By then the log has it, or the session has expired."""

MAX_GONE_NOTICES: Final = 65_536
"""Maximum number of GONE notices kept. If one is lost, the session stays until its client resumes it."""


class LinkState(Enum):
    """CLOSED: no worker is known to serve. OPENING: waiting for StreamOpened. OPEN: requests can be sent."""

    CLOSED = "closed"
    OPENING = "opening"
    OPEN = "open"


# looked up once, because the message path reads them for every request
_OPEN = LinkState.OPEN
_CLOSED = LinkState.CLOSED
_INPUT = int(RequestKind.INPUT)


class WorkerLink:
    """The link to the current worker of one group. `bindings`: its connections, by number.

    `digest`: the hash of this gateway's configuration; workers with another one refuse the link.
    `input_methods`: what the worker has announced on this attempt.
    `may_pause`: a debugger can stop the worker, so its silence is not a failure.
    """

    __slots__ = (
        "_batch",
        "_digest",
        "_duplex",
        "_gone_notices",
        "_heartbeat_at",
        "_last_op",
        "_may_pause",
        "_name",
        "_open_by",
        "_out",
        "_overflowed",
        "_refused",
        "_retry_at",
        "_routed_at",
        "_to_rebind",
        "_was_open",
        "attempt",
        "bindings",
        "boot",
        "down_since",
        "group",
        "input_methods",
        "route",
        "state",
        "unanswered_bytes",
    )

    def __init__(
        self, group: int, name: str, boot: int, digest: str, now: float, *, may_pause: bool = False
    ) -> None:
        self.group = group
        self.state = LinkState.CLOSED
        self.route: RouteEntry | None = None
        self.bindings: dict[int, Binding] = {}
        self.input_methods: InputMethods = {}
        self.attempt = 0
        self.down_since = now
        self.unanswered_bytes = 0
        self._may_pause = may_pause
        self._name = name
        self.boot = boot
        self._digest = digest
        self._open_by = self._retry_at = self._heartbeat_at = now
        self._was_open = False
        self._routed_at = now  # the earliest time at which the current worker could open the streams
        self._refused = 0  # consecutive attempts with the same route that failed
        self._last_op = 0  # op of the last outputs delivered
        self._overflowed = False
        self._gone_notices: deque[tuple[int, int, float]] = deque()  # (connection, sequence, time)
        self._to_rebind: deque[int] = deque()
        self._batch = RequestBatch()
        self._out: list[LinkEffect] = []
        self._duplex = Duplex(0, self._transmit, now)

    def _transmit(self, data: bytes) -> None:
        self._out.append(Transmit(self.group, data))

    def _effects(self) -> list[LinkEffect]:
        effects, self._out = self._out, []
        return effects

    # --- the connection to the worker -------------------------------------------------------------------

    def set_route(self, entry: RouteEntry, now: float) -> list[LinkEffect]:
        """Use this route from now on.

        An open link is kept if only the state of its route has changed: a worker whose gossip process has
        crashed still serves.
        """
        known = self.route
        self.route = entry
        same = known is not None and rank(known) == rank(entry) and known.endpoint == entry.endpoint
        if not same:
            self._routed_at = now
        if not same or self.state is LinkState.CLOSED:
            self._refused = 0
            self._close(now)
            self._open(now)
        return self._effects()

    def tick(self, now: float, *, has_clients: bool = True) -> list[LinkEffect]:
        """Send heartbeats and probes, retry, and detect a worker that does not respond.

        `has_clients`: whether a connection uses any link of the gateway.
        """
        if self.state is LinkState.OPEN:
            interval_s = HEARTBEAT_S if has_clients else IDLE_HEARTBEAT_S
            is_silent = now - self._duplex.last_received >= MAX_MISSED_HEARTBEATS * interval_s
            if self._overflowed or (is_silent and not self._may_pause):
                self._close(now)
                self._open(now)
            elif not self._to_rebind:  # a probe tells the worker that everything has been resent
                # at multiples of the interval, so that all links and gateways of a machine do it together
                heartbeat = now // interval_s > self._heartbeat_at // interval_s
                if heartbeat:
                    self._heartbeat_at = now
                self._duplex.tick(now, heartbeat=heartbeat)
        elif self.state is LinkState.OPENING:
            if now >= self._open_by:
                self._refused += 1
                self._close(now)
                self._open(now)
        elif now >= self._retry_at:
            self._open(now)
        return self._effects()

    @property
    def opening(self) -> bool:
        """Whether a worker should open the streams soon, so that ticks should be frequent."""
        return self.state is not _OPEN and self.route is not None and self.route.state == "ready"

    def is_missing(self, now: float) -> bool:
        """Whether the group has no worker, or this gateway cannot reach it."""
        if self.route is None or self.route.state != "ready":
            return True  # also if the link is open: without a majority a worker answers nothing
        if self.state is _OPEN:
            return False
        may_still_open = self._was_open and now - self._routed_at < HANG_S
        return not may_still_open

    @property
    def is_idle(self) -> bool:
        """Whether nothing is in flight that needs frequent ticks."""
        return self.state is _OPEN and self._duplex.is_idle

    @property
    def _grant(self) -> int:
        return self.route.grant if self.route is not None else 0

    def _open(self, now: float) -> None:
        if self.route is None or self.route.state != "ready":
            return
        self.attempt += 1
        self.state = LinkState.OPENING
        self._open_by = now + OPENING_S
        opening = OpenStream(
            sender=self._name,
            boot=self.boot,
            grant=self._grant,
            received=self._last_op,
            digest=self._digest,
            attempt=self.attempt,
        )
        self._out.append(Connect(self.group, self.attempt, self.route.endpoint, encode(opening)))

    def _close(self, now: float) -> None:
        if self.state is LinkState.CLOSED:
            return
        if self.state is LinkState.OPEN:
            self.down_since = now
        self.state = LinkState.CLOSED
        self._retry_at = now + RETRY_S.delay(self._refused + 1)
        self._to_rebind.clear()
        self.input_methods = {}
        self._batch = RequestBatch()
        self._out.append(Disconnect(self.group))

    # --- messages from the worker -----------------------------------------------------------------------

    def hears(self, now: float) -> None:
        """Record that a chunk of a long message has arrived, which shows that the worker is alive."""
        self._duplex.hears(now)

    def receive(self, message: object, now: float) -> list[LinkEffect]:
        """Handle a message of the current attempt; messages of another grant are dropped."""
        if self.state is _CLOSED or getattr(message, "grant", None) != self._grant:
            return []
        match message:
            case Outputs() if self.state is _OPEN:
                if self._duplex.accept(message.number, message.acked, now):
                    # may be lower than before: a new era of the group begins with lower ops
                    self._last_op = message.op
                    self._out.append(DeliverOutputs(self.group, message))
            case StreamOpened() if self.state is LinkState.OPENING and message.attempt == self.attempt:
                self._opened(message.groups, now)
            case WrongGrant():
                self._close(now)
                self._refused += 1
            case StreamAck() | StreamProbe() | StreamResend() if self.state is LinkState.OPEN:
                self._duplex.handle_control(message, now)
            case _:
                pass
        return self._effects()

    def _opened(self, groups: list[int], now: float) -> None:
        self.state = LinkState.OPEN
        self._was_open = True
        self._refused = 0
        self._duplex = Duplex(self._grant, self._transmit, now)
        self._overflowed = False
        self._heartbeat_at = now
        while self._gone_notices and now - self._gone_notices[0][2] >= GONE_NOTICE_S:
            self._gone_notices.popleft()
        for number, sequence, _ in self._gone_notices:
            self._batch.add(number, RequestKind.GONE, sequence, b"")
        self._to_rebind.extend(self.bindings)
        self._out.append(LinkOpened(self.group, tuple(groups)))

    # --- requests ---------------------------------------------------------------------------------------

    @property
    def is_full(self) -> bool:
        """Whether MAX_UNANSWERED_BYTES is reached, so that new requests are refused."""
        return self.unanswered_bytes >= MAX_UNANSWERED_BYTES

    def add_binding(self, binding: Binding) -> None:
        """Make this the link of a connection."""
        assert not binding.pending and binding.group == -1
        binding.group = self.group
        binding.link_attempt = self.attempt if self.state is _OPEN else 0
        self.bindings[binding.number] = binding

    def add_requests(self, binding: Binding, items: list[tuple[int, bytes]], now: float) -> None:
        """Add requests of a connection, as (kind, body). Each is kept until it is answered."""
        sequence = binding.sequence
        pending = binding.pending
        # During a failover, or until the new stream has announced this connection, requests are only kept.
        # `_rebind` sends them after the announcement.
        batch = self._batch if binding.link_attempt == self.attempt and self.state is _OPEN else None
        for kind, body in items:
            sequence += 1
            pending[sequence] = (kind, body, now)
            self.unanswered_bytes += len(body)
            if batch is not None:
                batch.add(binding.number, kind, sequence, body)
        binding.sequence = sequence

    def add_input(self, binding: Binding, body: bytes) -> bool:
        """Add an input of a connection of any group, without keeping it. False: it was dropped."""
        batch = self._batch
        sender = self._duplex.sender
        if (
            self.state is not _OPEN
            or batch.size + sender.unacknowledged_bytes >= INPUT_BACKLOG_BYTES
            or len(sender.unacknowledged) >= INPUT_BACKLOG_MESSAGES
        ):
            return False
        binding.sequence += 1
        batch.add(binding.number, _INPUT, binding.sequence, body)
        return True

    def add_hint(self, connection: int, kind: RequestKind, body: bytes) -> None:
        """Add an item that is neither kept nor answered, for a connection of any group."""
        if self.state is _OPEN:
            self._batch.add(connection, int(kind), 0, body)

    def confirm(self, binding: Binding, sequence: int) -> None:
        """Confirm that the client still waits for this resume: resend it with `confirmed`, followed by the
        later requests.
        """
        kind, body, since = binding.pending.get(sequence, (0, b"", 0.0))
        if kind != RequestKind.RESUME or binding.link_attempt != self.attempt:
            # The resume was answered or has expired meanwhile, or `_rebind` is about to resend it.
            return
        confirmed = pack({**unpack(body), "confirmed": True})
        self.unanswered_bytes += len(confirmed) - len(body)
        binding.pending[sequence] = (kind, confirmed, since)
        for number, (kind, body, _) in binding.pending.items():
            if number >= sequence:
                self._batch.add(binding.number, kind, number, body)

    def amend_login(self, binding: Binding, sequence: int, fields: Message) -> None:
        """Change fields of an unanswered login, for when it is resent."""
        kind, body, since = binding.pending.get(sequence, (0, b"", 0.0))
        if kind == RequestKind.LOGIN:
            amended = pack({**unpack(body), **fields})
            self.unanswered_bytes += len(amended) - len(body)
            binding.pending[sequence] = (kind, amended, since)

    def answered(self, binding: Binding, sequence: int) -> Pending | None:
        """Remove and return the request that was answered; None if it was answered before."""
        pending = binding.pending.pop(sequence, None)
        if pending is not None:
            self.unanswered_bytes -= len(pending[1])
        return pending

    def drop_requests(self, binding: Binding) -> list[Pending]:
        """Remove and return all unanswered requests of a connection."""
        dropped = list(binding.pending.values())
        binding.pending.clear()
        self.unanswered_bytes -= sum(len(body) for _, body, _ in dropped)
        return dropped

    def remove_binding(self, binding: Binding, now: float, *, gone: bool) -> None:
        """Detach a connection from this link. With `gone`, the worker is told that it has closed."""
        self.drop_requests(binding)
        del self.bindings[binding.number]
        binding.group = -1
        binding.token = ""
        if not gone:
            return
        binding.sequence += 1
        self._gone_notices.append((binding.number, binding.sequence, now))
        if len(self._gone_notices) > MAX_GONE_NOTICES or now - self._gone_notices[0][2] >= 2 * GONE_NOTICE_S:
            self._gone_notices.popleft()
        if self.state is _OPEN:
            # even if `_rebind` has not reached this connection yet: the worker may know it from the log
            self._batch.add(binding.number, RequestKind.GONE, binding.sequence, b"")

    def for_new_group(self, group: int, now: float) -> WorkerLink:
        """Create the link for a group that was split off this one. It inherits the GONE notices."""
        link = WorkerLink(group, self._name, self.boot, self._digest, now, may_pause=self._may_pause)
        link._gone_notices.extend(self._gone_notices)
        return link

    def give(self, binding: Binding, other: WorkerLink) -> None:
        """Move a connection and its unanswered requests to the link of the group that now has its session."""
        size = sum(len(body) for _, body, _ in binding.pending.values())
        del self.bindings[binding.number]
        self.unanswered_bytes -= size
        other.bindings[binding.number] = binding
        other.unanswered_bytes += size
        binding.group = other.group
        binding.link_attempt = 0
        other._to_rebind.append(binding.number)

    def expire(self, now: float) -> list[tuple[Binding, list[Pending]]]:
        """Remove requests that have waited for UNAVAILABLE_S for a group without a worker; by connection."""
        if self.state is _OPEN or now - self.down_since < UNAVAILABLE_S:
            return []
        expired = []
        for binding in self.bindings.values():
            if now - binding.oldest_since >= UNAVAILABLE_S:
                expired.append((binding, self.take_older(binding, now - UNAVAILABLE_S)))
        return expired

    def take_older(self, binding: Binding, limit: float) -> list[Pending]:
        """Remove and return the requests received until `limit`.

        If a login is among them, all requests of the connection are returned: they were meant for its
        session.
        """
        due = [sequence for sequence, pending in binding.pending.items() if pending[2] <= limit]
        if any(binding.pending[sequence][0] in LOGINS for sequence in due):
            return self.drop_requests(binding)
        return [pending for sequence in due if (pending := self.answered(binding, sequence)) is not None]

    def unavailable_error(self) -> ClientError:
        """The error for requests that no worker has answered.

        It omits the route's reason, which can quote a worker's log. `cs-cluster status` shows that.
        """
        return ClientError(
            "unavailable",
            f"partition group {self.group} has no worker now. "
            "The request may have run: send it again with the same integer id",
        )

    # --- sending ----------------------------------------------------------------------------------------

    def _rebind(self) -> None:
        """Announce connections to the worker and resend their requests, as many as fit into one batch."""
        while self._to_rebind and not self._batch.is_full:
            binding = self.bindings.get(self._to_rebind.popleft())
            if binding is None or binding.link_attempt == self.attempt:
                # The connection has closed or moved while it was queued, or was queued twice.
                continue
            binding.link_attempt = self.attempt
            if binding.token:
                self._batch.add(binding.number, RequestKind.RESUME, 0, binding.rebind_body())
            for sequence, (kind, body, _) in binding.pending.items():
                self._batch.add(binding.number, kind, sequence, body)

    def flush(self, now: float) -> list[LinkEffect]:
        """Send everything that was added since the last flush, in as few messages as possible."""
        if self.state is not _OPEN:
            return []
        if self._to_rebind:
            self._rebind()
        if self._batch:
            batch, self._batch = self._batch, RequestBatch()
            for first, after in batch.parts():
                make = partial(batch.requests, first, after, self._grant)
                if not self._duplex.send(make, now):
                    self._overflowed = True  # the next tick reconnects, which resends the unanswered requests
        return self._effects()

    @property
    def unflushed(self) -> bool:
        """Whether there is something to flush."""
        return self.state is _OPEN and bool(self._to_rebind or self._batch)

    @property
    def settled(self) -> bool:
        """Whether the worker has acknowledged everything."""
        return self.state is not LinkState.OPEN or not (self._duplex.sender.unacknowledged or self.unflushed)

    def check_invariants(self) -> None:
        """Bindings belong to this group, their requests are in order, and the sizes add up."""
        self._duplex.sender.check_invariants()
        assert not self._out
        total_bytes = 0
        for number, binding in self.bindings.items():
            assert binding.number == number and binding.group == self.group
            assert list(binding.pending) == sorted(binding.pending)
            total_bytes += sum(len(body) for _, body, _ in binding.pending.values())
        assert total_bytes == self.unanswered_bytes, (total_bytes, self.unanswered_bytes)
