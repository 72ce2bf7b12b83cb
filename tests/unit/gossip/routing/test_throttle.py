"""A throttled task runs at once after a quiet time, then in growing intervals."""

from __future__ import annotations

from math import inf

import pytest

from connserver.util.backoff import Backoff
from gossip.routing.throttle import COST_FACTOR, MAX_INTERVAL_S, Throttle


@pytest.fixture
def throttle() -> Throttle:
    """The task ran at 1.0, after a quiet time."""
    throttle = Throttle(Backoff(0.01, 0.04))
    assert throttle.may_run(1.0) and throttle.due == inf
    return throttle


def test_the_second_run_is_delayed_and_says_until_when(throttle: Throttle) -> None:
    assert not throttle.may_run(1.001) and throttle.due == pytest.approx(1.01)
    assert not throttle.may_run(1.005) and throttle.due == pytest.approx(1.01)
    throttle.check_invariants()
    assert throttle.may_run(throttle.due) and throttle.due == inf


def test_the_interval_doubles_up_to_its_limit(throttle: Throttle) -> None:
    intervals, now = [], 1.0
    for _ in range(4):
        assert not throttle.may_run(now + 0.001)
        intervals.append(round(throttle.due - now, 6))
        now = throttle.due
        assert throttle.may_run(now)
        throttle.check_invariants()
    assert intervals == [0.01, 0.02, 0.04, 0.04]


def test_after_a_quiet_time_the_task_runs_at_once_again(throttle: Throttle) -> None:
    throttle.may_run(1.001)
    assert throttle.may_run(1.01) and throttle.may_run(1.05)
    assert not throttle.may_run(1.051) and throttle.due == pytest.approx(1.06)


def test_a_run_for_another_reason_replaces_the_delayed_one(throttle: Throttle) -> None:
    throttle.may_run(1.001)
    throttle.ran(1.002)
    assert throttle.due == inf and not throttle.may_run(1.003)


def test_a_delayed_run_can_be_cancelled(throttle: Throttle) -> None:
    throttle.may_run(1.001)
    throttle.cancel()
    assert throttle.due == inf


def test_a_slow_task_leaves_time_foreverything_else(throttle: Throttle) -> None:
    throttle.took(0.1)
    assert not throttle.may_run(1.2) and throttle.due == pytest.approx(1.0 + COST_FACTOR * 0.1)
    throttle.check_invariants()
    assert throttle.may_run(throttle.due)
    throttle.took(0.0)
    assert throttle.may_run(2.0) and throttle.may_run(2.01)


def test_a_pause_of_the_process_during_a_run_delays_the_next_one_only_a_little(throttle: Throttle) -> None:
    throttle.took(60.0)
    assert not throttle.may_run(1.5) and throttle.due == pytest.approx(1.0 + MAX_INTERVAL_S)
