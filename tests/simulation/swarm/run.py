"""Executes a plan: plays its steps, ends the faults, audits the game, restarts it, and audits it again.

Each restore of the plan then starts a new cluster, which has steps and an audit of its own.
"""

from __future__ import annotations

import re
import traceback
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, replace
from functools import partial
from operator import itemgetter
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp
from typing import Any, TypeVar

from connserver.admin.client import Admin
from connserver.admin.nodes.groups import split_group
from connserver.admin.roles import OPERATOR, Operator
from connserver.errors import ClusterError
from partition.features.sessions.auth.gate import SUSPEND_S
from tests.simulation.checkers import Violation
from tests.simulation.swarm.cluster.environment import swarm_environment
from tests.simulation.swarm.cluster.operator import TracedProgress
from tests.simulation.swarm.cluster.scripts import Script, Scripts
from tests.simulation.swarm.cluster.world import SwarmWorld
from tests.simulation.swarm.failures import Failure, require
from tests.simulation.swarm.feature import Feature, Turn
from tests.simulation.swarm.features import AUDITED_AFTER_RESTORES, FEATURES, RESTORE_FEATURES
from tests.simulation.swarm.features.backups import Backups
from tests.simulation.swarm.features.undo import Undo
from tests.simulation.swarm.plans import Plan, Step, draw_plan
from tests.simulation.swarm.players import Player, spread_keys
from tests.simulation.swarm.restores.plans import (
    LIFE_S,
    REPLAY_S,
    has_restores,
    life_of,
    restores_in,
    with_restores,
)
from tests.simulation.swarm.stored import Fields, Stored
from tests.simulation.whole.bots import SentRequest

SETTLE_TIMEOUT_S = 20.0
COMMAND_TIMEOUT_S = 60.0
REPLAY_TIMEOUT_S = 3.0
RUN_TIMEOUT_S = 150.0
CHECK_INTERVAL_S = 0.13
REPAIR_INTERVAL_S = 1.5
REPORTED_CHECKS = 15
DOWNTIME_S = 35.0
"""A restore takes longer than any clock is ahead, and most sessions can still be resumed."""

FeatureT = TypeVar("FeatureT", bound=Feature)


@dataclass
class Outcome:
    """`rule` and `error` describe the failure, and are empty if there was none."""

    rule: str
    error: str
    counts: Counter[str]
    simulated_s: float
    trace_hash: str
    lines: list[str]


def plan_of(seed: int) -> Plan:
    plan = draw_plan(seed, {feature.__name__: feature.rates() for feature in FEATURES})
    if not has_restores(seed):
        return plan
    rates = {action: rate for feature in RESTORE_FEATURES for action, rate in feature.rates().items()}
    return with_restores(plan, rates)


def run_plan(plan: Plan, *, trace: bool = False) -> Outcome:
    rule = error = ""
    with TemporaryDirectory(prefix="swarm-") as folder:
        world = SwarmWorld(life_of(plan, 0), Path(folder), has_history=Undo.is_in(plan.steps), trace=trace)
        restores = restores_in(plan)
        run = Run(world, is_last=not restores)
        try:
            run.execute()
            for restore in restores:
                world = _next_world(world, life_of(plan, restore.at), Path(mkdtemp(dir=folder)))
                run = RestoredRun(world, run, restore, is_last=restore is restores[-1])
                run.execute()
        except Failure as failure:
            rule, error = failure.rule, str(failure)
        except Violation as violation:
            rule, error = re.sub(r"\d+", "N", str(violation))[:40], str(violation)
        except Exception as crash:
            rule = f"{type(crash).__name__} in {traceback.extract_tb(crash.__traceback__)[-1].name}"
            error = f"{rule}\n{traceback.format_exc(-8)}"
    return Outcome(rule, error, world.coverage, world.now, world.trace_hash, world.lines or [])


def _next_world(former: SwarmWorld, plan: Plan, folder: Path) -> SwarmWorld:
    """Return a new cluster with as many groups, which continues the trace and the counts."""
    plan = replace(plan, groups=len(former.archive.groups))
    world = SwarmWorld(plan, folder, has_history=False, trace=False)
    world.started_at = former.unix_time + DOWNTIME_S
    world.lines = former.lines
    world.coverage = former.coverage
    world.note(f"AFTER {former.trace_hash}")
    return world


