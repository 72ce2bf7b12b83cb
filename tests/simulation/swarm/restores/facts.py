"""What the test knows from the replies that it has seen."""

from __future__ import annotations

from dataclasses import dataclass

from tests.simulation.swarm.cluster.world import SwarmWorld


class Mark:
    """The ends of all logs at the time of an acknowledgement."""

    def __init__(self, world: SwarmWorld) -> None:
        self.time = world.unix_time
        self._world = world
        self._ops = {number: group.op for number, group in world.judge.folded.items()}

    @property
    def is_safe(self) -> bool:
        """False if its cluster was destroyed before the archive had come this far."""
        if not self._world.is_destroyed:
            return True
        groups = self._world.judge.folded
        return all(groups[number].archived_op >= op for number, op in self._ops.items())


@dataclass
class Attempt:
    """A request that may have taken effect, and certainly has if it is acknowledged."""

    value: object = None
    mark: Mark | None = None

    @property
    def is_certain(self) -> bool:
        return self.mark is not None and self.mark.is_safe

    def __repr__(self) -> str:
        return f"{self.value}{'' if self.is_certain else '?'}"


def acknowledge(world: SwarmWorld, *attempts: Attempt) -> None:
    for attempt in attempts:
        if not attempt.is_certain:
            attempt.mark = Mark(world)


class Fact:
    """A value that one request at a time changes."""

    def __init__(self, initial: object) -> None:
        self.attempts: list[Attempt] = []
        self._initial = initial

    def attempt(self, value: object) -> Attempt:
        self.attempts.append(Attempt(value))
        return self.attempts[-1]

    def possible(self) -> set[object]:
        """Return the values that it can have. A request without a reply can be parked, and run much later."""
        values = {self._initial}
        for attempt in self.attempts:
            if attempt.is_certain:
                values.clear()
            values.add(attempt.value)
        return values | {attempt.value for attempt in self.attempts if attempt.mark is None}

    def __repr__(self) -> str:
        return repr([self._initial, *self.attempts])
