"""Evens out one member's inputs to a method with `step_hz`, each of which is one fixed step of movement.

The network delivers them unevenly, so without a buffer some ticks would run none and others two, and other
players would see the member stutter. The buffer has no fixed depth: it grows by one whenever it runs dry, and
shrinks by the steps that have been spare for a while. Those run if the member has missed as many before, and
are dropped otherwise, because they would delay all its later inputs.

Invariant: over any time, the steps that run exceed `step_hz` by at most STEP_CREDIT_S worth and CLOCK_DRIFT.
"""

from __future__ import annotations

from collections import deque
from math import ceil, inf
from typing import Final, NamedTuple

from connserver.limits import STEP_CREDIT_S
from partition.features.inputs.queue import MAX_INPUTS_PER_MEMBER
from partition.kernel.handlers.batches import Step
from partition.messages.operations import Binding

MIN_CAPACITY: Final = 2 * MAX_INPUTS_PER_MEMBER
"""A buffer holds at least this many steps, and as many other inputs."""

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

    __slots__ = (
        "_capacity", "_due", "_excess", "_min_spare", "_missed", "_period_s", "_spare_since", "_step_hz",
        "_tick", "inputs", "steps",
    )  # fmt: skip

    def __init__(self, step_hz: float, tick_period_s: float, now: float) -> None:
        self.inputs: deque[BufferedInput] = deque()
        self.steps = 0
        """How many of the inputs are steps."""
        self._step_hz = step_hz
        self._period_s = tick_period_s
        self._capacity = max(MIN_CAPACITY, ceil((STEP_CREDIT_S + BACKLOG_S + tick_period_s) * step_hz))
        self._tick = self._tick_at(now)
        self._due = self._missed = 0.0
        self._spare_since = inf
        self._min_spare = 0
        """The fewest steps that a tick has left waiting since `_spare_since`."""
        self._excess = 0
        """The steps that the last review found unnecessary, and that are still waiting."""

    def _tick_at(self, now: float) -> int:
        # Ticks are counted rather than timed, so that a slightly late one runs the same number of steps.
        return int(now / self._period_s + 0.02)

    @property
    def is_overfull(self) -> bool:
        """Whether it holds more than the burst after a stall that can be made up for."""
        return max(self.steps, len(self.inputs) - self.steps) > self._capacity

    def add(self, buffered: BufferedInput) -> None:
        """Append an input."""
        self.inputs.append(buffered)
        self.steps += _is_step(buffered)

    def pop(self) -> BufferedInput:
        """Remove and return the oldest input."""
        self.steps -= _is_step(self.inputs[0])
        return self.inputs.popleft()

    def take_due(self, now: float) -> tuple[list[BufferedInput], int]:
        """Remove and return the inputs of the tick at this time, and the number of dropped steps among them.

        A dropped step is only acknowledged.
        """
        count = self._earn(now)
        dropped = 0
        if count:  # with fewer steps than ticks, one that waits between its ticks is not spare
            spare = max(self.steps - count, 0)
            dropped = self._review(spare, now)
            spare -= dropped
            wanted = spare if spare > max(BACKLOG_S * self._step_hz, 1) else self._excess
            extra = min(wanted, count, int(self._missed))
            self._missed -= extra
            self._excess = max(self._excess - extra, 0)
            self._min_spare = min(self._min_spare, spare - extra)
            count += extra
        due = []
        remaining = dropped + count
        while self.inputs and (remaining or not _is_step(self.inputs[0])):
            buffered = self.pop()
            if _is_step(buffered):
                if remaining > count:
                    buffered = buffered._replace(step=None)
                remaining -= 1
            due.append(buffered)
        return due, dropped

    def _earn(self, now: float) -> int:
        """Return how many steps are due at the regular rate, and credit those that have not arrived."""
        tick = self._tick_at(now)
        max_credit = STEP_CREDIT_S * self._step_hz
        ticks = max(tick - self._tick, 0)
        self._tick = tick
        earned = min(ticks * self._period_s * self._step_hz, max(max_credit, self._period_s * self._step_hz))
        self._due += earned
        count = int(self._due + 1e-6)
        self._due -= count
        self._missed = min(
            self._missed + earned * CLOCK_DRIFT + max(count - self.steps, 0), max(max_credit, 1)
        )
        return count

    def _review(self, spare: int, now: float) -> int:
        """Find the steps that have been spare for REVIEW_S, and return how many of them to drop."""
        self._min_spare = min(self._min_spare, spare)
        self._excess = min(self._excess, spare)
        if not self._min_spare:
            self._spare_since = now
            self._min_spare = spare
        if now - self._spare_since < REVIEW_S:
            return 0
        # One more step is kept if CLOCK_DRIFT soon pays for it, which spares the player a correction.
        expected_credit = min(2 * REVIEW_S * self._step_hz * CLOCK_DRIFT, 1)
        self._excess = min(self._min_spare, int(self._missed + expected_credit))
        dropped = self._min_spare - self._excess
        self._spare_since = now
        self._min_spare = spare - dropped
        return dropped


def _is_step(buffered: BufferedInput) -> bool:
    return buffered.step is not None and buffered.step.method.step_hz > 0
