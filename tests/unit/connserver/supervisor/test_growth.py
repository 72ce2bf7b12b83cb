"""The forecast of disk usage, over simulated weeks."""

from __future__ import annotations

from collections.abc import Callable
from itertools import groupby
from math import sin, tau

import pytest

from connserver.supervisor.growth import Growth

GB = 10**9


def warnings(size_gb: Callable[[float], float], days: int) -> list[bool]:
    """Whether a disk of 40 GB warns, every ten minutes."""
    growth, states = Growth(), []
    for now in range(0, days * 86_400, 600):
        growth.add(size := int(GB * size_gb(now / 86_400)), now)
        growth.forecast(40 * GB - size)
        states.append(growth.is_warning)
    return states


@pytest.mark.parametrize(
    "size_gb",
    [lambda day: 30 + 8 * (0.15 < day % 1 < 0.25), lambda day: 5 + 30 * (day > 4.3)],
    ids=["nightly backup", "restore"],
)
def test_what_does_not_last_is_no_growth(size_gb: Callable[[float], float]) -> None:
    assert not any(warnings(size_gb, 10))


def test_growth_warns_once_and_a_week_ahead_despite_busy_evenings_and_backups() -> None:
    states = warnings(lambda day: 2 * day + 0.3 * sin(tau * day) + 3 * (0.15 < day % 1 < 0.17), 20)
    assert [state for state, _ in groupby(states)] == [False, True]
    assert 11 < states.index(True) / 144 < 13.5


def test_a_new_cluster_warns_on_its_first_day_and_stops_when_the_growth_does() -> None:
    states = warnings(lambda day: 10 * min(day, 2), 4)
    assert states[72] and not states[-1]
