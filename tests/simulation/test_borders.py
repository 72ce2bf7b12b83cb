"""Every avatar, coin and item exists exactly once, whatever fails while a crowd crosses borders.

`scripts/simulate --borders` tries every effect, and more seeds.
"""

import pytest

from tests.simulation.whole import borders

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [1, 2])
def test_random_faults(seed):
    crowd = borders.run_with_faults(seed)
    assert crowd.drops > 3 and crowd.crossings > 10


def test_a_worker_dies_before_an_effect():
    numbers = borders.effects_of_a_short_run()
    assert len(numbers) > 50
    for number in numbers[:: len(numbers) // 2]:
        borders.run_with_crash(number)
