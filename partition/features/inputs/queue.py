"""The inputs of one room that wait for its tick."""

from __future__ import annotations

from collections import Counter
from math import ceil
from typing import Final

from msgspec import Struct, field

from partition.kernel.handlers.batches import Step
from partition.messages.operations import Binding

MAX_INPUTS_PER_MEMBER: Final = 16
"""The maximum number of queued inputs per member: a quarter of a second at 60 Hz."""

MIN_WINDOW_S: Final = 0.05
MAX_WINDOW_S: Final = 2.0
"""The range of `Room.input_window_s`. It can at most halve per tick, so one short stall drops nothing."""


class InputQueue(Struct, eq=False):
    """Inputs in the order of their arrival. `since`: when the first arrived, in Unix seconds.

    `departures`: `Room.departures` at that time. `acks`: the number of each connection's last input, even if
    that was dropped or rejected; it is acknowledged once the inputs before it have run.
    """

    since: float
    departures: int
    steps: list[Step] = field(default_factory=list)
    acks: dict[Binding, int] = field(default_factory=dict)
    _counts: dict[int, int] = field(default_factory=dict)
    _counted: int = 0

    def count(self, user: int) -> int:
        """Return the number of a user's inputs. Counted lazily, because most queues are too short to need
        it.
        """
        for step in self.steps[self._counted :]:
            self._counts[step.caller.user] = self._counts.get(step.caller.user, 0) + 1
        self._counted = len(self.steps)
        return self._counts.get(user, 0)

    def drop_oldest(self, user: int) -> None:
        """After `count`, remove the first input of this user."""
        del self.steps[next(index for index, step in enumerate(self.steps) if step.caller.user == user)]
        self._counts[user] -= 1
        self._counted -= 1

    def keep_newest(self, part: float) -> int:
        """Keep this part of each user's inputs to each method, rounded up. Returns how many were dropped."""
        counts = Counter((step.caller.user, step.method.name) for step in self.steps)
        excess = {key: count - ceil(count * part) for key, count in counts.items()}
        steps = self.steps
        self.steps = []
        self._counts = {}
        self._counted = 0
        for step in steps:
            if excess[key := (step.caller.user, step.method.name)]:
                excess[key] -= 1
            else:
                self.steps.append(step)
        return len(steps) - len(self.steps)
