"""Trades between partition groups by `ctx.call` and `then`, while processes are killed.

`judge_trades` checks that no gold or thing was lost or duplicated. No call may be pending ten seconds after
the last trade.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from connserver.protocol.ids import format_oid, named_id
from tests.failures import pauses
from tests.failures.audit import audit
from tests.failures.inventory import PENDING_S, still_pending
from tests.failures.judge import Judgement, Thresholds, judge
from tests.failures.line import Line
from tests.failures.load import Load
from tests.failures.nodes import ROOT, World, until
from tests.failures.transcript import Part, Transcript
from tests.failures.trial import DRAIN_S, READY_S
from tests.failures.wire import BOTH
from tests.failures.workloads import GOLD, home, things

WORLD: Final = ROOT / "tests" / "support" / "chained_trade"
TRADERS: Final = 20
ROUND: Final = 8
FULL_S: Final = 180.0
PERIOD_S: Final = 0.05
MIXED: Final = ("worker", "gossip", "node")


@dataclass
class Round:
    """The result of some kills under one load."""

    kills: int
    verdict: Judgement
    transcript: Transcript


def parts(tag: str, groups: int) -> list[Part]:
    """Pairs of traders; the two of a pair are in different groups."""
    traders: list[Part] = []
    number = 0
    while len(traders) < TRADERS:
        user = f"{tag}-trader{number}"
        number += 1
        group = home("user", user, groups)
        index = len(traders)
        if index % 2 and group == traders[-1].group:
            continue
        traders.append(Part(index, user, "trader", BOTH[index // 2 % len(BOTH)], group))
    return [replace(part, others=(traders[part.number ^ 1].user,)) for part in traders]


def rounds(
    world: World,
    kills: int,
    kinds: Sequence[str] = MIXED,
    tag: str = "trade",
    period_s: float = PERIOD_S,
) -> Iterator[Round]:
    """Kill processes `kills` times, of all kinds and groups in turn, and check everything after each
    ROUND."""
    done = 0
    while done < kills:
        count = min(ROUND, kills - done)
        yield _round(world, count, done, kinds, f"{tag}{done}", period_s)
        done += count


def _round(world: World, kills: int, first: int, kinds: Sequence[str], tag: str, period_s: float) -> Round:
    traders = parts(tag, world.groups)
    assert until("a cluster in full", world.in_full, FULL_S), "the cluster did not come back in full"
    provide(world, traders)
    load = Load(world.gateways, traders, seed=first, period_s=period_s)
    verdict = Judgement()
    load.start()
    try:
        assert until("sessions", load.ready, READY_S), "traders could not begin"
        load.ask()
        for number in range(first, first + kills):
            kind = kinds[number % len(kinds)]
            pauses.strike(world, load, pauses.KINDS[kind](), number % world.groups)
        load.ask_no_more()
        if not until("the last answers", load.finished, DRAIN_S):
            verdict.add_error("weak", f"not everything was answered within {DRAIN_S:g} s")
    finally:
        transcript = load.close()
    if calls := still_pending(world, {}):
        verdict.add_error("lost", f"calls are pending {PENDING_S:g} s after the last trade: {calls}")
    audit(world, transcript)
    judged = judge(transcript, Thresholds(min_acked=30 * kills))
    judged.add(verdict)
    return Round(kills, judged, transcript)


def provide(world: World, traders: list[Part]) -> None:
    """Create all traders with their gold and things."""
    for part in traders:
        with Line(world.gateways[part.number % len(world.gateways)]) as line:
            assert line.ask({"msg": "login", "user": part.user})["status"] == 0
            assert line.ask({"msg": "world.inventory"})["status"] == 0
        with world.nodes["n1"].admin() as admin:
            oid = format_oid(named_id("user", part.user))
            admin.ask("object.put", oid=oid, kind="player", fields={"gold": GOLD, "bag": things(part)})
