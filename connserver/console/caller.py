"""The context of a console request: the console's shared state, and the operator who is calling."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from connserver.admin.client import Admin
from connserver.admin.operator_log import OperatorLog
from connserver.admin.roles import Operator
from connserver.cluster.admin_api.status import GetStatus, Status
from connserver.console.jobs import Job, Jobs
from connserver.console.live import LiveStatus
from connserver.console.undo_plans import UndoPlans

if TYPE_CHECKING:
    from connserver.config import ClusterConfig, Locations

STATUS_TIMEOUT_S: Final = 2.0
"""Short, so that a hung gossip process delays the page only briefly. The next poll may reach another one."""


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
