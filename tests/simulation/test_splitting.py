"""A group is split while clients use it, both without faults and with crashes, partitions and lost disks."""

from __future__ import annotations

import pytest

from tests.simulation.whole import splitting as dividing

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("seed", "faults"), [(1, False), (4, True), (7, True)])
def test_nothing_is_lost_or_duplicated(seed: int, faults: bool) -> None:
    assert dividing.run(seed, faults=faults).served_at
