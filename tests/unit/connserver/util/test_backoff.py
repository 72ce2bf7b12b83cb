"""Exponential backoff."""

from __future__ import annotations

import pytest

from connserver.util.backoff import Backoff


def test_the_delay_doubles_up_to_the_maximum() -> None:
    backoff = Backoff(0.5, 3.0)
    assert [backoff.delay(attempt) for attempt in range(1, 6)] == [0.5, 1.0, 2.0, 3.0, 3.0]


@pytest.mark.parametrize("attempt", [100, 10**9])
def test_a_huge_attempt_number_does_not_overflow(attempt: int) -> None:
    assert Backoff(0.001, 60.0).delay(attempt) == 60.0
