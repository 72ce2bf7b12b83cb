"""scripts/bench/world: its statistics count what never happened, and its scenarios run."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from math import inf

import msgspec
import pytest

from connserver.protocol.records import pack_record
from tests.support.commits import ROOT
from tests.support.ports import free_ports

pytestmark = pytest.mark.integration

BENCH = ROOT / "scripts" / "bench"


@pytest.fixture(autouse=True)
def importable(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.syspath_prepend(BENCH)
    yield
    for name in [name for name in sys.modules if name.partition(".")[0] == "realm"]:
        del sys.modules[name]


@pytest.mark.parametrize(
    ("route_start", "arrivals", "latency"),
    [
        pytest.param(1.1, {1.25: 1.1}, 0.25, id="delivered"),
        pytest.param(1.4, {1.25: 1.1, 1.5: 1.4}, 0.5, id="after a late earlier move"),
        pytest.param(1.1, {2.5: 2.1}, 1.5, id="superseded"),
        pytest.param(0.0, {1.25: 0.0, 2.5: 2.1}, 1.5, id="acknowledged but lost"),
        pytest.param(1.1, {}, 4.0, id="never delivered"),
        pytest.param(inf, {1.25: 1.1}, 4.0, id="never acknowledged"),
    ],
)
def test_a_move_counts_until_it_or_a_later_one_is_seen(
    route_start: float, arrivals: dict[float, float], latency: float
) -> None:
    from realm.bots import Bot, Input, Recording
    from realm.latency import move_latencies

    bots = mover, observer = [Bot(0, 0, avatar="ann"), Bot(1, 0)]
    recording = Recording(since=0, routes=[(bot, [0, 0, 0, 0]) for bot in bots])
    recording.moves.append((mover, Input(1, b"", 1.0, route_start)))
    for time, start in arrivals.items():
        rows = pack_record({"ann": [0, [round(start * 1000), 0, 0, 0]]})
        recording.seen.append((observer, time, msgspec.Raw(rows)))
    assert move_latencies(bots, recording, 5.0) == ([latency], [latency])


def test_observers_expect_the_moves_of_those_near_them(monkeypatch: pytest.MonkeyPatch) -> None:
    from realm import latency
    from realm.bots import Bot, Input, Recording

    monkeypatch.setattr(latency, "OBSERVERS", 1)
    bots = [Bot(number, 0) for number in range(40)]
    recording = Recording(since=0, routes=[(bot, [0, 0, 50 * bot.number, 0]) for bot in bots])
    recording.moves += [(bot, Input(1, b"", 1.0)) for bot in bots]
    assert [len(samples) for samples in latency.move_latencies(bots, recording, 5.0)] == [24, 20]


def test_starved_monsters_count_as_late() -> None:
    from realm.scenarios import think_figures

    first = {"worker": 1, "at": 0, "thoughts": 500, "lateness": [[0, 500]], "waiting": []}
    waiting = [["starved 0", 30], ["crossed 0", 90]]
    last = {"worker": 1, "at": 5, "thoughts": 550, "lateness": [[0, 500], [1, 50]], "waiting": waiting}
    assert think_figures([first, last], {"starved 0", "crossed 1"}) == {
        "Thoughts per second": 10,
        "Thoughts late by, p50, ms": 100,
        "Thoughts late by, p99, ms": 3_000,
    }


def test_tables_have_medians_ranges_and_ratios() -> None:
    from realm.results import Results

    results = Results()
    for ours, theirs in ((1, 4), (inf, 4), (2, 4)):
        results.add("Kill", "new", {"Pause": ours})
        results.add("Kill", "old", {"Pause": theirs})
    assert results.format().endswith("| Pause | 2 (1–inf) | 4 | 0.50 |")


def test_players_resume_with_their_gold_after_a_node_is_killed() -> None:
    options = f"--players 6 --groups 2 --crowd --seconds 2 --kill-node --port {free_ports(3)[0]}"
    output = subprocess.check_output([sys.executable, BENCH / "world", *options.split()], text=True)
    assert int(output.partition("| Sessions resumed |")[2].split()[0]) >= 2
    assert "| Gold | conserved |" in output
