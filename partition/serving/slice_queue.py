"""Executes long input in time slices, so that outputs can be sent in between."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

SlicedInput = Callable[[], bool]
"""Executes some input for one time slice, and returns whether it is finished."""


class SliceQueue:
    """The input that is still to be executed.

    While the queue is not empty the sockets are not read, which applies backpressure to the senders.
    `set_reading(reading)` pauses and resumes reading. `on_slice()` is called after each queued slice, and
    `on_empty()` when all input has been executed, before reading resumes.
    """

    def __init__(
        self,
        call_soon: Callable[[Callable[[], object]], object],
        set_reading: Callable[[bool], None],
        on_slice: Callable[[], None],
        on_empty: Callable[[], None],
    ) -> None:
        self._call_soon = call_soon
        self._set_reading = set_reading
        self._on_slice = on_slice
        self._on_empty = on_empty
        self._queue: deque[SlicedInput] = deque()

    def __len__(self) -> int:
        return len(self._queue)

    def execute(self, run_slice: SlicedInput) -> None:
        """Execute the first slice now, unless earlier input is waiting, and queue the rest."""
        if self._queue or not run_slice():
            self._queue.append(run_slice)
            self._set_reading(False)
            if len(self._queue) == 1:
                self._call_soon(self._next)

    def _next(self) -> None:
        if not self._queue:
            return  # stopped
        try:
            if self._queue[0]():
                self._queue.popleft()
        finally:
            if self._queue:
                self._call_soon(self._next)
            else:
                self._on_empty()
                self._set_reading(True)
            self._on_slice()

    def stop(self) -> None:
        """Drop the remaining input."""
        self._queue.clear()
        self._set_reading(True)
