"""Trades between partition groups while processes are killed; `scripts/chaos --workload trade` runs more."""

from __future__ import annotations

import pytest

from tests.failures import trades
from tests.failures.nodes import new_world

pytestmark = pytest.mark.integration

KILLS = len(trades.MIXED)
PERIOD_S = 0.2


@pytest.mark.timeout(600)
def test_no_gold_or_thing_is_lost_or_duplicated() -> None:
    with new_world(plugin=trades.WORLD) as world:
        world.up()
        done = list(trades.rounds(world, KILLS, period_s=PERIOD_S))
    assert sum(trade_round.kills for trade_round in done) == KILLS
    for trade_round in done:
        assert trade_round.verdict.good, "\n".join(trade_round.verdict.reasons)
