"""The feature level of a test cluster."""

import pytest

from connserver.cluster.feature_levels import KNOWN, OLDEST, FeatureLevel
from connserver.testing import TestWorld


@pytest.mark.parametrize(("asked", "active"), [(FeatureLevel.FIRST, OLDEST), (KNOWN, KNOWN)])
def test_any_level_is_accepted_and_a_retired_one_is_raised(asked: int, active: int) -> None:
    world = TestWorld([], groups=1)
    world._cluster.set_level(asked)
    assert world._cluster.groups[0].dispatcher.level == active
    world.restart(0)
    assert world._cluster.groups[0].dispatcher.level == active
