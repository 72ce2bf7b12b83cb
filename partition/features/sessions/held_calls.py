"""Holds the calls that cannot run yet, and the later calls of their connections.

These are rate-limited joins (`InitialStateRates.must_wait`), calls that wait for a transaction, and calls
behind a delayed login that did not fit into its time slice.

Held calls are not stored. If the worker crashes, the gateway resends them to the next one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf

from connserver.cluster.messages import RequestKind
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.turn import TurnBuilder
from partition.messages.operations import Binding

_CALL = int(RequestKind.CALL)

RETRY_S = 0.05
"""The interval between retries of each connection's first held call."""


class HeldCalls:
    """The held calls of each connection, in order. `request` is `Group.request`."""

    __slots__ = ("_request", "_tried_at", "_turn", "calls")

    def __init__(
        self, turn: TurnBuilder, request: Callable[[int, int, int, int, bytes, float], None]
    ) -> None:
        self._turn = turn
        self._request = request
        self.calls: dict[Binding, deque[tuple[int, bytes]]] = {}
        self._tried_at = 0.0

    def hold(self, binding: Binding, sequence: int, body: bytes) -> None:
        """Hold a call. All later calls on its connection are held too, to preserve their order."""
        self.calls.setdefault(binding, deque()).append((sequence, body))

    def mentions(self, binding: Binding, room: str) -> bool:
        """Whether a waiting call of this connection may be about this room, and behind a join."""
        name = room.encode()
        calls = self.calls.get(binding)
        return calls is not None and b"room.join" in calls[0][1] and any(name in body for _, body in calls)

    def drop(self, binding: Binding) -> None:
        """Discard a closed connection's calls. The client resends them when it resumes."""
        self.calls.pop(binding, None)

    def drop_gateway(self, gateway: int) -> None:
        """Discard the calls of a gateway that resends them, or one copy could fail and the other run."""
        for binding in [binding for binding in self.calls if binding[0] == gateway]:
            self.drop(binding)

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Retry the held calls. A connection's first call may be held again."""
        self._tried_at = self._turn.now
        for binding in list(self.calls):
            if not has_time_left():
                return  # the connections that have run are now last
            self.retry(binding, has_time_left)

    def retry(self, binding: Binding, has_time_left: Callable[[], bool]) -> None:
        """Retry the held calls of one connection."""
        calls = self.calls.pop(binding, None)
        while calls and binding not in self.calls and has_time_left():
            self._request(*binding, _CALL, *calls.popleft(), self._turn.now)
            self._turn.end_if_large()
        if calls:
            self.calls.setdefault(binding, deque()).extend(calls)

    def next_due(self) -> float:
        """When to try again; infinity if nothing waits."""
        return self._tried_at + RETRY_S if self.calls else inf
