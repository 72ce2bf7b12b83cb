"""What the operations of the console are given: the cluster, and the operator who calls them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from threading import Lock
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from connserver.admin.client import Admin, RetryingAdmin
from connserver.admin.operator_log import OperatorLog
from connserver.admin.roles import Operator
from connserver.cli.world import World
from connserver.console.jobs import Job, Jobs
from connserver.console.live import LiveStatus

if TYPE_CHECKING:
    from connserver.admin.history.plan import Plan
    from connserver.admin.history.reading import HistoryReader
    from connserver.cli.history.undo import Undos
    from connserver.config import ClusterConfig, Locations

Fields: TypeAlias = dict[str, Any]
Answer: TypeAlias = Mapping[str, Any]

KEPT_PLANS: Final = 16
STATUS_S: Final = 2.0
"""Timeout of the status. A gossip process that hangs is not asked again, and the page needs it soon."""


class Console:
    """What all calls share."""

    def __init__(self, config: ClusterConfig, locations: Locations) -> None:
        self.config = config
        self.locations = locations
        self.jobs = Jobs()
        self.plans: dict[int, Plan] = {}
        """The last undos that were planned, by number."""
        self._planned = 0
        self._lock = Lock()
        self.log = OperatorLog(locations.log_file("operators"), config.host_nodes[0].name)
        self.status = LiveStatus(self._status)

    def keep_plan(self, plan: Plan) -> int:
        """Keep an undo that was planned; returns its number."""
        with self._lock:
            self._planned += 1
            self.plans[self._planned] = plan
            self.plans.pop(self._planned - KEPT_PLANS, None)
            return self._planned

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

    @contextmanager
    def world(self) -> Iterator[World]:
        """The world of the cluster. Changes are this operator's."""
        with self.cluster() as cluster:
            yield World(cluster, self.operator.name)

    @contextmanager
    def history(self) -> Iterator[tuple[World, HistoryReader]]:
        """The world, and the history of its objects."""
        from connserver.admin.history.reading import open_history

        config, locations = self.console.config, self.console.locations
        with RetryingAdmin(config, locations) as cluster, open_history(config, locations, cluster) as history:
            yield World(cluster), history

    @contextmanager
    def undos(self, say: Callable[[str], None] = lambda text: None) -> Iterator[Undos]:
        """Plans and carries out undos. They are this operator's."""
        from connserver.cli.history.undo import Undos
        from connserver.config.in_force import active_config

        config, locations = self.console.config, self.console.locations
        with RetryingAdmin(config, locations) as cluster:
            yield Undos(active_config(config), locations, cluster, say, self.operator.name)

    def start(self, operation: str, work: Callable[[Job], Any]) -> Answer:
        """Begin a job."""
        return self.console.jobs.start(operation, self.operator, work)
