"""Checks a transcript: nothing may be lost, duplicated or reordered, and no read may be stale.

An acknowledged operation must be in the final state exactly once, and an unanswered one at most once. Reads
and orders must agree with real time (linearizability). The verdict depends only on the transcript.

The checks for each kind of object are in the modules `judge_…`.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from math import inf

from tests.failures import judge_coins, judge_objects, judge_registers, judge_rooms, judge_trades
from tests.failures.reading import History, read
from tests.failures.transcript import Transcript
from tests.failures.workloads import AUDITOR

SHOWN = 12
"""The most reasons that a verdict keeps."""


@dataclass(frozen=True, slots=True)
class Thresholds:
    """The thresholds of a trial.

    `min_acked`: the minimum number of acknowledged operations, below which the trial proves nothing.
    `unknown_share`: the maximum fraction of unanswered operations. `in_flight`: the minimum number of
    requests that each client had in flight at some point. `sessions_lost`: the maximum number of expired
    sessions. `kept_until`: writes acknowledged after this time may be lost because PostgreSQL lacked them; if
    set, only coins are checked.
    """

    min_acked: int = 500
    unknown_share: float = 0.01
    in_flight: int = 8
    sessions_lost: int = 0
    kept_until: float = inf


@dataclass
class Judgement:
    """The result: counts of operations, and of the errors found by kind; `reasons` describes the first
    errors."""

    asked: int = 0
    acked: int = 0
    refused: int = 0
    unknown: int = 0
    sessions_lost: int = 0
    found: Counter[str] = field(default_factory=Counter)
    reasons: list[str] = field(default_factory=list)

    @property
    def good(self) -> bool:
        """Whether no error was found."""
        return not self.found

    @property
    def words(self) -> str:
        """The verdict in short: "held", or the kinds of errors with their counts."""
        if self.good:
            return "held"
        return ", ".join(f"{kind} {count}" for kind, count in sorted(self.found.items()))

    def add_error(self, kind: str, reason: str, count: int = 1) -> None:
        """Add an error. `kind`: lost, doubled, disordered, stale, impossible (no order of the
        operations explains a reply), bug (an exception in a log), or weak (the trial proves too little)."""
        self.found[kind] += count
        if len(self.reasons) < SHOWN:
            self.reasons.append(f"{kind}: {reason}")

    def add(self, other: Judgement) -> None:
        """Add the errors of another verdict."""
        self.found += other.found
        self.reasons += other.reasons


def judge(transcript: Transcript, demand: Thresholds | None = None) -> Judgement:
    """Check a transcript against the limits of `demand`."""
    demand = demand or Thresholds()
    verdict = Judgement()
    histories = read(transcript)
    clients = [history for history in histories if history.part.role != AUDITOR]
    auditors = [history for history in histories if history.part.role == AUDITOR]
    _count(clients, verdict)
    judge_coins.check(clients, auditors, verdict.add_error, demand.kept_until)
    if demand.kept_until == inf:
        for history in clients:
            _answers(history, verdict)
        judge_objects.check(clients, auditors, verdict.add_error)
        judge_rooms.check(clients, auditors, verdict.add_error)
        judge_trades.check(clients, auditors, verdict.add_error)
        judge_registers.check(clients, auditors, verdict.add_error)
    _strength(clients, demand, verdict)
    return verdict


def _count(clients: list[History], verdict: Judgement) -> None:
    for history in clients:
        verdict.sessions_lost += len(history.expired)
        for asked in history.asked.values():
            verdict.asked += 1
            verdict.acked += asked.acked
            verdict.refused += asked.refused
            verdict.unknown += asked.unknown


def _answers(history: History, verdict: Judgement) -> None:
    """Check that each attempt of a request has at most one reply, that all its replies are equal, and that no
    reply lacks a request.
    """
    name = history.part.user
    for asked in history.asked.values():
        bodies = [fields for _, fields in asked.answers]
        if len(bodies) > len(asked.sent):
            verdict.add_error("doubled", f"{name} received {len(bodies)} replies to request {asked.id}")
        if any(body != bodies[0] for body in bodies):
            verdict.add_error("doubled", f"{name} received different replies to request {asked.id}: {bodies}")
        if bodies and bodies[0].get("error") == "plugin_error":
            verdict.add_error("lost", f"{name} got a plugin's failure: {bodies[0]}")
    for message in history.strange:
        verdict.add_error("doubled", f"{name} received a reply without a request: {message}")


def _strength(clients: list[History], demand: Thresholds, verdict: Judgement) -> None:
    """A trial with too few requests or replies proves nothing."""
    if verdict.acked < demand.min_acked:
        verdict.add_error("weak", f"{verdict.acked} operations acknowledged, {demand.min_acked} required")
    if verdict.unknown > demand.unknown_share * max(1, verdict.asked):
        verdict.add_error("weak", f"{verdict.unknown} of {verdict.asked} operations without an answer")
    if verdict.sessions_lost > demand.sessions_lost:
        verdict.add_error("lost", "sessions expired", verdict.sessions_lost)
    for history in clients:
        if history.max_in_flight() < demand.in_flight:
            most = history.max_in_flight()
            verdict.add_error("weak", f"{history.part.user} never had more than {most} requests in flight")
