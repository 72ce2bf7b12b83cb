"""Learns from the gates whether the game is in maintenance, and which kinds of rooms are draining.

Each group asks on behalf of a *visitor*: a user who does not exist, with no roles and the highest build. The
refusals of real players would not do. A group can have rooms but no sessions, all players can be offline, and
a player who is about to lose could provoke one.

Only the codes `maintenance` and `draining` count. A game that is full, for example, is still being played.
A restored game that is not open yet is in maintenance too.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import count
from math import inf
from typing import Any, Final

from connserver.errors import ClientError
from connserver.limits import LARGEST_INTEGER
from connserver.protocol.ids import named_id
from connserver.protocol.records import replace
from partition.features.core import Core
from partition.features.rooms.downtime import RECONNECT_GRACE_S
from partition.features.rooms.drains import DRAINING
from partition.features.rooms.services import RoomServices
from partition.features.sessions.auth.gate import (
    LOGIN,
    MAINTENANCE,
    Gate,
    GateFailed,
    longest_retry_s,
    restoring,
)
from partition.features.sessions.session import Session, caller_of_session
from partition.kernel.crash_guard import CrashGuard, guarded
from partition.kernel.executor import RequestMustWait
from partition.kernel.handlers.methods import Method
from partition.kernel.stops import Closure
from partition.kernel.suspects import key_of
from partition.kernel.waiting.work import Repeat
from partition.messages.callers import Caller
from partition.objects.transaction import Blocked

POLL_INTERVAL_S: Final = 1.0
START: Final = "room.start"
"""The `method` that asks whether a match may start."""
VISITOR_ADDRESS: Final = "192.0.2.1"
"""Reserved for documentation, so it is valid, but on nobody's allowlist."""
RAISED: Final = "cs.raised"
"""The code of a poll's answer if the gate has raised an exception."""


class _Undecided(Exception):
    """A gate is broken, has timed out or lacks a state, so its last answer stays in force."""


