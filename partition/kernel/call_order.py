"""Keeps the calls from one sender to one target in order while one of them is retried. Pure.

A call gets a *position* when it first has to wait at its target, and does not run while a call with the same
sender and target and a lower position is retried or queued. That cannot deadlock: the first call waits only
for its backoff, and the others hold no loans.

An endless loop would delay all other calls of its senders for good. A method that has recently used up its
retries is therefore *failing*, and its calls hold up only each other.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator
from math import inf
from typing import Final, TypeAlias

from partition.kernel.work import Failure

FAILING_S: Final = 60.0

Queue: TypeAlias = dict[str, list[tuple[int, int]]]
"""By method, the negated position and the ID of each call. The first call is last, where removal is cheap."""


class CallOrder:
    """Indexes the calls that are retried or queued. `queues` has them by (sender, target)."""

    def __init__(self) -> None:
        self.queues: dict[tuple[int, int], Queue] = {}
        self.failed_at: dict[str, float] = {}
        """By method, when a call last used up its retries."""

    def add(self, record: int, call: Failure) -> None:
        """Index a stored call."""
        queue = self.queues.setdefault((call.sender, call.target), {})
        insort(queue.setdefault(call.method, []), (-call.position, record))

    def remove(self, record: int, call: Failure) -> None:
        """Undo `add`."""
        queue = self.queues[call.sender, call.target]
        calls = queue[call.method]
        del calls[bisect_left(calls, (-call.position, record))]
        if not calls:
            del queue[call.method]
        if not queue:
            del self.queues[call.sender, call.target]

    def is_failing(self, method: str, now: float) -> bool:
        """Whether calls of other methods may overtake those of this one."""
        return now < self.failed_at.get(method, -inf) + FAILING_S

    def must_wait(self, sender: int, target: int, method: str, position: float, now: float) -> bool:
        """Whether an earlier call has to run first."""
        return any(
            -calls[-1][0] < position and (other == method or not self.is_failing(other, now))
            for other, calls in self.queues.get((sender, target), {}).items()
        )

    def heads(self, sender: int, target: int) -> Iterator[int]:
        """Yield the ID of each method's first call."""
        return (calls[-1][1] for calls in self.queues.get((sender, target), {}).values())
