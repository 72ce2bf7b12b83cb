"""Checks whether a history of reads, writes and compare-and-sets of one register is linearizable.

A history is linearizable if each operation can be assigned an instant between its request and its reply such
that all replies are correct in that order. The check knows nothing about the cluster.

The search walks the history in time order and keeps every possible state: a value, and the set of in-flight
operations that have taken effect. An operation takes effect only when a reply requires it (Lowe, "Testing for
linearizability"). Equal states are merged, so the cost grows with concurrency and not with the length of the
history: whenever nothing is in flight, only the possible values remain.

The problem is NP-complete, so the number of steps is limited and the result can be "undecided".
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum, auto
from math import inf
from typing import Final

STEPS: Final = 200_000
"""The most states that a check looks at: some seconds."""


@dataclass(frozen=True, slots=True)
class Operation:
    """An operation's precondition and effect.

    It can take effect when the register holds `needs` (None: any value), and sets it to `sets` (None:
    unchanged). `ended` is infinite if there was no reply; the operation can then take effect at any later
    time, or never.
    """

    begun: float
    ended: float
    needs: int | None
    sets: int | None


def read(begun: float, ended: float, found: int) -> Operation:
    """A read that returned `found`. One without a reply says nothing, and is left out of a history."""
    return Operation(begun, ended, found, None)


def write(begun: float, ended: float, value: int) -> Operation:
    """A write; `ended`: `inf` if there was no reply."""
    return Operation(begun, ended, None, value)


def cas(begun: float, ended: float, expected: int, value: int, found: int | None) -> Operation:
    """A compare-and-set that returned the value `found`; None if there was no reply."""
    if found is None:
        return Operation(begun, inf, expected, value)
    return Operation(begun, ended, found, value if found == expected else None)


class Outcome(StrEnum):
    """The result of a check."""

    LINEARIZABLE = auto()
    VIOLATED = auto()
    UNDECIDED = auto()


@dataclass(frozen=True, slots=True)
class Result:
    """The outcome. `at`: the first operation whose reply fits no order; `possible`: the values that the
    register can have had before this reply."""

    outcome: Outcome
    at: Operation | None = None
    possible: tuple[int, ...] = ()


State = tuple[int, frozenset[int]]
"""A value, and which of the operations in flight have happened."""


def check(history: Iterable[Operation], initial: int = 0, steps: int = STEPS) -> Result:
    """Check the history of one register, in any order."""
    operations = list(history)
    search = _Search(operations, steps)
    states: set[State] = {(initial, frozenset())}
    for _, event, number in _events(operations):
        if event == BEGUN:
            search.open.add(number)
            states = {search.settled(*state) for state in states}
        elif event == UNNEEDED and operations[number].ended != inf:
            search.unneeded.add(number)
        elif event == UNNEEDED:  # it no longer matters whether it takes effect
            search.open.remove(number)
            states = {(value, done - {number}) for value, done in states}
        else:
            after = search.completed(states, number)
            if after is None:
                return Result(Outcome.UNDECIDED)
            if not after:
                possible = tuple(sorted({value for value, _ in states}))
                return Result(Outcome.VIOLATED, operations[number], possible)
            search.open.remove(number)
            search.unneeded.discard(number)
            states = after
    return Result(Outcome.LINEARIZABLE)


BEGUN, ENDED, UNNEEDED = range(3)
"""Events, in the order in which they count at the same time. UNNEEDED: no later reply can depend on what this
write, or this operation without a reply, sets."""


def _events(operations: list[Operation]) -> list[tuple[float, int, int]]:
    """The events of all operations in the order of time, as (time, event, index of the operation)."""
    needed = _last_needed(operations)
    events = []
    for number, operation in enumerate(operations):
        last = needed.get(operation.sets, -inf)
        if operation.ended == inf and last < operation.begun:
            continue
        events.append((operation.begun, BEGUN, number))
        if operation.ended != inf:
            events.append((operation.ended, ENDED, number))
        if (operation.ended == inf or operation.needs is None) and max(
            operation.begun, last
        ) < operation.ended:
            events.append((max(operation.begun, last), UNNEEDED, number))
    return sorted(events)


def _last_needed(operations: list[Operation]) -> dict[int | None, float]:
    """Value → the time of the last reply that needs it, directly or after operations without a reply."""
    needed: dict[int | None, float] = {}
    for operation in operations:
        if operation.ended != inf:
            needed[operation.needs] = max(operation.ended, needed.get(operation.needs, -inf))
    links = [
        (operation.needs, operation.sets)
        for operation in operations
        if operation.ended == inf and operation.needs is not None
    ]
    changed = True
    while changed:
        changed = False
        for needs, sets in links:
            if needed.get(sets, -inf) > needed.get(needs, -inf):
                needed[needs] = needed[sets]
                changed = True
    return needed


class _Search:
    """Finds the possible states after a reply.

    `open`: the operations in flight. `unneeded`: the open writes whose values no operation needs.
    """

    def __init__(self, operations: list[Operation], steps: int) -> None:
        self.open: set[int] = set()
        self.unneeded: set[int] = set()
        self._operations = operations
        self._steps = steps

    def settled(self, value: int, done: frozenset[int]) -> State:
        """Apply all operations that need this value and leave it unchanged. Doing so rules out no order."""
        keeping = [one for one in self.open if self._operations[one].needs == value]
        return value, done.union(one for one in keeping if self._operations[one].sets is None)

    def completed(self, states: set[State], number: int) -> set[State] | None:
        """All states in which this operation has happened, without it; None if that takes too many steps."""
        results: set[State] = set()
        seen, left = set(states), list(states)
        while left:
            self._steps -= 1
            if self._steps < 0:
                return None
            value, done = left.pop()
            if number in done:
                results.add((value, done - {number}))
                continue
            for other in self.open - done:
                operation = self._operations[other]
                if operation.sets is None or operation.needs not in (None, value):
                    continue
                after = done | {other}
                if operation.needs is None:  # nothing needs the value that this write replaces
                    after |= self.unneeded
                state = self.settled(operation.sets, after)
                if state not in seen:
                    seen.add(state)
                    left.append(state)
        return results
