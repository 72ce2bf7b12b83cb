"""The context of a console request: the console's shared state, and the operator who is calling."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from threading import Lock
from typing import Any, Final

from connserver.admin.client import Admin
from connserver.admin.operator_log import OperatorLog
from connserver.admin.roles import Operator
from connserver.cluster.admin_api.base import to_document
from connserver.cluster.admin_api.status import GetStatus, Status
from connserver.config import ClusterConfig
from connserver.console.jobs import Job, Jobs
from connserver.console.live import LiveStatus
from connserver.errors import StateChanged
lazy from connserver.admin.history.records import change_row
lazy from connserver.admin.undo.plan import Plan
lazy from connserver.admin.undo.summary import summarize
lazy from connserver.config import Locations

MAX_PLANS: Final = 16

STATUS_TIMEOUT_S: Final = 2.0
"""Short, so that a hung gossip process delays the page only briefly. The next poll may reach another one."""


class UndoPlans:
    """Keeps plans from `undo.plan` until `undo.run`, which executes what the operator saw. Thread-safe."""

    def __init__(self) -> None:
        self._plans: dict[int, tuple[Plan, dict[str, object]]] = {}
        # A restore restarts the console, and a page that stays open must not run somebody else's new plan.
        self._last_number = secrets.randbits(48)
        self._lock = Lock()

    def add(self, plan: Plan, options: dict[str, object]) -> dict[str, object]:
        """Keep a plan and the options that selected it, and describe it. Its number has the key `plan`."""
        with self._lock:
            self._last_number = number = self._last_number + 1
            self._plans[number] = plan, options
            self._plans.pop(number - MAX_PLANS, None)
        others = [change_row(change) for change in plan.others]
        return {**to_document(summarize(plan)), "others": others, "plan": number}

    def take(self, number: int) -> tuple[Plan, dict[str, object]]:
        """Remove and return a plan and its options, so that it runs at most once."""
        with self._lock:
            stored = self._plans.pop(number, None)
        if stored is None:
            raise StateChanged("this undo plan has already been run or has expired; start the undo again")
        return stored


class Console:
    """The state that all requests share."""

    def __init__(self, config: ClusterConfig, locations: Locations) -> None:
        self.config = config
        self.locations = locations
        self.jobs = Jobs()
        self.undo_plans = UndoPlans()
        self.log = OperatorLog(locations.log_file("operators"), config.host_nodes[0].name)
        self.status = LiveStatus(self._read_status)

    def _read_status(self) -> Status:
        with Admin(self.config, self.locations) as admin:
            return admin.call(GetStatus(), timeout_s=STATUS_TIMEOUT_S)


@dataclass(frozen=True, slots=True)
class Caller:
    """The operator who made a request, and the console that serves it."""

    console: Console
    operator: Operator

    @contextmanager
    def cluster(self) -> Iterator[Admin]:
        """Yield an `Admin` for this operator, which connects on its first request."""
        with Admin(self.console.config, self.console.locations, self.operator, lazy=True) as cluster:
            yield cluster

    def start(self, operation: str, work: Callable[[Job], Any]) -> dict[str, int]:
        """Start a background job in this operator's name."""
        return self.console.jobs.start(operation, self.operator, work)
