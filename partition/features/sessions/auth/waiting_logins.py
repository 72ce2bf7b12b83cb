"""Holds a request whose login handler waits for a background function, and its connection's later requests.

Authentication precedes every effect of a request, be it a login, a token renewal or an HTTP request.
`LoginMustWait` therefore abandons the request, and it runs again with the function's result at hand, so that
bans and limits are checked when it takes effect. These requests wait in the same way for a lent object,
and logins for their turn in the waiting line.

Rate limits apply before the function, and bans and `@plugin.admit` after it.

Invariant: nothing here is stored. A gateway resends its unanswered requests whenever it connects to a worker.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from msgspec.structs import replace

from connserver.cluster.messages import OutputKind, RequestKind
from connserver.cluster.messages.streams import LoginRequest
from connserver.errors import ClientError
from connserver.limits import LINE_HOLD_S, LINE_LOGIN_BYTES, LOGIN_LIMIT, LOGIN_WAIT_S, STALLED_LOAN_S, Limits
from connserver.plugin.results import Result
from connserver.runtime.rate_limits import AddressLimit
from partition.features.core import Core
from partition.features.sessions.auth.logins import GameFull, LoginMustWait, Logins, Waited
from partition.features.sessions.burst_budget import BurstBudget
from partition.features.sessions.held_calls import HeldCalls
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.handlers.effects import Background
from partition.kernel.suspects import key_of
from partition.kernel.ticks import SHARE_S
from partition.kernel.waiting.work import Repeat
from partition.messages.callers import SYSTEM_CALLER, Caller
from partition.messages.operations import Binding
from partition.objects.transaction import Blocked


@dataclass(slots=True, repr=False)
class _Wait:
    """`requests`: sequence → (kind, body), beginning with the one that waits.

    For `finished` and `waited`, see `Logins`.
    """

    binding: Binding
    deadline: float
    """In Unix seconds. Infinity for a login that may stay in the waiting line."""
    requests: dict[int, tuple[int, bytes]]
    finished: tuple[LoginRequest, Background, Result] | None
    waited: Waited | None


@dataclass(slots=True, repr=False)
class _WorkWait(_Wait):
    """A wait for background work, rather than for a lent object or a slot."""

    login: LoginRequest
    work: Background
    is_http: bool


class WaitingLogins:
    """The logins that wait, by connection.

    `execute` is `Group.request`, and `submit` runs a function on one of the worker's threads.
    """

    def __init__(
        self,
        core: Core,
        logins: Logins,
        held: HeldCalls,
        limits: Limits,
        execute: Callable[[int, int, int, int, bytes, float], None],
        submit: Callable[[Background, Caller], None],
    ) -> None:
        self.waits: dict[Binding, _Wait] = {}
        """All waits. Those in `verified` and `_timed` are here too."""
        self.verified: dict[Binding, _Wait] = {}
        """The waits whose work has finished while too many others did. Ticks continue them."""
        self._timed: dict[Binding, _Wait] = {}
        """The waits that have a deadline."""
        self._budget = BurstBudget(core.host.stopwatch)
        self._limit = logins.player_limit
        self._core = core
        self._logins = logins
        self._held = held
        self._execute = execute
        self._submit = submit
        per_minute = limits.logins_per_minute
        self._abandoned = AddressLimit(LOGIN_LIMIT, "logins", per_s=per_minute / 60, burst=per_minute)
        """Gateways count an HTTP request only once it is refused, so those that hang up are counted here."""

    def begin(
        self, binding: Binding, kind: int, sequence: int, body: bytes, must_wait: LoginMustWait
    ) -> None:
        """Hold a request, and start the work that it waits for."""
        now = self._core.turn.now
        work = must_wait.work
        is_http = kind == RequestKind.HTTP
        requests = {sequence: (kind, body)}
        wait = _WorkWait(
            binding=binding,
            deadline=now + LOGIN_WAIT_S,
            requests=requests,
            finished=None,
            waited=None,
            login=must_wait.login,
            work=work,
            is_http=is_http,
        )
        self.waits[binding] = self._timed[binding] = wait
        if not self._core.ticks.crash_guard.allows(_crash_key(binding), "login", "", ""):
            self._refuse(wait, ClientError("quarantined", "this connection's requests have crashed workers"))
        elif wait.is_http and (limited := self._abandoned.refusal(work.address, now)) is not None:
            self._refuse(wait, limited)
        else:
            self._submit(replace(work, question=wait, is_login=True), SYSTEM_CALLER)

    def hold(self, binding: Binding, kind: int, sequence: int, body: bytes, obstacle: Blocked) -> None:
        """Hold a request until its obstacle is gone or has stalled."""
        core = self._core
        finished = self._logins.finished
        wait = _Wait(
            binding, core.turn.now + STALLED_LOAN_S, {sequence: (kind, body)}, finished, self._logins.waited
        )
        self.waits[binding] = self._timed[binding] = wait
        core.executor.wait(obstacle, Repeat(("request", binding), self._continue, (wait,)))

    def line_up(self, binding: Binding, kind: int, sequence: int, body: bytes, full: GameFull) -> None:
        """Hold a login until it gets a slot.

        A client that cannot wait in line is held briefly, so that it can get a slot by trying again.
        """
        login = full.waited.login
        wait = self.waits[binding] = _Wait(binding, inf, {sequence: (kind, body)}, None, full.waited)
        arrived = min(login.arrived or inf, self._core.turn.now)
        earliest = self._limit.line.join(binding, full.user, arrived, listens=login.line)
        if earliest < arrived:  # the next primary will know only what the gateway resends
            self._core.turn.message(*binding, OutputKind.ARRIVED, {"arrived": earliest}, sequence)
        if not login.line or len(body) > LINE_LOGIN_BYTES:
            self._refuse_soon(wait)

    def _refuse_soon(self, wait: _Wait) -> None:
        wait.deadline = self._core.turn.now + LINE_HOLD_S
        self._timed[wait.binding] = wait

    def holds(self, binding: Binding, kind: int, sequence: int, body: bytes) -> bool:
        """Hold a request if it is behind a waiting login, and return whether it is."""
        wait = self.waits.get(binding)
        if wait is None:
            return False
        if kind == RequestKind.GONE:
            self._drop(wait)
            if isinstance(wait, _WorkWait) and wait.is_http:
                self._abandoned.count(wait.work.address, self._core.turn.now)
            return False
        if not sequence or kind == RequestKind.INPUT:  # these get no reply
            return False
        wait.requests.setdefault(sequence, (kind, body))
        is_in_line = wait.deadline == inf
        if is_in_line and len(wait.requests) > 1:
            self._refuse_soon(wait)  # or the line could fill its gateway's room for unanswered requests
        return True

    def drop_gateway(self, gateway: int) -> None:
        """Forget the requests of a gateway that has lost its stream, because it may have failed them."""
        for wait in [wait for wait in self.waits.values() if wait.binding[0] == gateway]:
            self._drop(wait)

    def _drop(self, wait: _Wait) -> None:
        del self.waits[wait.binding]
        self._timed.pop(wait.binding, None)
        self.verified.pop(wait.binding, None)
        self._limit.line.leave(wait.binding, self._core.turn.now)
        wait.requests = {}  # a thread that hangs keeps `wait` alive

    def finish(self, work: Background, result: Result) -> None:
        """Continue the login that started this work, unless it has timed out or lost its connection."""
        wait: _WorkWait = work.question
        wait.finished = wait.login, work, result
        if self.waits.get(wait.binding) is not wait:
            return
        if self.verified or self._budget.is_used_up:
            self.verified[wait.binding] = self._timed.pop(wait.binding)
            return
        with self._budget.charge():
            self._continue(wait)

    def _refuse(self, wait: _WorkWait, error: ClientError) -> None:
        """Fail a login without running its `then`, which could wait again."""
        wait.finished = wait.login, replace(wait.work, then=""), Result.of(None, error)
        self._continue(wait)

    def _continue(self, wait: _Wait) -> None:
        """Run the held requests in order. Only the first sees the result for which it has waited."""
        if self.waits.get(wait.binding) is not wait:
            return
        core = self._core
        requests = wait.requests
        logins = self._logins
        self._drop(wait)
        logins.finished = wait.finished
        logins.waited = wait.waited
        ticks = core.ticks
        is_out_of_time = False
        until = ticks.clock() + SHARE_S
        for sequence, (kind, body) in requests.items():
            if is_out_of_time and kind == RequestKind.CALL and core.sessions.at(*wait.binding):
                self._held.hold(wait.binding, sequence, body)  # so that other users get their turn
                continue
            ticks.crash_guard.enter(_crash_key(wait.binding))
            self._execute(*wait.binding, kind, sequence, body, core.turn.now)
            if logins.finished is not None and isinstance(self.waits.get(wait.binding), _WorkWait):
                self.waits[wait.binding].deadline = wait.deadline  # `then` waits for another function
            logins.finished = logins.waited = None
            is_out_of_time = ticks.clock() >= until and wait.binding not in self.waits
            core.turn.end_if_large()

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Continue the logins that can, and end the waits that have taken too long."""
        if not self.waits:
            return
        while (ready := self._next_ready()) is not None:
            self._continue(ready)
            if not has_time_left():
                break
        now = self._core.turn.now
        for wait in [wait for wait in self._timed.values() if wait.deadline <= now]:
            if isinstance(wait, _WorkWait):
                reason = f"{wait.work.function} has not checked the login in {LOGIN_WAIT_S} s; try again"
                self._refuse(wait, ClientError("unavailable", reason, retry_after_ms=1000))
            else:
                self._continue(wait)
            if not has_time_left():
                return

    def _next_ready(self) -> _Wait | None:
        """Return the login whose turn in the line has come, marked as such, or else a verified one."""
        binding = self._limit.next_login()
        if binding is None:
            return next(iter(self.verified.values()), None)
        wait = self.waits[binding]
        assert wait.waited is not None
        wait.waited = wait.waited._replace(is_next=True)
        return wait

    def next_due(self) -> float:
        """When a login can next continue or time out, or the line needs slots; infinity if none waits."""
        if not self.waits:
            return inf
        if self.verified or self._limit.next_login() is not None:
            return 0.0
        deadline = min((wait.deadline for wait in self._timed.values()), default=inf)
        return min(deadline, self._limit.next_due())


def _crash_key(binding: Binding) -> int:
    return key_of("login", *map(str, binding))
