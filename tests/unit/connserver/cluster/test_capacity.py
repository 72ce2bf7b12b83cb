"""The suggested number of groups, and the nodes that should lead them."""

from collections import Counter

import pytest

from connserver.cluster.capacity import preferred_primaries, primaries_in_turn, suggested_groups
from gossip.placement.placement import compute
from tests.support.status import NODES


@pytest.mark.parametrize(
    ("initial", "cores", "groups"),
    [
        (1, [1], 1),
        (1, [3], 1),
        (1, [8], 4),
        (1, [8] * 3, 8),
        (1, [64, 4, 4], 4),
        (3, [16], 6),
        (1, [999], 64),
    ],
)
def test_groups_double_while_each_has_two_cores(initial, cores, groups):
    assert suggested_groups(initial, cores) == groups


@pytest.mark.parametrize("choose", [preferred_primaries, primaries_in_turn])
@pytest.mark.parametrize("groups", [2, 4, 8, 64])
def test_split_groups_are_spread(choose, groups):
    leads = Counter(choose([NODES] * groups))
    assert max(leads.values()) - min(leads[node] for node in NODES) <= 1


@pytest.mark.parametrize("groups", [1, 4, 7, 16])
def test_a_cluster_without_splits_keeps_its_first_nodes(groups):
    placed = compute("demo", "0" * 16, NODES, groups).groups
    assert preferred_primaries(placed) == primaries_in_turn(placed) == [nodes[0] for nodes in placed]
