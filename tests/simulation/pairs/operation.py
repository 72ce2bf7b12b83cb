"""A row of the table of operations."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from connserver.admin.client import Admin
from tests.simulation.pairs.cluster import Cluster

PREVIOUS = "previous"
"""The value that a rollback sets. Its report names the version, and an oracle judges that choice."""
TOPOLOGY = "topology"
"""The subject of operations that change which worker serves a partition. They concern all others."""


@dataclass(frozen=True)
class Sets:
    """Promises that `Cluster.values(subject)` has a value in every group, or in one `group`."""

    subject: str
    value: str
    group: int | None = None


@dataclass(frozen=True)
class Ensures:
    """Promises a lasting condition, which gets the cluster and the operation's result."""

    subject: str
    condition: Callable[[Cluster, Any], bool]


@dataclass(frozen=True)
class Operation:
    function: Callable[[Admin], object]
    promise: Sets | Ensures
    after: str = ""
    """An operation that must have run before the case begins."""
    then: str = ""
    """An operation that must succeed after a case that begins with this one."""
    nodes: int = 1
    milestones: tuple[tuple[type, str], ...] = ()
    """Methods of a worker that are steps too, because the cluster continues without the command."""

    @property
    def subject(self) -> str:
        return self.promise.subject

    @property
    def is_rollback(self) -> bool:
        return isinstance(self.promise, Sets) and self.promise.value == PREVIOUS
