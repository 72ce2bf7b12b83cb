"""Keeps the calls from one sender to one target in order while one of them is retried. Pure.

A call gets a *position* when it first has to wait at its target, and does not run while a call with the same
sender and target and a lower position is retried or queued. That cannot deadlock: the first call waits only
for its backoff, and the others hold no loans.

A series of endless loops would stall a queue for good, and one player could so stall a room's calls for all
others. A method is therefore *failing* for a while after a call has used up its retries, and its failed calls
then leave any queue that is older than MAX_STALL_S.
"""

from __future__ import annotations

from heapq import heappop, heappush
from math import inf
from typing import Final, TypeAlias

from msgspec import Struct

FAILING_S: Final = 60.0
MAX_STALL_S: Final = 5.0
"""Long enough for all retries of one call."""

Pair: TypeAlias = tuple[int, int]
"""A sender and a target."""


class _Queue(Struct):
    """The position and the ID of each stored call. The heap can also have calls that are gone."""

    since: float
    calls: set[tuple[int, int]] = set()
    heap: list[tuple[int, int]] = []


class CallOrder:
    """Indexes the calls that are retried or queued."""

    def __init__(self) -> None:
        self.queues: dict[Pair, _Queue] = {}
        self.failed_at: dict[str, float] = {}
        """By method, when a call last used up its retries."""

    def add(self, pair: Pair, position: int, record: int, now: float) -> None:
        """Index a stored call."""
        if pair not in self.queues:
            self.queues[pair] = _Queue(now)
        queue = self.queues[pair]
        queue.calls.add((position, record))
        heappush(queue.heap, (position, record))

    def remove(self, pair: Pair, position: int, record: int) -> None:
        """Undo `add`."""
        queue = self.queues[pair]
        queue.calls.remove((position, record))
        while queue.heap and queue.heap[0] not in queue.calls:
            heappop(queue.heap)
        if not queue.calls:
            del self.queues[pair]

    def first(self, pair: Pair) -> int:
        """Return the ID of a queue's first call, or 0."""
        queue = self.queues.get(pair)
        return 0 if queue is None else queue.heap[0][1]

    def must_wait(self, pair: Pair, position: float) -> bool:
        """Whether an earlier call has to run first."""
        return pair in self.queues and self.queues[pair].heap[0][0] < position

    def is_failing(self, method: str, now: float) -> bool:
        """Whether a call of this method has recently used up its retries."""
        return now < self.failed_at.get(method, -inf) + FAILING_S

    def must_yield(self, pair: Pair, method: str, now: float) -> bool:
        """Whether a failed call of this method has to leave its queue."""
        return self.is_failing(method, now) and now > self.queues[pair].since + MAX_STALL_S
