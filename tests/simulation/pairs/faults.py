"""What can happen at a step of a command, besides another operation."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from connserver.errors import OUTCOME_UNKNOWN, OutcomeUnknown
from tests.simulation.pairs.cluster import Cluster
from tests.simulation.pairs.commands import Command
from tests.simulation.pairs.operation import Operation
from tests.simulation.pairs.releases import GAME, PAY_INTERVAL_S

REPEAT = "repeat"


@dataclass(frozen=True)
class Fault:
    inject: Callable[[Cluster, Command], None]
    applies_to: Callable[[Operation], bool] = lambda operation: True
    remedy: str = REPEAT
    """The operation that must succeed afterwards, if the command has not."""


def _kill(cluster: Cluster, command: Command) -> None:
    command.kill()


def _crash_primary(cluster: Cluster, command: Command) -> None:
    for node in cluster.world.whole_nodes:
        seat = node.seats[command.group]
        if seat.serving:
            seat.replace("killed")


def _crash_before_reply(cluster: Cluster, command: Command) -> None:
    def lose_reply() -> None:
        _crash_primary(cluster, command)
        raise OutcomeUnknown(f"the worker has crashed; {OUTCOME_UNKNOWN}")

    command.on_next_reply = lose_reply


def _make_target_lag(cluster: Cluster, command: Command) -> None:
    """Pause n2 while it lacks an entry, so that a handoff to it drains the primary and is then cancelled."""
    cluster.world.pause(cluster.world.nodes["n2"], 1.0)
    committed = cluster.world.judge.folded[0]
    op = committed.op
    cluster.scripts.wait(lambda: committed.op > op, PAY_INTERVAL_S)


def _is_update(operation: Operation) -> bool:
    return operation.subject == GAME and not operation.is_rollback


FAULTS = {
    "kill": Fault(_kill),
    "kill_and_roll_back": Fault(_kill, _is_update, remedy="rollback"),
    "crash": Fault(_crash_primary),
    "crash_before_reply": Fault(_crash_before_reply),
    "lagging_target": Fault(_make_target_lag, lambda operation: operation.nodes > 1),
}
