"""Wrong and corrected system clocks disturb neither movement nor the date."""

import pytest

from gossip.membership.clocks import STEP_AFTER_S
from tests.simulation.whole.clocks import ClockRun

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("errors_s", [(300, 0, 0), (0, -86_400, 0), (1.5, 0, -1.5)])
def test_a_machine_that_boots_with_a_wrong_clock_is_outvoted(errors_s):
    with ClockRun(1, players=4).running(*errors_s) as run:
        run.check_walking()
        for node in run.world.whole_nodes:
            run.world.kill(node, "node")
            run.wait(1)
            run.world.heal()
            run.wait(2)
            run.check_walking()
        run.set_clocks(0, 0, 0)
        run.check_walking()
        assert run.date_error_s < 2 and run.drift_s < 0.15


@pytest.mark.parametrize("error_s", [3_600, -3_600])
def test_the_date_follows_a_correction_of_all_clocks_and_movement_does_not(error_s):
    with ClockRun(2, players=4).running(*[error_s] * 3) as run:
        run.set_clocks(0, 0, 0)
        run.wait(STEP_AFTER_S - 2)
        run.check_walking()
        run.wait(4)
        run.check_walking()
        assert run.date_error_s < 1 and run.drift_s < 0.15


def test_world_time_does_not_go_back_in_a_restart():
    with ClockRun(3, players=4).running(*[3_600] * 3) as run:
        run.check_walking()
        run.wait(1)
        run.restart(0, 0, 0)
        run.check_walking()
        assert run.date_error_s < 1
