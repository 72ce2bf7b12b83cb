"""The linearizability checker agrees with a brute-force search, finds planted errors, and stays fast."""

from __future__ import annotations

from math import inf
from random import Random

import pytest

from tests.failures.linearizable import Operation, Outcome, cas, check, read, write

GOOD, BAD = Outcome.LINEARIZABLE, Outcome.VIOLATED


@pytest.mark.parametrize(
    ("history", "outcome"),
    [
        ([write(0, 1, 5), read(2, 3, 5)], GOOD),
        ([write(0, 1, 5), read(2, 3, 0)], BAD),  # a stale read
        ([write(0, 4, 5), read(2, 3, 0)], GOOD),  # the write can happen after the read
        ([write(0, 9, 5), read(1, 2, 5), read(3, 4, 0)], BAD),  # a value that was seen disappears
        ([write(0, 1, 5), write(2, 3, 6), read(4, 5, 5)], BAD),  # a lost write
        ([cas(0, 1, 0, 5, 0), cas(0, 1, 0, 6, 0)], BAD),  # both have replaced the same value
        ([cas(0, 1, 0, 5, 0), cas(0, 1, 0, 6, 5)], GOOD),
        ([cas(0, 1, 0, 5, 0), write(2, 3, 0), read(4, 5, 5)], BAD),  # a compare-and-set that ran twice
        ([cas(0, 1, 3, 5, 0), read(2, 3, 5)], BAD),  # it found another value, and replaced it
        ([write(0, inf, 5), read(8, 9, 0)], GOOD),  # without a reply: it never happened
        ([write(0, inf, 5), read(2, 3, 0), read(8, 9, 5)], GOOD),  # or later
        ([write(0, inf, 5), read(2, 3, 5), read(8, 9, 0)], BAD),  # but not both
        ([write(0, inf, 5), read(2, 3, 5), write(4, 5, 6), read(8, 9, 5)], BAD),  # and not twice
        ([cas(0, 1, 0, 5, None), cas(0, 1, 5, 6, None), read(8, 9, 6)], GOOD),
        ([cas(0, 1, 4, 5, None), read(8, 9, 5)], BAD),  # it cannot have found 4
    ],
)
def test_small_histories_have_the_expected_outcome(history: list[Operation], outcome: Outcome) -> None:
    assert check(history).outcome is outcome


def test_the_first_impossible_reply_is_named() -> None:
    stale = read(4, 5, 1)
    result = check([write(0, 1, 1), write(2, 3, 2), stale, read(6, 7, 2)])
    assert (result.at, result.possible) == (stale, (2,))


def explained(value: int, left: list[Operation]) -> bool:
    """Whether an order explains all replies, by trying all orders."""
    if all(operation.ended == inf for operation in left):
        return True
    return any(
        explained(value if operation.sets is None else operation.sets, left[:index] + left[index + 1 :])
        for index, operation in enumerate(left)
        if operation.needs in (None, value) and not any(other.ended < operation.begun for other in left)
    )


def test_the_checker_agrees_with_brute_force() -> None:
    random = Random(1)
    counts = dict.fromkeys(Outcome, 0)
    for _ in range(1_000):
        history = []
        for _ in range(random.randint(2, 7)):
            begun = random.randint(0, 12)
            ended = begun + random.randint(1, 6)
            expected, observed, value = (random.randint(0, 3) for _ in range(3))
            history += random.choice(
                [
                    [read(begun, ended, observed)],
                    [write(begun, ended, value)],
                    [write(begun, inf, value)],
                    [cas(begun, ended, expected, value, observed)],
                    [cas(begun, ended, expected, value, None)],
                ]
            )
        outcome = check(history).outcome
        assert (outcome is GOOD) == explained(0, history), history
        counts[outcome] += 1
    assert min(counts[GOOD], counts[BAD]) > 50 and not counts[Outcome.UNDECIDED]


def busy(length: int, clients: int) -> list[Operation]:
    """A history of clients that always have one operation in flight. Some operations get no reply."""
    random, value = Random(1), 0
    moments = []
    for _ in range(clients):
        now = random.random()
        for _ in range(length // clients):
            happened = now + random.random()
            moments.append((happened, now, now := happened + random.random()))
    history = []
    for number, (_, begun, ended) in enumerate(sorted(moments), 1):
        answered, expected = random.random() > 0.02, random.choice((value, number - 5))
        kind = random.choice((read, write, cas))
        if kind is read:
            history.append(read(begun, ended, value))
        elif kind is write:
            history.append(write(begun, ended if answered else inf, number))
            value = number
        else:
            history.append(cas(begun, ended, expected, number, value if answered else None))
            value = number if value == expected else value
    return history


def test_steps_grow_linearly_with_history_length() -> None:
    """This holds although unanswered operations can take effect at any later time."""
    assert check(busy(1_000, 5), steps=6_000).outcome is GOOD
    assert check(busy(5_000, 5), steps=30_000).outcome is GOOD


def test_too_many_concurrent_operations_are_undecided() -> None:
    writes = [write(0, 2, number) for number in range(1, 30)]
    reads = [read(1, 2, number) for number in range(1, 30, 2)]
    assert check([*writes, *reads, read(3, 4, 99)], steps=1_000).outcome is Outcome.UNDECIDED
