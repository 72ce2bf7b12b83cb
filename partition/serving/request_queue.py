"""Fair queuing of the requests that a busy worker cannot execute on arrival. No I/O.

A *sender* is a user with all their connections. After a sender has used some time, its next requests count as
arriving only when every waiting sender could have used as much (virtual clock scheduling). That decides the
order alone: the worker never idles because of it.

Logins and resumes have no sender yet. They wait in the `login_queue`, which takes turns with all senders
together, so a crowd gets at most half of the time while players need the rest.

A `RequestRow` is (gateway boot, connection, kind, sequence, body), and `row[:2]` is its `Binding`.

Invariants: each connection's items run in order. Nothing here is stored, because a gateway resends its
unanswered requests on every new stream.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable, Iterator, Sized
from heapq import heapify, heappop, heappush
from itertools import count
from typing import Final

from connserver.cluster.messages import RequestKind
from connserver.cluster.messages.streams import HttpCall
from connserver.protocol.model import unpack_trusted
from connserver.protocol.records import record_reader
from connserver.runtime.rate_limits import Buckets
from partition.features.sessions.session_registry import SessionRegistry
from partition.messages.operations import Binding
from partition.serving.login_queue import LoginQueue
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

LATE_S: Final = 0.5
"""Logins slow down while requests wait longer than this, because each new player adds more requests."""

ABANDONED_S: Final = 2.0
"""Calls behind a login are dropped with it if their client has closed the connection after this long."""

NEWCOMERS: Final = "newcomers"
"""The sender in `send_windows` for all logins and resumes, whose hooks can keep other groups busy."""
NEWCOMERS_WINDOW: Final = 16

_RESUME = int(RequestKind.RESUME)
_LOGINS = int(RequestKind.LOGIN), _RESUME
_HTTP, _INPUT, _GONE = int(RequestKind.HTTP), int(RequestKind.INPUT), int(RequestKind.GONE)
_read_http = record_reader(HttpCall)


class RequestQueue:
    """The waiting requests of all gateways. `stopwatch()` returns monotonic seconds."""

    def __init__(
        self,
        sessions: SessionRegistry,
        windows: SendWindows,
        stopwatch: Callable[[], float],
        login_backlog: Sized,
    ) -> None:
        self.windows = windows
        self.connections: dict[Binding, deque[tuple[RequestRow, ResentRequests | None]]] = {}
        """Each connection's waiting requests, with the replies against which resent ones are checked."""
        self.ready: list[tuple[float, int, Hashable]] = []
        """A heap of (virtual arrival time, serial, sender) for the waiting senders not in `_blocked`."""
        self._blocked: set[Hashable] = set()
        """The waiting senders whose window is full."""
        self._senders: dict[Hashable, deque[Binding]] = {}
        """The waiting connections of each sender, which take turns."""
        self._delays = Buckets[Hashable]()
        """By sender, the seconds that are added to its requests' arrival time."""
        self._sessions = sessions
        self._stopwatch = stopwatch
        self._order = count()
        self._size = 0
        """The bytes that count towards MAX_BYTES."""
        self._logins = LoginQueue(sessions)
        self._login_backlog = login_backlog
        self._login_debt_s = 0.0
        """The time that the senders may use before the next login."""

    @property
    def has_work(self) -> bool:
        """Whether `take` would yield something."""
        return bool(self.ready) or self._may_log_in()

    def _may_log_in(self) -> bool:
        if not self._logins.waiting:
            return False
        if self.is_full:
            return True
        if NEWCOMERS in self.windows.full:
            return False
        return self._logins.has_resumes or not self._login_backlog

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

    def fill_windows(self, row: RequestRow, sent: dict[int, int]) -> bool:
        """Count and clear a request's outbox messages, and return whether its sender must now wait."""
        sender = self.sender_of(row)
        while sent:
            target, number = sent.popitem()
            self.windows.add(sender, target, number)
            if row[2] in _LOGINS:
                self.windows.add(NEWCOMERS, target, number, NEWCOMERS_WINDOW)
        return sender in self.windows.full or NEWCOMERS in self.windows.full

    def offer(self, row: RequestRow, resent: ResentRequests | None, *, is_busy: bool) -> bool:
        """Queue an item if it cannot run now, and return whether it was queued."""
        binding = row[:2]
        if (rows := self.connections.get(binding)) is None:
            if row[2] == _INPUT:  # inputs have queues and budgets of their own
                return False
            if row[2] in _LOGINS and self._sessions.at(*binding) is None:
                if not (is_busy or self._must_login_wait()):
                    return False
                self._enlist_login(row, self._stopwatch())
            else:
                sender = self.sender_of(row)
                if not (is_busy or self.ready or sender in self.windows.full):
                    return False
                self._enlist(sender, binding, self._stopwatch())
            rows = self.connections[binding] = deque()
        elif row[2] == _GONE and self._is_abandoned(binding):
            self._logins.abandon(binding, self._stopwatch())
            self._discard(binding)
            return self.offer(row, resent, is_busy=is_busy)
        rows.append((row, resent))
        self._size += _size_of(row)
        return True

    def _must_login_wait(self) -> bool:
        if self.ready or self._logins.waiting:
            return True
        return NEWCOMERS in self.windows.full or bool(self._login_backlog)

    def _is_abandoned(self, binding: Binding) -> bool:
        """Whether a connection has closed because its client has given up a login."""
        if binding not in self._logins.waiting:
            return False
        if len(self.connections[binding]) == 1:
            return True
        # A script can send a login and a call, and close without waiting for the replies.
        return self._stopwatch() - self._logins.arrival_of(binding) >= ABANDONED_S

    def _discard(self, binding: Binding) -> None:
        self._size -= sum(_size_of(row) for row, _ in self.connections.pop(binding))

    def _enlist_login(self, row: RequestRow, now: float) -> None:
        resumed = None
        if row[2] == _RESUME:
            resumed = self._sessions.with_token(str(unpack_trusted(row[4])["resume"]))
        self._logins.add(row[:2], resumed, now)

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
        candidates = self._senders if self.is_full else reopened
        for sender in candidates:
            if sender in self._blocked:
                self._blocked.remove(sender)
                self._schedule(sender, now)

    def take(self, until: float) -> Iterator[RequestRow]:
        """Yield requests until that time, and charge their senders for the time in between. Exhaust it."""
        now = self._stopwatch()
        while self.ready or self._may_log_in():
            if self._logins.waiting and self._is_turn_of_logins():
                yield from self._take_logins(now)
                if (now := self._stopwatch()) >= until:
                    return
                continue
            *_, sender = heappop(self.ready)
            binding = self._senders[sender].popleft()
            began = now
            rows = self.connections[binding]
            while rows:
                row, resent = rows.popleft()
                self._size -= _size_of(row)
                if resent is None or not resent.is_answered(row):
                    yield row
                now = self._stopwatch()
                # After a login, the connection belongs to another sender.
                if now - began >= QUANTUM_S or sender == binding or sender in self.windows.full:
                    break
            self._requeue(sender, binding, now - began, now)
            if now >= until:
                return

    def _is_turn_of_logins(self) -> bool:
        if self.ready and self._login_debt_s > 0:
            return False
        return self._may_log_in()

    def _take_logins(self, began: float) -> Iterator[RequestRow]:
        """Yield logins and resumes for one quantum."""
        late_s = max(began - self.ready[0][0] - LATE_S, 0.0) if self.ready else 0.0
        now = began
        while now - began < QUANTUM_S and self._may_log_in():
            binding = self._logins.pop(now)
            row, resent = self.connections[binding].popleft()
            if resent is None or not resent.is_answered(row):
                yield row
            now = self._stopwatch()
            self._continue_connection(binding, now)
        self._login_debt_s = min(now - began + late_s, MAX_DELAY_S)

    def _requeue(self, sender: Hashable, binding: Binding, used_s: float, now: float) -> None:
        self._login_debt_s -= used_s
        self._delays.fill(sender, min(used_s * (len(self.ready) + 1), MAX_DELAY_S), now)
        if self._senders[sender]:
            self._schedule(sender, now)
        else:
            del self._senders[sender]
        self._continue_connection(binding, now)

    def _continue_connection(self, binding: Binding, now: float) -> None:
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
            last_row, _ = rows[-1]
            is_closed = last_row[2] == _GONE
            if binding[0] == boot and not is_closed:
                self._discard(binding)
                if binding in self._logins.waiting:
                    self._logins.remove(binding)
        senders, self._senders = self._senders, {}
        for sender, bindings in senders.items():
            kept = deque(binding for binding in bindings if binding in self.connections)
            if kept:
                self._senders[sender] = kept
        self._blocked.intersection_update(self._senders)
        self.ready = [entry for entry in self.ready if entry[2] in self._senders]
        heapify(self.ready)

    def check_invariants(self) -> None:
        """Assert that each waiting connection has one sender, and each sender one place."""
        enlisted = [each for bindings in self._senders.values() for each in bindings]
        assert sorted([*enlisted, *self._logins.waiting]) == sorted(self.connections)
        placed = [*self._blocked, *(sender for *_, sender in self.ready)]
        assert len(placed) == len(self._senders) and set(placed) == set(self._senders)
        assert self._blocked <= self.windows.full.keys() and all(self.connections.values())
        assert self._size == sum(_size_of(row) for rows in self.connections.values() for row, _ in rows)


def _size_of(row: RequestRow) -> int:
    """Logins do not count, or a crowd would keep the players' requests unread. Gateways limit their size."""
    return 0 if row[2] in _LOGINS else len(row[4]) + ROW_BYTES
