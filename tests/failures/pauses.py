"""Measures how long clients wait for replies when the process that serves them is killed, or hands them over.

Each round of kills is also judged like a trial. A supervisor gives a process up after five crashes in a
minute, so a node is restarted between two measurements before that happens.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Final

from tests.failures import workloads
from tests.failures.audit import audit
from tests.failures.faults import Fault, KillGossip, KillNode, KillWorker
from tests.failures.faults_nodes import MoveGroups, SplitGroup
from tests.failures.faults_planned import HandOver
from tests.failures.faults_stops import PowerOff
from tests.failures.judge import Judgement, Thresholds, judge
from tests.failures.load import WINDOW, Load
from tests.failures.nodes import World, until
from tests.failures.reading import History, read
from tests.failures.trial import DRAIN_S, READY_S, SERVED_S, longest_gap_s, served

KINDS: Final[dict[str, Callable[[], Fault]]] = {
    "worker": KillWorker,
    "gossip": KillGossip,
    "node": KillNode,
    "power": PowerOff,
    "handoff": HandOver,
    "move": MoveGroups,
    "split": SplitGroup,
}
ROUND: Final = 8
"""Kills under one load; few, so that its transcript is judged in seconds."""
PERIOD_S: Final = 0.02
"""Seconds between two waves of requests: the resolution of the measurement."""
HANDOVER_PERIOD_S: Final = 0.005
"""The same for planned changes, whose pauses are short."""
PLANNED: Final = ("handoff", "move", "split")
"""They take longer than the pause, and start processes meanwhile. So only the pause around the moment counts
when a gateway gets the new route."""
ROUTED: Final = re.compile(r"^time=(\S+) .*event=group\.routed group=(\d+) state=ready ", re.MULTILINE)
BETWEEN_S: Final = 0.7
DEATHS: Final = 3
"""Most crashes of a process within a minute before another kill; a fifth one would leave it down."""


@dataclass
class Round:
    """The result of one round: a pause in ms for each kill and each client of a group that lost its
    primary."""

    pauses_ms: list[float]
    verdict: Judgement


@dataclass(frozen=True)
class Strike:
    """One kill: the time span in which its pause is measured, and the groups that lost their primary.

    `routed`: when a gateway got the new route of which group, if that was planned.
    """

    at: float
    until: float
    groups: frozenset[int]
    routed: tuple[tuple[int, float], ...] = ()

    def pauses_s(self, history: History) -> list[float]:
        """How long this client has waited."""
        group = history.part.group
        if self.routed:
            return [gap_around_s(history, at) for routed, at in self.routed if routed == group]
        return [longest_gap_s(history, self.at, self.until)] if group in self.groups else []


def rounds(
    world: World, kind: str, count: int, tag: str, sample: int = 0, window: int = WINDOW
) -> Iterator[Round]:
    """Kill `count` times the process of this kind that serves a group; the groups take turns.

    `sample`: the number of groups that have clients; 0: all. `window`: open requests per client; eight are
    enough to use a small machine fully.
    """
    step = world.groups / (sample or world.groups)
    groups = sorted({int(number * step) for number in range(sample or world.groups)})
    done = 0
    while done < count:
        world.renew()
        kills = min(ROUND, count - done)
        targets = [groups[number % len(groups)] for number in range(done, done + kills)]
        yield _round(world, kind, targets, f"{tag}-{done}", frozenset(groups), window)
        done += kills


def _round(
    world: World, kind: str, targets: list[int], tag: str, groups: frozenset[int], window: int
) -> Round:
    parts = [part for part in workloads.cast("counter", tag, world.groups) if part.group in groups]
    parts = [replace(part, number=number) for number, part in enumerate(parts)]
    period_s = HANDOVER_PERIOD_S if kind in PLANNED else PERIOD_S
    load = Load(world.gateways, parts, seed=targets[0], window=window, period_s=period_s)
    strikes: list[Strike] = []
    load.start()
    try:
        assert until("sessions", load.ready, READY_S), "clients could not begin"
        load.ask()
        for target in targets:
            strikes.append(strike(world, load, KINDS[kind](), target))
            if kind in PLANNED:
                strikes[-1] = replace(strikes[-1], routed=routes_since(world, strikes[-1]))
        load.ask_no_more()
        until("the last answers", load.finished, DRAIN_S)
    finally:
        transcript = load.close()
    audit(world, transcript)
    verdict = judge(transcript, Thresholds(min_acked=100 * len(targets), in_flight=min(window, WINDOW)))
    pauses_ms = []
    for history in read(transcript):
        for kill in strikes:
            if history.part.role == "writer":
                pauses_ms += [1000 * pause_s for pause_s in kill.pauses_s(history)]
    return Round(pauses_ms, verdict)


def strike(world: World, load: Load, fault: Fault, group: int) -> Strike:
    """Wait for a complete cluster, cause one fault at a group's primary, and wait until all clients are
    served."""
    until("a cluster in full", world.in_full, SERVED_S)
    for node in world.nodes.values():
        if max(node.deaths().values(), default=0) > DEATHS:
            node.kill()
            node.start()
            node.wait_up()
    until("a cluster in full", world.in_full, SERVED_S)
    time.sleep(BETWEEN_S)  # separates the pauses of two kills
    fault.target_group = group
    fault.prepare(world)
    at = time.monotonic()
    load.transcript.note(at, f"strike {fault.name} of group {group}")
    fault.strike(world)
    served(load, at, SERVED_S)
    ended = time.monotonic()
    fault.heal(world)
    return Strike(at, ended, fault.groups)


def routes_since(world: World, change: Strike) -> tuple[tuple[int, float], ...]:
    """Which groups got a new route from a planned change, and when, according to a gateway's log.

    The clients of a group created by a split count towards the group that was split.
    """
    node = next(iter(world.nodes.values()))
    log = (node.state / "failures" / "log" / f"gw-{node.name}-0.log").read_text()
    offset = time.time() - time.monotonic()
    routes = []
    for text, number in ROUTED.findall(log):
        at, group = datetime.fromisoformat(text).timestamp() - offset, int(number)
        if change.at < at <= change.until and group < world.groups:
            routes.append((group, at))
    return tuple(routes)


def gap_around_s(history: History, moment: float) -> float:
    """The time without a successful reply around this moment."""
    times = history.ack_times()
    before, after = [at for at in times if at <= moment], [at for at in times if at > moment]
    return min(after) - max(before) if before and after else 0.0


def percentile(values: list[float], share: float) -> float:
    """The percentile of the values; `share` is from 0 to 1."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))] if ordered else 0.0
