"""The trade of the `world` sample, with crashes before its effects."""

from __future__ import annotations

from functools import cache

import pytest

from tests.simulation.whole import trade
from tests.simulation.whole.failpoints import find_failpoints

pytestmark = pytest.mark.slow

SOON_S = 0.1
"""In virtual seconds. The first call to another group waits for a connection, but not for a retry
interval.
"""

STRIDE = 3
"""Only every nth effect is tried here; `scripts/simulate --trade` tries all."""


@cache
def run_without_crash() -> trade.Trade:
    """Run a trade without faults."""
    return trade.run_without_crash()


def die(numbers: list[int], kill: trade.Kill) -> set[str]:
    """Crash before each of these effects, and return the failpoints that were reached."""
    baseline_hits = run_without_crash().failpoints.hits
    reached: set[str] = set()
    for number in numbers:
        hits = trade.run_with_crash(number, kill).hits
        assert hits[:number] == baseline_hits[:number], "the same trade, up to the death"
        reached |= {name for _, name in hits}
    return reached


reached_by_dying: set[str] = set()


def test_a_first_call_to_another_group_does_not_wait_for_an_interval() -> None:
    assert run_without_crash().took_s < SOON_S


def test_a_worker_dies_before_its_effects() -> None:
    """No coin or item is lost or duplicated, and nothing stays pending."""
    numbers = trade.apart(run_without_crash().failpoints.hits)
    reached_by_dying.update(die(numbers[::STRIDE], trade.kill_worker))


def test_a_node_dies_before_each_commit() -> None:
    """The trade also survives the loss of the gossip process and the gateway."""
    hits = run_without_crash().failpoints.hits
    numbers = [at for at, (_, name) in enumerate(hits, start=1) if name.endswith((".submit", ".committed"))]
    reached_by_dying.update(die([at for at in numbers if "queue" not in hits[at - 1][1]], trade.kill_node))


def test_no_failpoint_is_left_out() -> None:
    """Every failpoint in the source is reached here, or is listed with what else reaches it."""
    if not reached_by_dying:
        pytest.skip("the deaths were not asked for")
    reached = reached_by_dying | {name for _, name in run_without_crash().failpoints.hits}
    assert set(find_failpoints().values()) - reached == set(trade.NOT_OF_A_TRADE)
