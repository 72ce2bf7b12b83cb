"""The order in which a busy worker serves logins and resumes. No I/O.

Resumes go first, because their players are in the middle of a game. Otherwise the order is that of arrival,
with one exception. Many clients give up after a fixed time and try again. If they come faster than they are
served, the oldest is always about to give up, and serving it would let nobody in. The newest is served then.
"""

from __future__ import annotations

from collections import OrderedDict
from math import inf
from typing import Final

from partition.features.sessions.session import Session
from partition.features.sessions.session_registry import SessionRegistry
from partition.messages.operations import Binding

MARGIN_S: Final = 2.0
"""The time that a reply needs to reach its client, and that the news of a closed connection needs."""


class _Lane:
    """Connections with the times of their arrival."""

    def __init__(self) -> None:
        self.arrivals: OrderedDict[Binding, float] = OrderedDict()
        self._patience_s = inf
        """How long the last client that gave up at the front had waited."""

    def choose(self, now: float) -> Binding:
        oldest, arrived = next(iter(self.arrivals.items()))
        if abs(now - arrived - self._patience_s) < MARGIN_S:
            return next(reversed(self.arrivals))
        return oldest

    def record_patience(self, binding: Binding, now: float) -> None:
        arrived = self.arrivals[binding]
        was_at_front = arrived - next(iter(self.arrivals.values())) < MARGIN_S
        if was_at_front and now - arrived > MARGIN_S:
            self._patience_s = now - arrived

    def remove(self, binding: Binding) -> None:
        del self.arrivals[binding]
        if not self.arrivals:
            self._patience_s = inf


class LoginQueue:
    """The connections whose next request is a login or a resume. Times are monotonic seconds."""

    def __init__(self, sessions: SessionRegistry) -> None:
        self.waiting: dict[Binding, Session | None] = {}
        """Each connection, with the session that it resumes."""
        self._sessions = sessions
        self._resumes = _Lane()
        self._logins = _Lane()

    def _lane_of(self, binding: Binding) -> _Lane:
        return self._logins if self.waiting[binding] is None else self._resumes

    @property
    def has_resumes(self) -> bool:
        """Whether `pop` would return a resume."""
        return bool(self._resumes.arrivals)

    def add(self, binding: Binding, resumed: Session | None, now: float) -> None:
        """Queue a connection. The session that it resumes does not expire meanwhile."""
        self.waiting[binding] = resumed
        self._lane_of(binding).arrivals[binding] = now
        if resumed is not None:
            self._sessions.resume_queued(resumed)

    def arrival_of(self, binding: Binding) -> float:
        """Return when a connection was queued."""
        return self._lane_of(binding).arrivals[binding]

    def pop(self, now: float) -> Binding:
        """Remove and return the connection to serve next."""
        lane = self._resumes if self.has_resumes else self._logins
        binding = lane.choose(now)
        self.remove(binding)
        return binding

    def abandon(self, binding: Binding, now: float) -> None:
        """Remove a connection whose client has given up."""
        self._lane_of(binding).record_patience(binding, now)
        self.remove(binding)

    def remove(self, binding: Binding) -> None:
        """Remove a connection."""
        self._lane_of(binding).remove(binding)
        if (resumed := self.waiting.pop(binding)) is not None:
            self._sessions.resume_dequeued(resumed)