class Run:
    """What the features share. `erased` has the login names that an erasure was requested for."""

    def __init__(self, world: SwarmWorld, *, is_last: bool) -> None:
        self.life = 0
        self.is_last = is_last
        self.is_interrupted = False
        self.world = world
        self.plan = world.plan
        self.scripts = Scripts(world)
        options = world.settings.options("", "n1", "")
        self._admin = Admin(
            options.config,
            options.locations,
            Operator("operator", OPERATOR),
            lazy=True,
            clock=self.scripts,
            on_wait=world.note,
        )
        self.players: list[Player] = []
        self.erased: set[str] = set()
        self._commands: dict[Step, Script] = {}
        self._features = {kind.__name__.lower(): kind(self) for kind in (*FEATURES, *RESTORE_FEATURES)}
        self._audited = list(self._features.values())

    @property
    def admin(self) -> Admin:
        """A client for one command."""
        return copy(self._admin)

    def feature(self, kind: type[FeatureT]) -> FeatureT:
        return self._features[kind.__name__.lower()]

    def stored(self) -> Stored:
        return Stored(self.world)

    def remark(self, text: str) -> None:
        """Add to the trace, but not to its hash, because the text can name a temporary folder."""
        if self.world.lines is not None:
            self.world.lines.append(f"{self.world.now:9.4f} {text}")

    def call(self, player: Player, msg: str, **fields: Any) -> Fields:
        """Make a request that must succeed, and wait for its reply."""
        request = self._ask(player, msg, fields)
        if request and request.reply and request.reply.get("code") == "gate_failed":
            self.scripts.sleep(SUSPEND_S)  # injected timeouts have suspended the gate beyond the end of play
            request = self._ask(player, msg, fields)
        require(request and request.done, f"{msg} fails", player.user, request)
        return request.reply

    def _ask(self, player: Player, msg: str, fields: Fields) -> SentRequest | None:
        request = player.ask(msg, **fields)
        self.scripts.wait(lambda: request is None or request.reply, SETTLE_TIMEOUT_S)
        return request

    def execute(self) -> None:
        patches = [patch for feature in self._features.values() for patch in feature.patches()]
        with swarm_environment(self.world, self.scripts, patches):
            for node in self.world.whole_nodes:
                self.world.boot(node)
            script = self.scripts.start(self._direct)
            self.world.run_until(RUN_TIMEOUT_S, lambda: script.is_done or self.is_interrupted)
            require(script.is_done or self.is_interrupted, "the run does not end")

    def _direct(self) -> None:
        self._wait_until_served("the cluster does not start")
        self._log_in()
        self._play()
        self._wait_until_served("a group is not served")
        self._audit()
        self.world.note("RESTART")
        self.world.crash_all()
        self._wait_until_served("the cluster does not start again")
        self._audit()

    def _wait_until_served(self, rule: str) -> None:
        world = self.world

        def wait() -> bool:
            return self.scripts.wait(
                lambda: len(world.primaries()) == len(world.placements), SETTLE_TIMEOUT_S, 0.05
            )

        is_served = wait()
        if not is_served and world.alone and len(world.primaries()) == len(self.admin.groups):
            # The only node has crashed before it committed a split's reservation, so the operator repeats it.
            split_group(self.admin, 0, approve=lambda plan: None, progress=TracedProgress())
            is_served = wait()
        require(is_served, rule, [(node.name, node.statuses) for node in world.whole_nodes])

    def _add_players(self) -> None:
        keys = spread_keys(6)
        self.players += [
            Player(self.world, "ann", keys[0]),
            Player(self.world, "bob", keys[5]),
            Player(self.world, "cat", keys[2]),
            Player(self.world, "dan", keys[3]),
            Player(self.world, "eve", keys[1], is_erasable=True),
            Player(self.world, "fay", keys[4], is_erasable=True),
            Player(self.world, "ann2", keys[0]),  # her second device
        ]

    def _log_in(self) -> None:
        self._add_players()
        are_online = self.scripts.wait(lambda: all(each.online for each in self.players), SETTLE_TIMEOUT_S)
        require(are_online, "a player cannot log in", [player.refusal for player in self.players])
        for feature in self._features.values():
            if feature.has_steps:
                feature.prepare()

    def _schedule(self, start: float, end: float) -> None:
        for number, step in enumerate(self.plan.steps, start=1000 * self.life):
            if start <= step.at < end:
                self.world.after(step.at - start, partial(self._take, step, f"k{number}"))

    def _play(self, start: float = 0.0) -> None:
        self._schedule(start, LIFE_S)
        self.scripts.sleep(max((step.at - start for step in self.plan.steps), default=0) + 0.2)
        for feature in self._features.values():
            feature.end_faults()
        self.scripts.wait(lambda: not self._running_commands(), COMMAND_TIMEOUT_S, 0.05)
        require(not self._running_commands(), "a command does not end", self._running_commands())

    def _running_commands(self) -> list[Step]:
        return [step for step, script in self._commands.items() if not script.is_done]

    def _take(self, step: Step, key: str) -> None:
        feature, name = step.action.split(".")
        method = getattr(self._features[feature], name)
        turn = Turn(self.players[step.player], key, step.dice)
        self.world.note(f"STEP {step.action} {turn.player.user} {key} {step.dice}")
        if method.blocks:
            self._commands[step] = self.scripts.start(partial(self._command, step.action, method, turn))
        else:
            method(turn)

    def _command(self, name: str, method: Callable[[Turn], None], turn: Turn) -> None:
        try:
            method(turn)
        except ClusterError as error:
            self.remark(f"FAILED {name} {turn.key}: {error}")
            self.world.coverage[f"{name} failed"] += 1
        else:
            self.world.note(f"DONE {name} {turn.key}")
            self.world.coverage[f"{name} ok"] += 1

    def _audit(self) -> None:
        stored = self._settle()
        for feature in self._audited:
            feature.check(stored)

    def _settle(self) -> Stored:
        """Return the first state in which all features have settled."""
        deadline = self.world.now + SETTLE_TIMEOUT_S
        repair_at = 0.0
        obstacles = []
        while self.world.now < deadline:
            if self.world.now >= repair_at:
                for feature in self._features.values():
                    with suppress(ClusterError):
                        feature.repair()
                repair_at = self.world.now + REPAIR_INTERVAL_S
            self.scripts.sleep(CHECK_INTERVAL_S)
            stored = self.stored()
            obstacle = self._first_unsettled(stored)
            if obstacle is None:
                return stored
            obstacles.append(obstacle)
        # The parts keep polling, so the early oracles also fail now and then while a later one is stuck.
        raise max(obstacles[-REPORTED_CHECKS:], key=itemgetter(0))[1]

    def _first_unsettled(self, stored: Stored) -> tuple[int, BaseException] | None:
        """Return the position of the first feature that has not settled, and its reason."""
        for position, feature in enumerate(self._audited):
            try:
                feature.check_settled(stored)
            except (Failure, Violation, ClusterError) as reason:
                self.remark(f"WAITING {reason}")
                return position, reason
        return None


class RestoredRun(Run):
    """A life that begins with a backup. Its players knock at once."""

    def __init__(self, world: SwarmWorld, former: Run, restore: Step, *, is_last: bool) -> None:
        super().__init__(world, is_last=is_last)
        self.life = int(restore.at // LIFE_S)
        self.erased = former.erased
        self._audited = [self.feature(kind) for kind in AUDITED_AFTER_RESTORES]
        self._add_players()
        for name, feature in self._features.items():
            feature.inherit(former._features[name])
        self.feature(Backups).restore(former.feature(Backups), restore.dice)

    def _direct(self) -> None:
        self._wait_until_served("a restored cluster does not start")
        self._schedule(0, REPLAY_S)
        self.scripts.sleep(REPLAY_S)
        self.scripts.wait(lambda: not self.stored().all("cs.replay"), REPLAY_TIMEOUT_S, 0.05)
        self._play(REPLAY_S)
        self._wait_until_served("a group is not served")
        self._audit()
