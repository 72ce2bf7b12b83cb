"""A short batch of whole clusters, and the known bugs of sessions, outboxes, rooms and streams.

`scripts/simulate` runs longer batches.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import cache

import pytest

from tests.simulation import batches, found_by, mutations, traces
from tests.simulation.bank.mistakes import MISTAKES
from tests.simulation.batches import replayed
from tests.simulation.whole import directed, handlers, runner

SEEDS = 6
MAX_SEEDS = 36
"""The number of seeds within which all of MINIMA must be covered."""
BY_TRACES = Counter(cursors_refused=1, bots_expired=1, primaries_moved=1)
"""Counters that directed traces cover, because fewer than one seed in thirty does."""
DETECTION_SEEDS = 24
"""The number of seeds within which a bug must be detected. All but those in DIRECTED need at most three."""

DIRECTED = (
    "stale_binding_accepted", "cursor_ignored", "reads_leave_at_once", "resume_replays_twice",
    "outputs_not_retained", "outputs_received_when_sent", "given_up_unnoticed",
    "heard_before_its_resume", "primaries_stay_apart", "answered_runs_again",
)  # fmt: skip
"""Bugs that random seeds rarely detect."""

WITH_FAILING_HANDLERS = [*filter(handlers.has_failing_handlers, range(MAX_SEEDS))]

run_once = cache(runner.run)


@pytest.mark.slow
def test_seeds_hold() -> None:
    """Despite all crashes every request is answered once, and all members see the same events."""
    assert batches.check_seeds(batches.WHOLE, run_once, SEEDS, MAX_SEEDS, BY_TRACES) > SEEDS * 40


@pytest.mark.slow
def test_the_printed_command_runs_the_same_trace() -> None:
    """A seed determines its trace, also in another process."""
    seed, other = 1, 2  # a mixed batch runs the first in the other kind of world
    assert batches.world_of(seed, batches.BOTH) == batches.CORE
    assert replayed(batches.replay(seed, batches.WHOLE)) == run_once(seed).trace_hash
    assert run_once(seed).trace_hash != run_once(other).trace_hash


WHOLE = [name for name in mutations.MUTATIONS if batches.worlds_of(name) == batches.WHOLE]


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("trace", directed.TRACES, ids=lambda trace: trace.__name__)
def test_trace(trace: Callable[[], None]) -> None:
    trace()


@pytest.mark.parametrize("name", DIRECTED)
@pytest.mark.slow
def test_rare_bug_is_caught(name: str) -> None:
    """With the bug injected, a directed trace fails."""
    with mutations.inject_bug(name):
        assert traces.caught_by(batches.WHOLE, name), mutations.MUTATIONS[name].bug


@pytest.mark.parametrize("name", [name for name in WHOLE if name not in DIRECTED])
@pytest.mark.slow
def test_bug_is_caught(name: str) -> None:
    """With the bug injected, a checker fails."""
    seeds = (found_by.SEEDS.get(name, 1), *range(1, DETECTION_SEEDS + 1))
    with mutations.inject_bug(name):
        assert any(runner.run(seed).error for seed in seeds), mutations.MUTATIONS[name].bug


@pytest.mark.slow
def test_stored_work_completes_once_handlers_stop_failing() -> None:
    outcomes = [*map(run_once, WITH_FAILING_HANDLERS)]
    assert not [outcome.error for outcome in outcomes if outcome.error]
    assert any(outcome.coverage["borrowing_timers_failed"] for outcome in outcomes)


@pytest.mark.slow
def test_a_dropped_timer_is_caught() -> None:
    with MISTAKES["a_failed_timer_is_dropped"]:
        assert any("timers set" in runner.run(seed).error for seed in WITH_FAILING_HANDLERS)


@pytest.mark.slow
def test_a_room_with_a_state_survives_everything() -> None:
    """Each method call takes effect once, and all members see the same state."""
    outcome = run_once(runner.BOARD_FROM)
    assert not outcome.error and outcome.coverage["marks"] > 10, outcome.error
