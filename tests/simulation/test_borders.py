"""Every avatar, coin and item exists exactly once, if a worker dies while a crowd crosses borders.

`scripts/simulate --borders` tries every effect.
"""

import pytest

from tests.simulation.whole import borders

pytestmark = pytest.mark.slow


def test_a_worker_dies_before_an_effect():
    numbers = borders.effects_of_a_short_run()
    assert len(numbers) > 50
    for number in numbers[:: len(numbers) // 2]:
        borders.run_with_crash(number)
