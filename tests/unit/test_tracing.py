"""Counts of lines and calls include only the measured action."""

import gc
from functools import partial

import pytest

from tests.support.tracing import count_calls, count_lines


def leave_suspended_generator():
    def steps(owner):
        try:
            yield
        finally:
            owner.clear()

    cycle = []
    cycle.append(steps(cycle))
    next(cycle[0])


@pytest.mark.parametrize(
    "count", [count_calls, partial(count_lines, within=__file__)], ids=["calls", "lines"]
)
def test_garbage_of_earlier_tests_is_not_counted(count):
    thresholds = gc.get_threshold()

    def allocate():
        gc.enable()
        return list(map(set, [()] * 2 * thresholds[0]))

    alone = count(allocate)
    gc.collect(0)
    leave_suspended_generator()
    assert count(allocate) == alone > 0
    assert gc.get_threshold() == thresholds
