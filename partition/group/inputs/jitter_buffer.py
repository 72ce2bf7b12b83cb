"""Evens out one member's inputs to a method with `step_hz`, each of which is one fixed step of movement.

The network delivers them unevenly, so without a buffer some ticks would run none and others two, and other
players would see the member stutter. The buffer has no fixed depth: it grows by one whenever it runs dry, and
shrinks when an input has been spare for a while.

Invariant: over any time, the steps that run exceed `step_hz` by at most MAX_CREDIT_S worth and CLOCK_DRIFT.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import Final, NamedTuple

from partition.callbacks.batches import Step
from partition.group.messaging.operations import Binding

MAX_CREDIT_S: Final = 0.5
"""Steps that were missed can be made up for, up to this long's worth."""

CLOCK_DRIFT: Final = 0.01
"""How much faster than the server's a client's clock may run."""

BACKLOG_S: Final = 0.1
"""More than this long's worth of waiting steps is a backlog after a stall, and is worked off at once."""

REVIEW_S: Final = 2.0
"""A step that has been spare for this long only adds latency."""


class BufferedInput(NamedTuple):
    """An input and its number. A rejected one has no `step`, and only waits to be acknowledged in order."""

    step: Step | None
    sender: Binding
    number: int


class JitterBuffer:
    """One member's queued inputs. Inputs to other methods keep their order, but do not count as steps."""

    __slots__ = ("_due", "_missed", "_period_s", "_spare_since", "_step_hz", "_tick", "inputs", "steps")

    def __init__(self, step_hz: float, tick_period_s: float, now: float) -> None:
        self.inputs: deque[BufferedInput] = deque()
        self.steps = 0
        """How many of the inputs are steps."""
        self._step_hz = step_hz
        self._period_s = tick_period_s
        self._tick = self._tick_at(now)
        self._due = self._missed = 0.0
        self._spare_since = inf

    def _tick_at(self, now: float) -> int:
        # Ticks are counted rather than timed, so that a slightly late one runs the same number of steps.
        return int(now / self._period_s + 0.02)

    def add(self, buffered: BufferedInput) -> None:
        """Append an input."""
        self.inputs.append(buffered)
        self.steps += _is_step(buffered)

    def pop(self) -> BufferedInput:
        """Remove and return the oldest input."""
        self.steps -= _is_step(self.inputs[0])
        return self.inputs.popleft()

    def take_due(self, now: float) -> list[BufferedInput]:
        """Remove and return the inputs to run in the tick at this time."""
        tick, max_credit = self._tick_at(now), MAX_CREDIT_S * self._step_hz
        ticks, self._tick = max(tick - self._tick, 0), tick
        earned = min(ticks * self._period_s * self._step_hz, max(max_credit, self._period_s * self._step_hz))
        self._due += earned
        count = int(self._due + 1e-6)
        self._due -= count
        self._missed = min(
            self._missed + earned * CLOCK_DRIFT + max(count - self.steps, 0), max(max_credit, 1)
        )
        spare = self.steps - count
        if count:  # with fewer steps than ticks, one that waits between its ticks is not spare
            self._spare_since = min(self._spare_since, now) if spare > 0 else inf
            if spare > max(BACKLOG_S * self._step_hz, 1):
                count += self._make_up(min(count, spare))
            elif now - self._spare_since >= REVIEW_S:
                count += self._make_up(1)
        due = []
        while self.inputs and (count or not _is_step(self.inputs[0])):
            count -= _is_step(self.inputs[0])
            due.append(self.pop())
        return due

    def _make_up(self, requested: int) -> int:
        """Return how many extra steps may run."""
        extra = min(requested, int(self._missed))
        self._missed -= extra
        self._spare_since = inf
        return extra


def _is_step(buffered: BufferedInput) -> bool:
    return buffered.step is not None and buffered.step.method.step_hz > 0
