"""Keeps the calls from one sender to one target in order while one of them is retried or parked. Pure.

A call gets a *position* when it first has to wait at its target, and does not run while a call with the same
sender and target and a lower position is retried, parked or queued. That cannot deadlock: the first call
waits only for its backoff, new code or an operator, and the others hold no loans. A room's hooks about one
member form a queue of the same kind.

A queue whose first call is parked is *stalled*. An *urgent* call, such as one that a client awaits, fails
instead of waiting in it.

A call that is stored elsewhere *keeps its place* in memory: one that waits for another object than its
target, and a failed transaction while it collects its objects again. Its ID in the queue is AWAY.

The built-in parts order their own calls. Their parked calls hold up nothing, and a game's parked calls do not
refuse their requests.
"""

from __future__ import annotations

from heapq import heappop, heappush
from typing import Final, TypeAlias

from msgspec import Struct

AWAY: Final = 0

Pair: TypeAlias = tuple[int, int]
"""A sender and a target."""


class _Queue(Struct):
    """The position and the ID of each stored call. The heap can also have calls that are gone."""

    calls: set[tuple[int, int]] = set()
    heap: list[tuple[int, int]] = []
    urgent: dict[int, None] = {}
    """The IDs of the urgent calls, as an ordered set."""


class CallOrder:
    """Indexes the calls that are retried, parked or queued."""

    def __init__(self) -> None:
        self.queues: dict[Pair, _Queue] = {}

    def add(self, pair: Pair, position: int, record: int, *, is_urgent: bool) -> None:
        """Index a stored call."""
        if pair not in self.queues:
            self.queues[pair] = _Queue()
        queue = self.queues[pair]
        queue.calls.add((position, record))
        heappush(queue.heap, (position, record))
        if is_urgent:
            queue.urgent[record] = None

    def remove(self, pair: Pair, position: int, record: int) -> None:
        """Undo `add`."""
        queue = self.queues[pair]
        queue.calls.remove((position, record))
        queue.urgent.pop(record, None)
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
