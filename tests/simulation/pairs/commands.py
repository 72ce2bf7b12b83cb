"""Runs an operation as a command that can be held at one of its steps.

A step is the moment before the command's first request of each sort that checks or changes a group, or after
a worker has passed one of the operation's milestones.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from math import inf
from threading import local
from typing import Any

from connserver.admin.plugins.consent import UNCHANGED
from connserver.cluster.admin_api.server import find_command
from connserver.cluster.messages import AdminReply
from connserver.errors import ClusterError
from tests.simulation.pairs.cluster import Cluster
from tests.simulation.pairs.releases import GAME, PAY_INTERVAL_S
from tests.simulation.pairs.routes import LaggingRoutes
from tests.simulation.pairs.table import OPERATIONS
from tests.simulation.swarm.cluster.operator import OperatorConnection

_thread = local()


class State(Enum):
    RUNNING = "running"
    HELD = "held"
    KILLED = "killed"
    FAILED = "failed"
    SUCCEEDED = "succeeded"


class Command:
    def __init__(self, cluster: Cluster, name: str, hold_at: str = "") -> None:
        self.name = name
        self.operation = OPERATIONS[name]
        self.state = State.RUNNING
        self.result: Any = None
        self.error: ClusterError | None = None
        self.started_at = cluster.world.now
        self.ended_at = inf
        self.known_at = inf
        """When the request of its first step was answered, so that the cluster knows of the command."""
        self.steps: list[str] = []
        self.group = 0
        """The group of the latest step."""
        self.meets_fault = False
        self.on_next_reply: Callable[[], None] | None = None
        self._cluster = cluster
        self._hold_at = hold_at

    def __str__(self) -> str:
        return f"{self.name} {self.state.value}" + (f" ({self.error})" if self.error else "")

    @property
    def has_ended(self) -> bool:
        return self.ended_at < inf

    @property
    def has_succeeded(self) -> bool:
        return self.state is State.SUCCEEDED

    @property
    def is_interrupted(self) -> bool:
        """Whether a fault has ended the command, which can leave its change open."""
        return self.meets_fault and self.state in (State.KILLED, State.FAILED)

    @property
    def denies_changes(self) -> bool:
        return UNCHANGED.removeprefix("; ") in str(self.error)

    def run(self) -> None:
        _thread.command = self
        self._enter(State.RUNNING)
        try:
            self.result = self.operation.function(self._cluster.new_admin())
        except ClusterError as error:
            self.error = error
        self._wait_while_stopped()
        self._end(State.FAILED if self.error else State.SUCCEEDED)

    def release(self) -> None:
        if self.state is State.HELD:
            self._enter(State.RUNNING)

    def kill(self) -> None:
        """Never continue, so that no handler of an exception cleans up, as after SIGKILL."""
        self._end(State.KILLED)

    def reach(self, action: str, group: int) -> None:
        step = f"{action}@{group}"
        if step in self.steps or self.state is not State.RUNNING:
            return
        self.steps.append(step)
        self.group = group
        self._cluster.world.note(f"STEP {self.name} {step}")
        if step == self._hold_at:
            self._enter(State.HELD)

    def exchange(self, request: str, arguments: dict[str, Any], send: Callable[[], AdminReply]) -> AdminReply:
        self._wait_while_stopped()
        if action := _action_of(request, arguments):
            self.reach(action, arguments.get("group", 0))
            self._wait_while_stopped()
            return self._take_step(send)
        return send()

    def _take_step(self, send: Callable[[], AdminReply]) -> AdminReply:
        cluster = self._cluster
        versions = cluster.values(GAME)
        reply = send()
        self.known_at = min(self.known_at, cluster.world.now)
        if fault := self.on_next_reply:
            self.on_next_reply = None
            fault()
        if cluster.values(GAME) != versions and cluster.is_mixed(GAME):
            cluster.scripts.sleep(PAY_INTERVAL_S)  # so that payments cross between the versions
        return reply

    def _wait_while_stopped(self) -> None:
        if self.state is not State.RUNNING:
            self._cluster.scripts.wait(lambda: self.state is State.RUNNING, inf)

    def _end(self, state: State) -> None:
        self.ended_at = self._cluster.world.now
        self._enter(state)

    def _enter(self, state: State) -> None:
        self.state = state
        self._cluster.world.note(f"COMMAND {self.name} {state.value}")


def _action_of(request: str, arguments: dict[str, Any]) -> str:
    """Name a request in a step, or return "" if it is none."""
    if request.endswith(".check"):
        return "check"
    if not find_command(request).mutates or request == "groups.prepare":
        return ""
    return arguments.get("action") or request.removeprefix("worker.")


class SteppingConnection(OperatorConnection):
    """Passes requests through the command that makes them, whichever `Admin` that uses."""

    def __init__(self, cluster: Cluster, routes: LaggingRoutes) -> None:
        super().__init__(cluster.world, cluster.scripts)
        self._routes = routes

    def exchange(self, command: str, arguments: dict[str, Any], timeout_s: float) -> AdminReply:
        def send() -> AdminReply:
            return OperatorConnection.exchange(self, command, arguments, timeout_s)

        if not hasattr(_thread, "command"):  # an oracle or a fault
            return send()
        reply = _thread.command.exchange(command, arguments, send)
        return self._routes.as_known(reply) if command == "routes" else reply
