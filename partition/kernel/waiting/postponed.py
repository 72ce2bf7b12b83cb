"""Work that waits for something whose end this group may not notice, such as a reload of another group.

Work with the same *cause* shares a queue, of which only the first item is tried, twice a second. Once an item
has not come back, the following rounds release more and more. A backlog therefore costs as much as one item.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Hashable, Iterator
from math import inf
from typing import Final

from msgspec import Struct, field

from partition.kernel.crash_guard import CrashGuard
from partition.kernel.turn import TurnBuilder
from partition.kernel.waiting.work import Work

PROBE_S: Final = 0.5
GROWTH: Final = 16
"""A round releases this many times as much as the one before, if nothing has come back."""


class Delay(Struct, frozen=True):
    """A transaction of `method` that began at `since` cannot use the object `obstacle` yet."""

    method: str
    since: float
    obstacle: int


class _Queue(Struct):
    items: OrderedDict[Hashable, tuple[Work, Delay | None]] = field(default_factory=OrderedDict)
    window: float = 1
    is_awaited: bool = False


class Postponed:
    """The postponed work of a group. `due` is the world time at which `resume_next` is needed."""

    def __init__(self, turn: TurnBuilder) -> None:
        self.due = inf
        self._turn = turn
        self._queues: dict[Hashable, _Queue] = {}
        self._released: deque[tuple[Work, bool]] = deque()
        """With whether it is the only item that was taken from its queue."""
        self._is_probing = False
        self._probe_at = inf

    def __len__(self) -> int:
        return len(self._released) + sum(len(queue.items) for queue in self._queues.values())

    def delays(self) -> Iterator[Delay]:
        """Yield what operators see."""
        return (delay for queue in self._queues.values() for _, delay in queue.items.values() if delay)

    def add(
        self, cause: Hashable, work: Work, delay: Delay | None = None, *, is_awaited: bool = False
    ) -> None:
        """Postpone work. If a client awaits it, it is tried in the next round, so that it can give up."""
        if cause not in self._queues:
            self._queues[cause] = _Queue()
        queue = self._queues[cause]
        queue.items[work.key] = work, delay
        if self._is_probing:
            queue.items.move_to_end(work.key, last=False)  # it keeps its place
        queue.window = 1
        queue.is_awaited = queue.is_awaited or is_awaited
        self._probe_at = min(self._probe_at, self._turn.world_time + PROBE_S)
        self.due = min(self.due, self._probe_at)

    def wake(self, cause: Hashable) -> None:
        """Release the work whose cause is known to have ended."""
        if (queue := self._queues.pop(cause, None)) is not None:
            self._release(queue, len(queue.items))

    def wake_all(self) -> None:
        """Release everything, because the plugins or the primary have changed."""
        for cause in list(self._queues):
            self.wake(cause)

    def resume_next(self, guard: CrashGuard) -> None:
        """Resume one item, or begin a round."""
        if self._released:
            work, self._is_probing = self._released.popleft()
            work.resume(guard, work.failures)
            self._is_probing = False
        else:
            self._begin_round()
        if not self._released:
            self.due = self._probe_at

    def _begin_round(self) -> None:
        for queue in self._queues.values():
            count = len(queue.items)
            if not queue.is_awaited:
                count = int(min(queue.window, count))
            self._release(queue, count)
            queue.window *= GROWTH
            queue.is_awaited = False
        self._queues = {cause: queue for cause, queue in self._queues.items() if queue.items}
        self._probe_at = self._turn.world_time + PROBE_S if self._queues else inf

    def _release(self, queue: _Queue, count: int) -> None:
        for _ in range(count):
            _, (work, _) = queue.items.popitem(last=False)
            self._released.append((work, count == 1))
            self.due = -inf
