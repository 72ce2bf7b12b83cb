"""What the operations of the console are given: the cluster, and the operator who calls them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from connserver.admin.client import Admin
from connserver.admin.operator_log import OperatorLog
from connserver.admin.roles import Operator
from connserver.console.jobs import Job, Jobs
from connserver.console.live import LiveStatus
from connserver.console.undo_plans import UndoPlans

if TYPE_CHECKING:
    from connserver.config import ClusterConfig, Locations

Answer: TypeAlias = Mapping[str, Any]

STATUS_S: Final = 2.0
"""Timeout of the status. A gossip process that hangs is not asked again, and the page needs it soon."""


class Console:
    """What all calls share."""

    def __init__(self, config: ClusterConfig, locations: Locations) -> None:
        self.config = config
        self.locations = locations
        self.jobs = Jobs()
        self.undo_plans = UndoPlans()
        self.log = OperatorLog(locations.log_file("operators"), config.host_nodes[0].name)
        self.status = LiveStatus(self._status)

    def _status(self) -> dict[str, Any]:
        with Admin(self.config, self.locations) as cluster:
            found: dict[str, Any] = cluster.ask_within(STATUS_S, "status", verbose=True)
            return found


@dataclass(frozen=True, slots=True)
class Caller:
    """Who calls an operation, and where."""

    console: Console
    operator: Operator

    @contextmanager
    def cluster(self) -> Iterator[Admin]:
        """This operator's connection to the cluster, which is opened by the first request."""
        with Admin(self.console.config, self.console.locations, self.operator, lazy=True) as cluster:
            yield cluster

    def start(self, operation: str, work: Callable[[Job], Any]) -> Answer:
        """Begin a job."""
        return self.console.jobs.start(operation, self.operator, work)
