"""Turns the changes of game states into events for a group's clients, and merges those that come too fast.

Each state has a leaky bucket, so a busy counter does not delay another state. While a bucket is full, most
clients keep the fields that they have, and later get one difference. Two kinds of client are *ahead* of
them: one that logs in or resumes, and the author of a change, who must see it before the reply. That
difference does not fit their fields, so they get the full state instead.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from math import inf
from typing import Final

from msgspec import Struct, field

from connserver.limits import GAME_STATE_DELAY_S, GAME_STATE_EVENTS_PER_S
from connserver.protocol.model import Message, unpack_trusted
from connserver.protocol.packing import reusable_packer
from connserver.protocol.shared_changes import difference
from partition.kernel.signals import Signal

BURST_S: Final = 2 * GAME_STATE_DELAY_S
"""The size of a bucket. After a quiet time, three changes in a row reach any number of clients at once."""

_pack = reusable_packer()


class StateEvent(Struct, frozen=True):
    """An event for the connected `sessions`, by default all, except those that are `skipped`."""

    body: bytes
    sessions: Collection[int] | None = None
    skipped: Collection[int] = ()


class _Lag(Struct):
    """The packed fields that most clients have, the latest ones, and the sessions that are ahead."""

    sent: bytes
    latest: bytes
    ahead: set[int] = field(default_factory=set)


class StateEvents:
    """`count_clients` estimates the connected clients of the whole cluster. Times are world time."""

    def __init__(self, count_clients: Callable[[], float]) -> None:
        self.sending: Signal[[StateEvent]] = Signal()
        self._count_clients = count_clients
        self._full_states: dict[str, bytes] = {}
        self._lags: dict[str, _Lag] = {}
        self._full_until: dict[str, float] = {}

    def load(self, published: dict[str, bytes]) -> None:
        """Start over with these packed fields. The caller must `send_full` the states that were merging."""
        self._full_states = {name: _full_state(name, packed) for name, packed in published.items()}
        self._lags = {}

    def welcome(self, session: int) -> Collection[bytes]:
        """Return the events for a client that logs in or resumes."""
        for lag in self._lags.values():
            lag.ahead.add(session)
        return self._full_states.values()

    def send_full(self, name: str, packed: bytes) -> None:
        """Send all clients all fields, whatever they have."""
        self._lags.pop(name, None)
        self._full_states[name] = _full_state(name, packed)
        self.sending.emit(StateEvent(self._full_states[name]))

    def add_change(self, name: str, former: bytes, packed: bytes) -> None:
        """Note a change for `flush`."""
        self._lags.setdefault(name, _Lag(former, packed)).latest = packed
        self._full_states[name] = _full_state(name, packed)

    def send_ahead(self, name: str, session: int) -> None:
        """Send one session what the others will get with `flush`."""
        self._lags[name].ahead.add(session)
        self.sending.emit(StateEvent(self._full_states[name], sessions=[session]))

    def due_at(self, name: str) -> float:
        """Return when a state's changes may be flushed."""
        return self._full_until.get(name, -inf)

    def flush(self, name: str, now: float) -> None:
        """Bring all clients up to date."""
        if (lag := self._lags.pop(name, None)) is None:
            return
        if lag.ahead:
            self.sending.emit(StateEvent(self._full_states[name], sessions=sorted(lag.ahead)))
        if change := difference(unpack_trusted(lag.sent), unpack_trusted(lag.latest)):
            self.sending.emit(StateEvent(_event(name, change), skipped=lag.ahead))
            cost_s = min(self._count_clients() / GAME_STATE_EVENTS_PER_S, GAME_STATE_DELAY_S)
            full_until = max(self.due_at(name), now - BURST_S) + cost_s
            self._full_until[name] = min(full_until, now + GAME_STATE_DELAY_S)  # a reload flushes early


def _event(name: str, change: Message) -> bytes:
    return _pack({"msg": "session.state", "state": name, **change})


def _full_state(name: str, packed: bytes) -> bytes:
    return _event(name, {"set": unpack_trusted(packed), "all": True})
