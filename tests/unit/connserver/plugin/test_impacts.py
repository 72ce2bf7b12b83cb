"""The impacts that several groups report for an update are added up."""

import pytest

from connserver.plugin.impacts import Impact, deletions, totals


@pytest.mark.parametrize("partial_group", [0, 1])
@pytest.mark.parametrize(
    ("count", "amount"), [(0, "an unknown number of players"), (2, "at least 4 players")]
)
def test_a_total_is_incomplete_if_the_count_of_any_group_is(partial_group, count, amount):
    impacts = [
        Impact("Deletes the gold of {}.", "player", count, deletes=True, is_partial=group == partial_group)
        for group in (0, 1)
    ]
    assert deletions(totals(impacts)) == [f"Deletes the gold of {amount}."]
