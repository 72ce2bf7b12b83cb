"""Transactions are serializable, run once and finish. `scripts/simulate --bank` tries more seeds."""

from collections import Counter

import pytest

from tests.simulation.bank import runs
from tests.simulation.bank.mistakes import MISTAKES

SEEDS_TO_CATCH = 60
"""Most mistakes need only one or two."""
CAUGHT_BY = {
    "a_call_reuses_its_own_loan": runs.run_past_own_write_back,
    "the_newest_waiter_goes_first": runs.run_under_load,
    **{name: runs.run_with_failing_handlers for name in MISTAKES if "failed" in name},
}


def test_a_short_run_with_faults():
    counts = runs.run_with_faults(2, seconds=1.0)
    assert counts["transactions"] and counts["full reads"]


def test_a_short_run_with_failing_handlers():
    counts = runs.run_with_failing_handlers(2, seconds=1.0)
    assert counts["transactions"] and counts["failed handlers"]


def test_a_transaction_overtakes_its_own_write_back():
    assert runs.run_past_own_write_back(1)["transactions"] == 3


@pytest.mark.slow
def test_random_faults():
    counts = sum(map(runs.run_with_faults, range(12)), Counter())
    during_loans = [f"{event} during loans" for event in ("handovers", "splits", "reloads")]
    assert counts.keys() >= {*during_loans, "lost turns", "busy", "removed entities", "full reads"}


@pytest.mark.slow
def test_all_orders_complete_once_handlers_stop_failing():
    counts = sum(map(runs.run_with_failing_handlers, range(12)), Counter())
    assert counts.keys() >= {"parked", "timeout", "plugin_error", "crashes", "splits"}


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 3])
def test_no_order_starves_while_the_load_continues(seed):
    runs.run_under_load(seed)


@pytest.mark.slow
@pytest.mark.parametrize("survives", [False, True], ids=["before", "after"])
def test_a_crash_at_every_commit(survives):
    seed, commits = runs.find_eventful_burst()
    for commit in range(1, commits + 1):
        assert runs.run_burst(seed, (commit, survives))["crashes"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("name", MISTAKES)
def test_a_mistake_is_caught(name):
    with MISTAKES[name], pytest.raises(AssertionError, match=r"^(sum|serial|once|live): "):
        for seed in range(1, SEEDS_TO_CATCH):
            CAUGHT_BY.get(name, runs.run_with_faults)(seed)
