"""Timeouts, stalls and reports of waiting operations, in virtual time."""

from itertools import chain, repeat
from unittest.mock import Mock

import pytest

from connserver.admin.polling import Waiting, attempts, follow, retry
from connserver.errors import NotFound, Retryable
from tests.support.admin import VirtualClock


@pytest.mark.parametrize(("timeout_s", "left"), [(0, [0]), (5, [5, 3, 1, 0])])
def test_the_last_attempt_is_at_the_deadline(timeout_s: float, left: list[float]) -> None:
    clock = VirtualClock()
    assert list(attempts(clock, timeout_s, 2)) == left and clock.now == timeout_s


def test_only_the_given_errors_are_retried_and_the_last_is_raised() -> None:
    call = Mock(side_effect=[Retryable("first"), Retryable("last"), NotFound(), Retryable(), 0])
    with pytest.raises(Retryable, match="last"):
        retry(VirtualClock(), call, (Retryable,), 1, 1)
    with pytest.raises(NotFound):
        retry(VirtualClock(), call, (Retryable,), 1, 1)
    assert retry(VirtualClock(), call, (Retryable,), 1, 1) == 0


def test_progress_postpones_a_stall_and_a_lasting_reason_is_reported_once() -> None:
    clock, reports, stuck = VirtualClock(), list[str](), Waiting("n2 is down", 10)
    observations = chain((Waiting("copying", 10, step // 2) for step in range(30)), repeat(stuck, 99))
    assert follow(clock, observations, 1, report=reports.append) == stuck
    assert (clock.now, reports) == (40, ["n2 is down"])


def test_a_timeout_applies_despite_progress() -> None:
    steps = [Waiting(progress=step) for step in range(9)]
    assert follow(VirtualClock(), steps, 1, timeout_s=4) == steps[4]
    assert follow(VirtualClock(), steps, 1) is None