class GatePolls:
    """Begins and ends maintenance and drains."""

    def __init__(self, core: Core, gate: Gate, rooms: RoomServices) -> None:
        self._core = core
        self._stops = core.stops
        self._turn = core.turn
        self._gate = gate
        self._rooms = rooms
        self._gates = [_tolerant(each) for each in core.plugins.gates]
        self._visitor: Caller | None = None
        self._polled_at = -inf
        self._has_seen_closure = False
        """Whether the present code has told the visitor of a maintenance, which shows that it works."""
        core.states.changed.connect(lambda state: self._poll_soon())

    def plugins_changed(self) -> None:
        """Ask the new gates."""
        self._gates = [_tolerant(each) for each in self._core.plugins.gates]
        self._has_seen_closure = False
        self._poll_soon()

    @property
    def _has_work(self) -> bool:
        is_in_force = self._stops.maintenance or self._core.drains.reasons or self._core.hold.closure
        return bool(self._gates or is_in_force or self._gate.is_restoring)

    def _poll_soon(self) -> None:
        if self._has_work:
            self._core.executor.soon(Repeat(GatePolls, self._poll, (self._core.host.crash_guard,)))

    def next_due(self) -> float:
        """Return when the wait for returning players ends. Polls share the worker's tick of each second."""
        maintenance = self._stops.maintenance
        return inf if maintenance is None else maintenance.until

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Ask the gates if it is time, and end a maintenance whose players have had time to return."""
        if not self._has_work:
            return
        if not 0 <= self._turn.now - self._polled_at < POLL_INTERVAL_S:
            self._poll(guard)
        if self.next_due() <= self._turn.now:
            self._rooms.downtime.end_maintenance()  # first, while it can still tell which rooms are paused
            self._stops.end_maintenance()
            self._core.timers.unpause_all()
            self._rooms.members.retry_starts()

    def _poll(self, guard: CrashGuard) -> None:
        self._polled_at = self._turn.now
        with suppress(_Undecided, RequestMustWait):
            self._poll_maintenance(guard)
        with suppress(_Undecided, RequestMustWait):
            self._poll_drains(guard)

    def _poll_maintenance(self, guard: CrashGuard) -> None:
        hold = self._core.hold
        imposed = restoring() if self._gate.is_restoring else hold.refusal()
        if imposed is not None:
            self._close(imposed)
            if not hold.write_fields():
                return
        refusal = self._find_refusal(guard, MAINTENANCE, LOGIN)
        if refusal is None:
            self._stops.record_closure(None)
            if imposed is None:
                self._stops.await_players()
            return
        with self._core.states.noting_reads() as fields:  # asked again, so that an open game pays nothing
            self._find_refusal(guard, MAINTENANCE, LOGIN)
        self._has_seen_closure = True
        self._close(refusal)
        self._stops.record_closure(Closure(refusal.reason, fields))
        hold.end()

    def _close(self, refusal: ClientError) -> None:
        if self._stops.maintenance is None:
            self._rooms.downtime.begin_maintenance()
        if not self._stops.is_closed:
            self._core.pauses.forget_returns()
            self._gate.recheck_all()
        self._stops.close(longest_retry_s(refusal) + RECONNECT_GRACE_S)

    def _poll_drains(self, guard: CrashGuard) -> None:
        reasons = {}
        for name, kind in self._core.plugins.rooms.items():
            if kind.is_match and (refusal := self._find_refusal(guard, DRAINING, START, name)):
                reasons[name] = refusal.reason
        former = self._core.drains.reasons
        if reasons != former:
            self._core.drains.change(reasons)
        if former.keys() - reasons.keys():
            self._rooms.members.retry_starts()

    def _find_refusal(self, guard: CrashGuard, code: str, method: str, room: str = "") -> ClientError | None:
        """Return the refusal with this code, even if an earlier gate has another objection to the visitor."""
        for gate in self._gates:
            key = key_of("gate poll", gate.name, gate.version)
            if guarded(guard, key, gate.name, gate.plugin, gate.version):
                raise _Undecided
            error = self._gate.ask_one(gate, method, room, self._find_visitor(), VISITOR_ADDRESS, {})
            if isinstance(error, GateFailed | Blocked):
                raise _Undecided
            if error is not None and error.code == code:
                return error
            has_raised = error is not None and error.code == RAISED
            if has_raised and method == LOGIN and self._stops.is_closed and self._is_broken(gate):
                raise _Undecided  # an update during the maintenance has broken it, so still nobody can play
        return None

    def _is_broken(self, gate: Method) -> bool:
        """Whether a gate that raises for the visitor does so for players, who are asked in turns."""
        sessions = [each for each in self._core.sessions.all() if _is_subject_to_maintenance(each)]
        if not sessions:
            return not self._has_seen_closure
        session = sessions[int(self._turn.now) % len(sessions)]
        address = session.address or VISITOR_ADDRESS
        error = self._gate.ask_one(gate, LOGIN, "", caller_of_session(session), address, session.claims)
        return error is not None and error.code == RAISED

    def _find_visitor(self) -> Caller:
        """Return a user of this group whose name no player has taken, so that none can affect the answer."""
        numbers = count()
        while self._visitor is None or self._visitor.user in self._core.store:
            name = f"cs.visitor.{next(numbers)}"
            user = named_id("user", name)
            if self._core.router.is_local(user):
                self._visitor = Caller(
                    user=user, session=0, name=name, roles=frozenset(), build=LARGEST_INTEGER
                )
        return self._visitor


def _is_subject_to_maintenance(session: Session) -> bool:
    """A connected client with a role may be a tester, whom the gate admits before it fails."""
    return not session.bot and (session.binding is None or not session.roles)


def _tolerant(gate: Method) -> Method:
    """Return a gate whose exceptions cause no incident. It may rely on a claim that all real players have."""

    def run(*arguments: Any) -> None:
        try:
            gate.function(*arguments)
        except ClientError:
            raise
        except Exception as error:
            raise ClientError("refused", "the gate cannot judge a visitor", code=RAISED) from error
        # A handler that returns draws from the seeded faults of a `TestWorld`, so polls would change what a
        # game's tests do. Only the code of an answer matters, and this one has none.
        raise ClientError("refused", "the gate has no objection")

    return replace(gate, function=run)
