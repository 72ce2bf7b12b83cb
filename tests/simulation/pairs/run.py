"""Executes one case. That uses up the cluster and leaves threads behind, so it needs a process of its own."""

from __future__ import annotations

import traceback
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any
from unittest.mock import patch

from connserver.admin import client
from tests.simulation.checkers import Violation
from tests.simulation.pairs.cases import Case, Outcome
from tests.simulation.pairs.cluster import Cluster
from tests.simulation.pairs.commands import Command, State, SteppingConnection
from tests.simulation.pairs.faults import FAULTS, REPEAT, Fault
from tests.simulation.pairs.oracles import Oracles
from tests.simulation.pairs.releases import GAME
from tests.simulation.pairs.rollbacks import is_ambiguous
from tests.simulation.pairs.routes import LaggingRoutes
from tests.simulation.pairs.table import OPERATIONS
from tests.simulation.swarm.failures import Failure, require
from tests.simulation.whole.processes import Process

COMMAND_TIMEOUT_S = 40.0
HOLD_TIMEOUT_S = 5.0
"""A command that takes longer is waiting for the held one, which then continues."""


def run_case(cluster: Cluster, case: Case) -> Outcome:
    run = Run(cluster, case)
    error = ""
    try:
        run.execute()
    except (Failure, Violation) as failure:
        error = str(failure)
    except Exception:
        error = traceback.format_exc(-8)
    return Outcome(
        error=error,
        steps=run.steps,
        commands=[str(command) for command in run.commands],
        trace_hash=cluster.world.trace_hash,
        lines=cluster.world.lines or [],
    )


class Run:
    def __init__(self, cluster: Cluster, case: Case) -> None:
        self.commands: list[Command] = []
        self.steps: list[str] = []
        self._cluster = cluster
        self._scripts = cluster.scripts
        self._case = case
        self._oracles = Oracles(cluster, self.commands)

    def execute(self) -> None:
        routes = LaggingRoutes(self._cluster.world)
        connection = SteppingConnection(self._cluster, routes)
        milestones = {each for operation in OPERATIONS.values() for each in operation.milestones}
        with ExitStack() as stack:
            stack.enter_context(patch.object(client, "_Connection", lambda *_: connection))
            for each in routes.patches():
                stack.enter_context(patch.object(*each))
            for owner, name in milestones:
                stack.enter_context(patch.object(owner, name, self._observed(owner, name)))
            self._cluster.run(self._direct)

    def _observed(self, owner: type, name: str) -> Callable[..., object]:
        method = getattr(owner, name)

        def observed(*arguments: Any, **named: Any) -> object:
            group = int(Process.current.name.rpartition("-")[2])
            for command in self.commands:
                if (owner, name) in command.operation.milestones:
                    command.reach(name.lstrip("_"), group)
            return method(*arguments, **named)

        return observed

    def _direct(self) -> None:
        case = self._case
        first = self._start(case.first, case.step)
        self._wait_until_stopped(first, COMMAND_TIMEOUT_S)
        if not case.step:
            self.steps = first.steps
            require(first.has_succeeded, "an undisturbed command fails")
            self._judge()
        else:
            require(first.state is State.HELD, "the step is not reached", first.steps)
            if case.second in FAULTS:
                self._disturb(first, FAULTS[case.second])
            else:
                self._interleave(first)
        if first.operation.then:
            self._follow_with(first.operation.then)
        if self._cluster.is_mixed(GAME):
            self._follow_with("rollback")

    def _disturb(self, command: Command, fault: Fault) -> None:
        command.meets_fault = True
        fault.inject(self._cluster, command)
        self._judge()
        # The cluster finishes or cancels an operation with milestones by itself.
        if not command.has_succeeded and not command.operation.milestones:
            self._follow_with(command.name if fault.remedy == REPEAT else fault.remedy)

    def _interleave(self, first: Command) -> None:
        second = self._start(self._case.second, self._case.second_step)
        self._give_turn(second)
        self.steps = second.steps.copy()
        if self._case.second_step:
            require(second.state is State.HELD, "the step is not reached", second.steps)
            self._give_turn(first)
        self._judge()

    def _give_turn(self, command: Command) -> None:
        command.release()
        has_stopped = self._wait_until_stopped(command, HOLD_TIMEOUT_S)
        if command.operation.is_rollback:
            require(has_stopped, "a rollback waits for another command")
        if has_stopped and not command.operation.milestones:  # its workers would not wait for the check
            self._oracles.check_open_changes()

    def _follow_with(self, name: str) -> None:
        command = self._start(name)
        self._judge()
        require(command.has_succeeded or is_ambiguous(command), "a later command fails")

    def _start(self, name: str, hold_at: str = "") -> Command:
        command = Command(self._cluster, name, hold_at)
        self.commands.append(command)
        self._cluster.world.after(0, partial(self._scripts.start, command.run))
        return command

    def _wait_until_stopped(self, command: Command, timeout_s: float) -> bool:
        return self._scripts.wait(lambda: command.state is not State.RUNNING, timeout_s, 0.002)

    def _judge(self) -> None:
        """Let all commands end, and check every rule."""
        for command in self.commands:
            command.release()
        self._scripts.wait(lambda: all(each.has_ended for each in self.commands), COMMAND_TIMEOUT_S)
        self._oracles.check()
