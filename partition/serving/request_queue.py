"""Fair queuing of the requests that a busy worker cannot execute on arrival. No I/O.

A *sender* is a user with all their connections. After a sender has used some time, its next requests count as
arriving only when every waiting sender could have used as much (virtual clock scheduling). That decides the
order alone: the worker never idles because of it.

Invariants: each connection's items run in order. Nothing here is stored, because a gateway resends its
unanswered requests on every new stream.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable, Iterator
from heapq import heapify, heappop, heappush
from itertools import count
from typing import Final

from connserver.cluster.messages import RequestKind
from connserver.cluster.messages.streams import HttpCall
from connserver.protocol.records import record_reader
from connserver.runtime.rate_limits import Buckets
from partition.features.sessions.session_registry import SessionRegistry
from partition.messages.operations import Binding
from partition.serving.resent_requests import RequestRow, ResentRequests
from partition.serving.send_windows import SendWindows

QUANTUM_S: Final = 0.001
"""A connection's requests run together for this long, so that their replies share a packet."""

MAX_DELAY_S: Final = 1.0
"""The maximum delay of a sender, because a stall of the process is charged to the running request."""

MAX_BYTES: Final = 8 << 20
"""Beyond this, further requests wait in the gateways, in the order of their arrival."""
ROW_BYTES: Final = 200
"""The memory of a request besides its body."""

_HTTP, _INPUT, _GONE = int(RequestKind.HTTP), int(RequestKind.INPUT), int(RequestKind.GONE)
_read_http = record_reader(HttpCall)


class RequestQueue:
    """The waiting requests of all gateways. `stopwatch()` returns monotonic seconds."""

    def __init__(
        self, sessions: SessionRegistry, windows: SendWindows, stopwatch: Callable[[], float]
    ) -> None:
        self.windows = windows
        self.connections: dict[Binding, deque[tuple[RequestRow, ResentRequests | None]]] = {}
        self.ready: list[tuple[float, int, Hashable]] = []
        """A heap of the waiting senders, except those in `_blocked`."""
        self._blocked: set[Hashable] = set()
        """The waiting senders whose window is full."""
        self._senders: dict[Hashable, deque[Binding]] = {}
        self._delays = Buckets[Hashable]()
        self._sessions = sessions
        self._stopwatch = stopwatch
        self._order = count()
        self._size = 0

    @property
    def is_full(self) -> bool:
        """Whether requests must run before more can be queued."""
        return self._size > MAX_BYTES

    def sender_of(self, row: RequestRow) -> Hashable:
        """Return who is charged for a request. An unverified name must not be charged to its real owner."""
        boot, connection, kind, _, body = row
        if kind == _HTTP:
            call = _read_http(body)
            return call.address, call.login.get("user")
        session = self._sessions.at(boot, connection)
        return (boot, connection) if session is None else session.user

    def offer(self, row: RequestRow, resent: ResentRequests | None, *, is_busy: bool) -> bool:
        """Queue an item if it cannot run now, and return whether it was queued."""
        binding = row[:2]
        if (rows := self.connections.get(binding)) is None:
            if row[2] == _INPUT:  # inputs have queues and budgets of their own
                return False
            sender = self.sender_of(row)
            if not (is_busy or self.ready or sender in self.windows.full):
                return False
            rows = self.connections[binding] = deque()
            self._enlist(sender, binding, self._stopwatch())
        rows.append((row, resent))
        self._size += len(row[4]) + ROW_BYTES
        return True

    def _enlist(self, sender: Hashable, binding: Binding, now: float) -> None:
        if sender not in self._senders:
            self._senders[sender] = deque()
            self._schedule(sender, now)
        self._senders[sender].append(binding)

    def _schedule(self, sender: Hashable, now: float) -> None:
        if sender in self.windows.full and not self.is_full:
            self._blocked.add(sender)
        else:
            due = now + self._delays.level(sender, MAX_DELAY_S, now)
            heappush(self.ready, (due, next(self._order), sender))

    def unblock(self) -> None:
        """Schedule the senders whose windows have reopened, or all of them if the queue is full."""
        now = self._stopwatch()
        reopened = self.windows.update(now)
        for sender in self._senders if self.is_full else reopened:
            if sender in self._blocked:
                self._blocked.remove(sender)
                self._schedule(sender, now)

    def take(self, until: float) -> Iterator[RequestRow]:
        """Yield requests until that time, and charge their senders for the time in between. Exhaust it."""
        now = self._stopwatch()
        while self.ready:
            *_, sender = heappop(self.ready)
            binding, began = self._senders[sender].popleft(), now
            rows = self.connections[binding]
            while rows:
                row, resent = rows.popleft()
                self._size -= len(row[4]) + ROW_BYTES
                if resent is None or not resent.is_answered(row):
                    yield row
                now = self._stopwatch()
                # After a login, the connection belongs to another sender.
                if now - began >= QUANTUM_S or sender == binding or sender in self.windows.full:
                    break
            self._requeue(sender, binding, now - began, now)
            if now >= until:
                return

    def _requeue(self, sender: Hashable, binding: Binding, used_s: float, now: float) -> None:
        self._delays.fill(sender, min(used_s * (len(self.ready) + 1), MAX_DELAY_S), now)
        if self._senders[sender]:
            self._schedule(sender, now)
        else:
            del self._senders[sender]
        if rows := self.connections[binding]:
            self._enlist(self.sender_of(rows[0][0]), binding, now)
        else:
            del self.connections[binding]

    def needs(self, resent: ResentRequests) -> bool:
        """Whether a waiting request has yet to be checked against these replies."""
        return any(rows[0][1] is resent for rows in self.connections.values())

    def drop_gateway(self, boot: int) -> None:
        """Discard the requests that will be resent, or one copy could fail and the other run.

        Those of closed connections stay, because the gateway has forgotten them.
        """
        for binding, rows in list(self.connections.items()):
            if binding[0] == boot and rows[-1][0][2] != _GONE:
                self._size -= sum(len(row[4]) + ROW_BYTES for row, _ in self.connections.pop(binding))
        self._senders = {
            sender: kept
            for sender, bindings in self._senders.items()
            if (kept := deque(filter(self.connections.__contains__, bindings)))
        }
        self._blocked.intersection_update(self._senders)
        self.ready = [entry for entry in self.ready if entry[2] in self._senders]
        heapify(self.ready)

    def check_invariants(self) -> None:
        """Assert that each waiting connection has one sender, and each sender one place."""
        assert sorted(each for bindings in self._senders.values() for each in bindings) == sorted(
            self.connections
        )
        placed = [*self._blocked, *(sender for *_, sender in self.ready)]
        assert len(placed) == len(self._senders) and set(placed) == set(self._senders)
        assert self._blocked <= self.windows.full.keys() and all(self.connections.values())
        assert self._size == sum(
            len(row[4]) + ROW_BYTES for rows in self.connections.values() for row, _ in rows
        )
