"""How workers and gateways follow the readings of the cluster's clock."""

import pytest

from connserver.cluster.messages.clocks import MAX_SLEW_RATE, ClockReading
from connserver.runtime.clock import ClusterClock

DATE = 1_000_000.0


class Machine:
    def __init__(self):
        self.now = 0.0
        self.clock = ClusterClock(lambda: DATE + self.now, lambda: self.now)

    def read(self):
        unix = self.clock()
        return unix - DATE, unix + self.clock.world_offset - DATE


@pytest.mark.parametrize("sign", [1, -1])
def test_unix_time_slews_to_its_goal_and_world_time_keeps_its_rate(sign):
    machine = Machine()
    machine.clock.follow(ClockReading(0.0, DATE, DATE + sign, DATE, DATE))
    machine.now = 10
    assert machine.read() == pytest.approx((10 + sign * 10 * MAX_SLEW_RATE, 10))
    machine.now = 100
    assert machine.read() == pytest.approx((100 + sign, 100))


def test_the_clock_waits_for_a_reading_that_is_slightly_behind():
    machine = Machine()
    machine.clock.advance_world(0.0)
    assert machine.read() == (0, 0)
    machine.clock.follow(ClockReading(0.02, DATE, DATE, DATE, DATE))
    assert machine.read() == (0, 0)


def test_a_step_back_leaves_world_time_alone():
    machine, reading = Machine(), ClockReading(0.0, *[DATE - 60] * 4)
    machine.clock.advance_world(DATE + 5)
    assert machine.read() == (0, 5) and machine.clock.is_step(reading)
    machine.clock.follow(reading)
    machine.now = 1
    assert machine.read() == (-59, 6)


def test_a_gateway_on_a_machine_with_a_wrong_clock_tells_the_time_of_the_cluster():
    machine = Machine()
    machine.read()
    machine.clock.follow_remote(ClockReading(777.0, *[DATE - 300] * 3, DATE - 200))
    assert machine.read() == (-300, -200)


def test_a_system_clock_that_is_set_while_a_reading_travels_is_not_taken_for_its_delay():
    system = DATE
    clock = ClusterClock(lambda: system, lambda: 0.0)
    system -= 2
    clock.follow_remote(ClockReading(0.0, DATE, DATE, DATE))
    assert clock() == DATE
    clock.follow_remote(ClockReading(-1.0, system - 1, DATE - 1, DATE - 1))
    assert clock() == DATE
