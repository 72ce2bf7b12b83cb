"""Runs the plugins' gates before logins, resumes and calls, and repeatedly for connected sessions.

Inputs bypass the session's group, so only a disconnect stops them. A gate can depend on anything, even the
time, so sessions are polled. Nothing here is stored. `gate_polls` decides what counts as maintenance.

Invariant: a gate that fails lets nothing new in, but costs nobody a session, a payment or a match.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from math import inf
from typing import Final

from connserver import telemetry
from connserver.errors import ClientError
from connserver.limits import STAFF_ROLE
from connserver.protocol.close_codes import CloseCode
from connserver.protocol.ids import partition_of
from connserver.protocol.model import Message
from connserver.protocol.names import composed
from connserver.protocol.records import replace
from partition.features.core import Core
from partition.features.sessions.people import People
from partition.features.sessions.presence import Presence
from partition.features.sessions.session import Session, caller_of_session
from partition.features.sessions.termination import close
from partition.kernel.crash_guard import CrashGuard, guarded
from partition.kernel.executor import RequestMustWait
from partition.kernel.handlers.invocation import Invocation
from partition.kernel.handlers.methods import Method
from partition.kernel.handlers.policies import CHECK
from partition.kernel.suspects import key_of
from partition.messages.callers import Caller
from partition.objects.transaction import Blocked

log = telemetry.RateLimited(telemetry.get_logger(__name__), per_s=1 / 60, burst=1)

LOGIN: Final = "login"
"""The `method` that asks whether a client may be connected at all."""
MAINTENANCE: Final = "maintenance"
"""The code with which a gate closes the game."""
UNGATED: Final = frozenset(
    {"hello", "ping", "time", "methods", "login", "session.resume", "logout", "room.leave"}
)
"""The built-in methods that only maintain or end what a session already has."""
ROOM_WRITES: Final = frozenset({"room.send", "room.update"})

RECHECK_S: Final = 1.0
RECHECK_SESSIONS: Final = 500
"""Sessions per RECHECK_S. This bounds both the cost of polling and the rate of disconnects."""

MIN_RETRY_MS: Final = 5_000
DEFAULT_RETRY_MS: Final = 30_000
MAX_RETRY_MS: Final = 300_000

MAX_TIMEOUTS: Final = 3
SUSPEND_S: Final = 5.0
"""After MAX_TIMEOUTS in a row, a gate fails for this long without running, or it would stall the group."""


class GateFailed(ClientError):
    """A gate has not decided."""

    def __init__(self, incident: str | None) -> None:
        reason = "the game cannot check who may play; try again later"
        super().__init__(
            "plugin_error", reason, code="gate_failed", retry_after_ms=DEFAULT_RETRY_MS, incident=incident
        )


class TurnedAway(ClientError):
    """A client may not be connected. Its reply is marked, so that libraries can tell it from a ban."""

    def fields(self) -> dict[str, str | int]:
        return {**super().fields(), "gate": True}


def restoring() -> TurnedAway:
    """Return the error for all clients while a restore's bans and passwords are being applied again."""
    reason = "the game is starting after a restore; try again shortly"
    return TurnedAway("unavailable", reason, code="restoring", retry_after_ms=1_000)


def _room_kind_in(message: Message) -> str:
    room = message.get("room")
    return composed(room).partition(":")[0] if isinstance(room, str) else ""


def _retry_range_ms(refusal: ClientError) -> range | None:
    """Return the delays that a client can be told to wait, or None if the refusal is final."""
    if refusal.retry_after_ms is not None:
        wanted_ms = refusal.retry_after_ms
    elif refusal.code == MAINTENANCE or isinstance(refusal, Blocked):
        wanted_ms = DEFAULT_RETRY_MS
    else:
        return None
    shortest_ms = min(max(wanted_ms, MIN_RETRY_MS), MAX_RETRY_MS)
    jitter_ms = min(shortest_ms, DEFAULT_RETRY_MS)
    return range(shortest_ms, shortest_ms + jitter_ms)


def longest_retry_s(refusal: ClientError) -> float:
    """Return how long a client can be told to wait after this refusal."""
    delays_ms = _retry_range_ms(refusal)
    return delays_ms.stop / 1000 if delays_ms else 0.0


