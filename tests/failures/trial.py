"""Runs one trial: a workload with one fault, followed by the verdict.

    connect ─ ask ─ strike ─ hold ─ heal ─ all are served again ─ ask no more ─ all answered ─ audit ─ judge

Each step has a timeout; if it expires, the trial fails.
"""

from __future__ import annotations

import statistics
import time
from dataclasses import dataclass, field, replace
from itertools import pairwise
from math import inf
from pathlib import Path
from random import Random
from typing import Final

from gossip.consensus.protocol import VIEWS_PER_CONFIG, config_number
from tests.failures import workloads
from tests.failures.audit import UNREAD, audit
from tests.failures.faults import SERVED_S, Fault
from tests.failures.inventory import PENDING_S, Objects, pending, still_pending
from tests.failures.judge import Judgement, Thresholds, judge
from tests.failures.load import WINDOW, Load
from tests.failures.nodes import World, until
from tests.failures.reading import History, notes, read
from tests.failures.transcript import Transcript
from tests.failures.wire import BOTH
from tests.failures.workloads import AUDITOR

READY_S: Final = 60.0
DRAIN_S: Final = 60.0
FULL_S: Final = 30.0
SETTLE_S: Final = 0.5
STRIKE_SPREAD_S: Final = 0.25
"""A random delay before the fault, so that it happens at any time between two waves or two archivings."""


@dataclass
class Result:
    """The result of a trial. `pauses_ms`: each client's longest time without a successful reply since the
    fault. `ineffective`: why the fault had no effect; "" if it had."""

    workload: str
    fault: str
    verdict: Judgement
    failovers: int = 0
    pauses_ms: list[float] = field(default_factory=list)
    ineffective: str = ""
    transcript: Transcript = field(default_factory=Transcript, repr=False)

    @property
    def good(self) -> bool:
        """Whether the fault took effect and the judge found no error."""
        return self.verdict.good and not self.ineffective

    @property
    def words(self) -> str:
        """The verdict for the table."""
        return f"the fault had no effect: {self.ineffective}" if self.ineffective else self.verdict.words

    def row(self) -> str:
        """One line of the table."""
        verdict = self.verdict
        p50 = statistics.median(self.pauses_ms) if self.pauses_ms else 0.0
        most = max(self.pauses_ms, default=0.0)
        return (
            f"{self.workload:8s} {self.fault:26s} {verdict.asked:7d} {verdict.acked:7d} {verdict.unknown:7d} "
            f"{self.failovers:9d} {p50:7.0f} {most:7.0f}  {self.words}"
        )


HEAD: Final = (
    f"{'workload':8s} {'fault':26s} {'ops':>7s} {'acked':>7s} {'unknown':>7s} {'failovers':>9s} "
    f"{'p50 ms':>7s} {'max ms':>7s}  verdict"
)


def run(
    world: World,
    workload: str,
    fault: Fault,
    *,
    tag: str,
    seed: int = 1,
    before_s: float = 1.0,
    after_s: float = 1.0,
    demand: Thresholds | None = None,
    period_s: float = 0.06,
    stall_s: float = 2.0,
    window: int = WINDOW,
    encodings: tuple[str, ...] = BOTH,
) -> Result:
    """Run a trial on a started cluster. `tag`: a prefix that makes its users and rooms different from
    others."""
    parts = workloads.cast(workload, tag, world.groups, encodings)
    load = Load(world.gateways, parts, seed=seed, window=window, period_s=period_s, stall_s=stall_s)
    return run_with_load(world, workload, fault, load, seed, demand, before_s=before_s, after_s=after_s)


def run_with_load(
    world: World,
    workload: str,
    fault: Fault,
    load: Load,
    seed: int,
    demand: Thresholds | None,
    *,
    before_s: float = 1.0,
    after_s: float = 1.0,
    full: bool = False,
) -> Result:
    """Run a trial with a given load. With `full`, inject the fault when all clients' windows are full."""
    random = Random(seed)
    result = Result(workload, fault.label, Judgement())
    try:
        fault.prepare(world)
        before, views = pending(world), world.views()
        load.start()
        try:
            before_s += random.uniform(0, STRIKE_SPREAD_S)
            _strike_under_load(world, load, fault, result, before_s, after_s, full=full)
        finally:
            result.transcript = load.close()
        result.ineffective = fault.why_ineffective(world)
        result.failovers = _count_view_changes(views, world.views())
        _judge(world, fault, result, demand, before)
    finally:
        fault.end(world)
    return result


