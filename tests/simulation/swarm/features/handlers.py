"""Handlers time out and raise. Any other incident, such as an assertion of the game, fails the run."""

from __future__ import annotations

import re
from functools import partial

from connserver.admin import calls
from partition import worker
from partition.features.dispatcher import Dispatcher
from partition.kernel.handlers.methods import Method
from partition.kernel.waiting import retries
from partition.process import promotion
from partition.testing.faults import INJECTED, HandlerFaults
from tests.simulation.swarm.cluster.environment import Patch
from tests.simulation.swarm.cluster.operator import TracedProgress
from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.whole.processes import Process

FAULTY_S = 0.8
EXPECTED_INCIDENTS = (
    INJECTED,
    " will not run ",
    "has ended: there is no player",
    r"swarm\.spurn.* had no effect: there is no ",
)
"""Work is discarded when its object is deleted. The books show whether that has lost anything."""


class Handlers(Feature):
    """It is also the workers' `IncidentFile`. Features can add patterns to `expected`."""

    def __init__(self, run) -> None:
        super().__init__(run)
        self.expected = [*EXPECTED_INCIDENTS]
        self._faults: HandlerFaults | None = None
        self._faulty_until = 0.0

    def patches(self) -> list[Patch]:
        return [
            (promotion, "Dispatcher", partial(Dispatcher, on_return=self._on_return)),
            (worker, "IncidentFile", lambda folder, node: self),
            (retries, "KEPT_PLACE_S", 15.0),  # so that it expires while the audit still waits
        ]

    def inherit(self, former: Handlers) -> None:
        self.expected = former.expected

    @action(0.7)
    def time_out(self, turn: Turn) -> None:
        self._faults = HandlerFaults(0.25, 0, turn.dice)
        self._faulty_until = self.world.now + FAULTY_S

    @action(0.7)
    def fail(self, turn: Turn) -> None:
        self._faults = HandlerFaults(0.05, 0.2, turn.dice)
        self._faulty_until = self.world.now + FAULTY_S

    def break_handler(self, name: str) -> None:
        self._faults = HandlerFaults(0, 1, 0, name)
        self._faulty_until = self.world.now + FAULTY_S

    def end_faults(self) -> None:
        self._faulty_until = 0.0

    def repair(self) -> None:
        calls.retry_all_calls(self.admin, progress=TracedProgress())

    def _on_return(self, method: Method) -> None:
        if method.name.endswith("close_for_maintenance"):  # a failing gate would keep the others from running
            return
        self.world.note(f"{Process.current.name} ran {method.name} {method.version}")
        if method.name.endswith("land_attack"):  # a parked timer may be overtaken
            return
        is_servers = "._cs_" in method.name
        # A decision that cannot be applied again is only listed, and these handlers run no code of the game.
        restores_access = method.name.startswith(("swarm.account.restore-", "swarm.moderation.restore-"))
        if self.world.now < self._faulty_until and not (is_servers or restores_access):
            self._faults.strike(method)

    def record(self, incident: str, text: str) -> None:
        lines = text.strip().splitlines()
        self.run.remark(f"INCIDENT {lines[0]} … {lines[-1]}")
        if not any(re.search(pattern, text) for pattern in self.expected):
            cause = lines[-1].removeprefix("AssertionError: ").partition(":")[0]
            rule = f"incident: {re.sub(r'[0-9a-f]{16}|[0-9]+', 'N', cause)[:60]}"
            self.world.after(0, partial(require, False, rule, text))  # outside the worker

    def report(self, text: str, incident: str = "") -> str:
        self.record("x", text)
        return incident or "x"

    def report_exception(self, what: str, failure: BaseException) -> str:
        return self.report(f"{what}\n{failure!r}")