class Gate:
    """Asks the gates of all plugins. The first objection counts."""

    def __init__(self, core: Core, people: People, presence: Presence) -> None:
        self._executor = core.executor
        self._dispatcher = core.dispatcher
        self._sessions = core.sessions
        self._turn = core.turn
        self._ledger = core.ledger
        self._hold = core.hold
        self._stops = core.stops
        self._people = people
        self._presence = presence
        self._unchecked: list[Session] = []
        self._checks_left = 0
        """How many of these may be checked before the next interval."""
        self._interval_began = -inf
        self._is_closing = False
        """Whether this is the first pass since the gate has closed for maintenance."""
        self._urgent: dict[int, Session] = {}
        """Sessions whose call maintenance has refused. Their matches run until they are disconnected."""
        self._timeouts: dict[Method, tuple[int, float]] = {}
        """By gate: its consecutive timeouts, and the time of the last."""

    @property
    def is_restoring(self) -> bool:
        """Whether nobody may log in yet, whatever the plugins say."""
        return self._ledger.is_replaying

    def restore_refusal(self, user: int) -> TurnedAway | None:
        """Return why a restore keeps a user out: its replay runs, or has failed for their ban or access."""
        if self.is_restoring:
            return restoring()
        if any(entry.keeps_player_out for entry in self._ledger.open_entries_of(user)):
            reason = "this account awaits the game's operator after a restore; try again later"
            return TurnedAway("unavailable", reason, code="restoring", retry_after_ms=DEFAULT_RETRY_MS)
        return None

    # --- requests, which may get RequestMustWait ---

    def check_call(self, session: Session, name: str, message: Message) -> None:
        """Raise ClientError unless a session may call a built-in method or a plugin's."""
        method = self._dispatcher.plugins.methods.get(name)
        if name in UNGATED:
            return
        if method is not None and not method.is_gated:
            return
        kind = _room_kind_in(message) if name == "room.join" else ""
        errors = self._objections(name, caller_of_session(session), session.address, session.claims, kind)
        for error in errors:
            if self._stops.is_closed:
                self._urgent[session.oid] = session
            elif isinstance(error, GateFailed) and self._is_move(name, method, message):
                continue  # the match's clocks keep running
            raise error

    def _is_move(self, name: str, method: Method | None, message: Message) -> bool:
        """Whether a call acts in a match. Its room admits only members."""
        if method is not None:
            kind = method.room
        elif name in ROOM_WRITES:
            kind = _room_kind_in(message)
        else:
            return False
        declared = self._dispatcher.plugins.rooms.get(kind)
        return declared is not None and declared.is_match

    def check_http(self, method: Method, caller: Caller, address: str, claims: Message) -> None:
        """Raise ClientError unless a user may make an HTTP request, which is both a login and a call."""
        if not method.is_gated:
            return
        for name in (LOGIN, method.name):
            if error := self._ask(name, caller, address, claims):
                raise self._turned_away(error, retries=True)

    def login_refusal(self, caller: Caller, address: str, claims: Message) -> ClientError | None:
        """Return why an authenticated user may not open a session."""
        error = self._ask(LOGIN, caller, address, claims)
        if error is None:
            return None
        return self._turned_away(error, retries=isinstance(error, Blocked))

    def full_refusal(self) -> TurnedAway:
        """Return the error for a login that cannot wait any longer for the limit on players."""
        reason = "the game is full; try again shortly"
        refusal = ClientError("refused", reason, code="full", retry_after_ms=MIN_RETRY_MS)
        return self._turned_away(refusal, retries=False)

    def resume_refusal(self, session: Session, build: int, address: str) -> ClientError | None:
        """Return why a session may not continue on a new connection."""
        error = self._ask(LOGIN, replace(caller_of_session(session), build=build), address, session.claims)
        if error is None:
            return None
        if isinstance(error, Blocked):
            return None  # the gate could not run, which must not cost a session
        # Nor must a gate that fails. During maintenance, however, the session is kept anyway, and a resume
        # would restart the clock of a player who cannot move.
        if isinstance(error, GateFailed) and not self._stops.is_closed:
            return None
        return self._turned_away(error, retries=True)

    def _turned_away(self, refusal: ClientError, *, retries: bool) -> TurnedAway:
        """Convert a gate's refusal into the error for a client that may not be connected.

        With `retries`, a temporary refusal is `unavailable`, after which even a library that knows no
        gates keeps its session. Such a library adds no jitter to the delay, so that is done here.
        """
        delays_ms = _retry_range_ms(refusal)
        delay_ms = self._dispatcher.random.choice(delays_ms) if delays_ms else None
        error = "unavailable" if retries and delay_ms else "refused"
        code = refusal.code or refusal.error
        return TurnedAway(
            error, refusal.reason, code=code, retry_after_ms=delay_ms, incident=refusal.incident
        )

    def _ask(
        self, name: str, caller: Caller, address: str, claims: Message, room: str = ""
    ) -> ClientError | None:
        return next(self._objections(name, caller, address, claims, room), None)

    def _objections(
        self, name: str, caller: Caller, address: str, claims: Message, room: str
    ) -> Iterator[ClientError]:
        if STAFF_ROLE not in caller.roles and (error := self._hold.refusal()) is not None:
            yield error
        for gate in self._dispatcher.plugins.gates:
            if (error := self.ask_one(gate, name, room, caller, address, claims)) is not None:
                yield error

    def ask_one(
        self, gate: Method, name: str, room: str, caller: Caller, address: str, claims: Message
    ) -> ClientError | None:
        """Return one gate's objection to a method. `room` is the kind that is joined or started."""
        timeouts, last_at = self._timeouts.get(gate, (0, 0.0))
        is_suspended = timeouts >= MAX_TIMEOUTS and 0 <= self._turn.now - last_at < SUSPEND_S
        if is_suspended:
            return GateFailed(None)
        # Without the session, a gate sees the same before and after the login.
        invocation = Invocation(CHECK, gate, None, replace(caller, session=0), None, (name, room))
        invocation.partition = partition_of(caller.user)
        with self._people.request_from(address, claims):
            outcome = self._executor.execute_now(invocation)
        error = outcome.error
        if error is not None and outcome.failed and error.error == "timeout":
            self._timeouts[gate] = timeouts + 1, self._turn.now
        elif timeouts:
            del self._timeouts[gate]
        if error is not None and outcome.failed:
            return GateFailed(error.incident)
        return error

    # --- connected sessions ---

    def next_due(self) -> float:
        """Usually never: a worker ticks once a second anyway, and a `TestWorld` must skip idle days."""
        if self._is_closing and self._unchecked:
            return self._interval_began + RECHECK_S
        return inf

    def recheck_all(self) -> None:
        """Start a new pass over the sessions, because the gate has closed."""
        self._unchecked = self._sessions.all()
        self._interval_began = 0.0
        self._is_closing = True

    def keeps_out(self, session: Session, guard: CrashGuard) -> bool:
        """Whether maintenance or a restore may be why a disconnected session's player has not returned."""
        if self.is_restoring:
            return True
        if self._stops.maintenance is None:
            return False
        if not self._stops.is_closed:
            return True  # the gate has just opened, and the client may still be waiting to retry
        if not session.has_address:
            return True  # after a failover, the gate cannot judge it
        if not self._enter_crash_guard(guard):
            return True
        try:
            return self._ask(LOGIN, caller_of_session(session), session.address, session.claims) is not None
        except RequestMustWait:
            return True

    def _enter_crash_guard(self, guard: CrashGuard) -> bool:
        """Enter the crash guard for timed work, and return whether there are gates that may run."""
        if not (gates := self._dispatcher.plugins.gates):
            return False
        key = key_of("gate", *(f"{gate.name} {gate.version}" for gate in gates))
        return guarded(guard, key, gates[0].name, gates[0].plugin, gates[0].version) is None

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Check the next sessions, and disconnect those that could not log in now."""
        if not self._dispatcher.plugins.gates:
            self._is_closing = False
            return
        if not 0 <= self._turn.now - self._interval_began < RECHECK_S:
            self._interval_began = self._turn.now
            self._checks_left = RECHECK_SESSIONS
            if not self._unchecked:
                self._unchecked = self._sessions.all()
                self._is_closing = False
        if self._urgent:
            self._unchecked += self._urgent.values()
            self._checks_left += len(self._urgent)
            self._urgent.clear()
        if not self._unchecked or not self._checks_left:
            return
        if not self._enter_crash_guard(guard):
            return
        while self._unchecked and self._checks_left and has_time_left():
            session = self._unchecked.pop()
            # After a failover, the gate must not judge an address that the gateway has yet to report.
            if session.binding is not None and session.has_address:
                self._checks_left -= 1
                self._recheck(session)

    def _recheck(self, session: Session) -> None:
        try:
            error = self._ask(LOGIN, caller_of_session(session), session.address, session.claims)
        except RequestMustWait:
            return
        if isinstance(error, GateFailed | Blocked):
            self._checks_left //= 16  # failures are expensive, but one must not hold up the other sessions
        elif error is not None:
            self._disconnect(session, error)

    def _disconnect(self, session: Session, refusal: ClientError) -> None:
        """Tell a client why it is turned away, and close its connection. Its session remains."""
        assert session.binding is not None
        if refusal.code == MAINTENANCE and not self._stops.is_closed:
            remedy = "matches do not pause; let the gate check for maintenance before anything else"
            log.warning("gate.partial_maintenance", remedy=remedy)
        fields = self._turned_away(refusal, retries=True).fields()
        event = {name: value for name, value in fields.items() if name not in ("status", "error", "gate")}
        self._sessions.send(session, {"msg": "session.refused", **event})
        close(self._turn, *session.binding, CloseCode.OVERLOADED, "turned away")
        self._sessions.disconnect(session)
        self._presence.queue_loss(session)
        self._turn.end_if_large()
