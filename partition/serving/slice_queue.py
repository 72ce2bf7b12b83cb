"""Executes input that takes long one portion after the other, so that outputs are sent in between."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

SlicedInput = Callable[[], bool]
"""Executes the next portion of some input; returns whether it was the last one."""


class SliceQueue:
    """While input is left, nothing more is read from the sockets, so that new messages wait at their senders.

    `set_reading(reading)`: stops and resumes reading. `on_slice()`: called after each later portion.
    `on_empty()`: called when all input is executed, before reading resumes.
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
        """Execute the first portion now, or after the input that is left."""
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
        """Drop the input that is left."""
        self._queue.clear()
        self._set_reading(True)
