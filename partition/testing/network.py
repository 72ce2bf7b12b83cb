"""The messages in flight in a `TestWorld` that has delays, held groups or overlapping actions.

Invariant: a stream delivers in the order of sending, as in a cluster. Only different streams overtake each
other.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from random import Random
from typing import NamedTuple

MAX_DELIVERIES = 100_000
"""The limit on deliveries in a row at one time. Exceeding it means that plugins call each other endlessly."""

ACKS = "acks"
"""The channel on which a group confirms the messages of another."""


class Stream(NamedTuple):
    """An ordered connection between two groups. `channel` distinguishes several between the same two."""

    source: int | None
    target: int | None
    channel: object = None


class _InFlight(NamedTuple):
    due: float
    rank: float
    """Orders the messages that are due at the same time."""
    deliver: Callable[[], None]


class Network:
    """Delays each message by up to `delay_s`, and lets the seed decide which stream delivers next."""

    def __init__(self, seed: int, delay_s: float) -> None:
        self.delay_s = delay_s
        self.random = Random(f"{seed} network")
        self._streams: dict[Stream, deque[_InFlight]] = {}
        self._deliveries = 0
        self._sent_at = 0.0
        self.held: list[int] = []
        """The groups that receive no messages from others and no background results, once for each hold."""

    def _flowing(self) -> dict[Stream, deque[_InFlight]]:
        if not self.held:
            return self._streams
        return {
            stream: queue
            for stream, queue in self._streams.items()
            if stream.target not in self.held
            or stream.channel == ACKS
            or stream == Stream(stream.target, stream.target)
        }

    def send(self, stream: Stream, now: float, deliver: Callable[[], None]) -> None:
        """Queue a message, whose arrival calls `deliver`."""
        if now != self._sent_at:
            self._sent_at = now
            self._deliveries = 0
        rank = self.random.random()
        # Most messages are quick, so that a chain of several can overtake a slow one.
        message = _InFlight(now + self.delay_s * rank**3, rank, deliver)
        self._streams.setdefault(stream, deque()).append(message)

    def next_due(self) -> float:
        """Return when the next message arrives, or infinity if none is in flight."""
        return min((queue[0].due for queue in self._flowing().values()), default=inf)

    def deliver_next(self, until: float) -> bool:
        """Deliver the next message if it is due by this time. Returns whether there was one."""
        if not (streams := self._flowing()):
            self._deliveries = 0
            return False
        stream, queue = min(streams.items(), key=lambda item: item[1][0][:2])
        if queue[0].due > until:
            return False
        self._deliveries += 1
        if self._deliveries > MAX_DELIVERIES:
            raise RuntimeError("plugins call each other endlessly")
        message = queue.popleft()
        if not queue:
            del self._streams[stream]
        message.deliver()
        return True

    def close(self, stream: Stream) -> None:
        """Lose the messages of a stream."""
        self._streams.pop(stream, None)

    def disconnect(self, group: int) -> None:
        """Lose the messages to and from a group."""
        self._streams = {stream: queue for stream, queue in self._streams.items() if group not in stream[:2]}