def _judge(world: World, fault: Fault, result: Result, demand: Thresholds | None, before: Objects) -> None:
    """Read the final state and judge the trial. `before` has the calls that were in flight before it."""
    late, transcript = result.verdict, result.transcript
    if calls := still_pending(world, before):
        late.add_error("lost", f"calls are pending {PENDING_S:g} s after the last answer: {calls}")
    audit(world, transcript)
    fault.check_hidden_errors(world, transcript, late.add_error)
    result.verdict = judge(transcript, replace(demand or Thresholds(), kept_until=fault.kept_until))
    result.verdict.add(late)
    result.verdict.reasons += [text for _, text in notes(transcript) if text.startswith(UNREAD)]
    result.pauses_ms = pauses_ms(transcript, fault.groups)


def _strike_under_load(
    world: World, load: Load, fault: Fault, result: Result, before_s: float, after_s: float, *, full: bool
) -> None:
    late = result.verdict
    if not until("sessions", load.ready, READY_S):
        late.add_error("weak", "clients could not begin")
    load.ask()
    time.sleep(before_s)

    def strike() -> None:
        load.transcript.note(time.monotonic(), f"strike {fault.name}")
        fault.strike(world)
        load.transcript.note(time.monotonic(), f"struck {fault.name}")

    if not full:
        strike()
    elif not load.when_full(strike, FULL_S):
        late.add_error("weak", "the windows of all clients were never full at the same time")
    if not fault.until_served:
        time.sleep(fault.hold_s)
    elif not served(load, time.monotonic(), fault.served_s):
        late.add_error("weak", f"not all clients were served within {fault.served_s:g} s of the fault")
    fault.heal(world)
    healed = time.monotonic()
    load.transcript.note(healed, f"healed {fault.name}")
    if not served(load, healed, SERVED_S):
        late.add_error("weak", f"not all clients were served within {SERVED_S:g} s after healing")
    time.sleep(after_s)
    load.ask_no_more()
    if not until("the last answers", load.finished, DRAIN_S):
        late.add_error("weak", f"not everything was answered within {DRAIN_S:g} s")
    until("all events", lambda: all(len(seqs) == 1 for seqs in load.room_seqs().values()), 3.0)
    time.sleep(SETTLE_S)  # so that duplicate events and late timers are noticed


def served(load: Load, since: float, timeout_s: float) -> bool:
    """Wait until each client got a reply to a request sent after `since`; returns whether that happened in
    time."""
    clients = load.clients
    return until("service", lambda: all(client.answered_after(since) for client in clients), timeout_s)


def _count_view_changes(before: dict[int, int], after: dict[int, int]) -> int:
    """The number of view changes. A group's view numbers restart when it moves."""
    return sum(_views_between(view, after.get(group, view)) for group, view in before.items())


def _views_between(old: int, new: int) -> int:
    configs = config_number(new) - config_number(old)
    return configs + new % VIEWS_PER_CONFIG if configs else max(0, new - old)


def pauses_ms(transcript: Transcript, groups: frozenset[int]) -> list[float]:
    """The longest time without a successful reply since the fault, for each client of these groups."""
    struck = min((at for at, text in notes(transcript) if text.startswith("strike")), default=0.0)
    histories = [history for history in read(transcript) if history.part.role != AUDITOR]
    chosen = [history for history in histories if not groups or history.part.group in groups]
    return [1000 * longest_gap_s(history, struck) for history in chosen]


def longest_gap_s(history: History, since: float, until_: float = inf) -> float:
    """The longest time without a successful reply in this time span."""
    times = [since, *(at for at in history.ack_times() if since < at < until_)]
    return max((later - earlier for earlier, later in pairwise(times)), default=0.0)


def save(result: Result, folder: Path) -> Path:
    """Save the transcript of a trial; returns the file."""
    folder.mkdir(parents=True, exist_ok=True)
    file = folder / f"{result.workload}-{result.fault}-{time.time_ns() // 1_000_000}.jsonl"
    result.transcript.save(file)
    return file
