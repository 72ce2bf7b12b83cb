"""The worker's clock when the system clock is changed."""

from __future__ import annotations

import pytest

from connserver.runtime.clock import MAX_SLEW_RATE, SteadyClock


class Machine:
    """Two clocks, of which one can be set."""

    def __init__(self) -> None:
        self.steady, self.set_by = 100.0, 1_000_000.0

    def wall(self) -> float:
        return self.steady + self.set_by


@pytest.mark.parametrize("jump", [3_600.0, 1.0, -1.0, -3_600.0])
def test_the_clock_slews_after_the_system_clock_is_set(jump: float) -> None:
    machine = Machine()
    clock = SteadyClock(machine.wall, lambda: machine.steady)
    before = clock()
    machine.set_by += jump
    assert clock() == before
    for _ in range(10):
        machine.steady += 0.1
        clock()
    followed = clock() - before - 1.0
    assert abs(followed) == pytest.approx(min(abs(jump), MAX_SLEW_RATE))
    assert followed * jump > 0


def test_the_clock_converges_on_the_system_clock() -> None:
    machine = Machine()
    clock = SteadyClock(machine.wall, lambda: machine.steady)
    machine.set_by -= 1.0
    told = []
    for _ in range(300):
        machine.steady += 0.1
        told.append(clock())
    assert told == sorted(told)
    assert told[-1] == pytest.approx(machine.wall())
