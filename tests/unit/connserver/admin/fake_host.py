"""Stand-ins for the cluster and the supervisor of a host that is upgraded."""

from __future__ import annotations

import os
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from connserver.admin.host import upgrade
from connserver.cluster.admin_api.status import Alert, Status, WorkerUsage
from connserver.cluster.release import release
from connserver.config import ClusterConfig
from tests.support.admin import FakeAdmin, routing_table
from tests.support.status import (
    cluster_status,
    gateway_status,
    group_status,
    node_status,
    process_status,
    replica_status,
    route,
)

NODES = ("n1", "n2", "n3")


class Host(FakeAdmin):
    """Three nodes with a worker each, and one group that n1 leads. A node restarts when its settings change.

    `on_restart` can change what `status` shows of it then. `steps`: what happened, in order.
    """

    def __init__(self) -> None:
        super().__init__()
        self.workers = {name: {"state": "ready", "reason": "", "restarts": 0, "pid": 1} for name in NODES}
        self.alerts: list[Alert] = []
        self.group_alerts: dict[str, list[Alert]] = {}  # what each node reports while it leads
        self.leader = "n1"
        self.steps: list[str] = []
        self.on_restart: Callable[[str], None] = lambda node: None

    def restart(self, node: str) -> None:
        """Restart a node."""
        self.steps.append(f"{node} restarts")
        self.workers[node]["restarts"] += 1  # type: ignore[operator]
        self.on_restart(node)

    def answer(self, command: str, arguments: dict[str, Any]) -> object:
        if command == "routes":
            return routing_table([route(0, node=self.leader)])
        if command == "failover":
            self.leader = arguments.get("to") or next(name for name in NODES if name != self.leader)
            self.steps.append(f"{self.leader} leads")
            return {"group": 0, "from": "n1", "view": 1}
        if command == "worker.usage":
            return WorkerUsage(0, 0, 0, 0, 0, {}, {})
        assert command == "status"
        members = [replica_status(name, ready=self.workers[name]["state"] == "ready") for name in NODES]
        return cluster_status(
            processes=[process_status(f"w-{name}-0", node=name, **row) for name, row in self.workers.items()],
            groups=[group_status(0, members=members)],
            alerts=[*self.alerts, *self.group_alerts.get(self.leader, [])],
        )


class Supervisor:
    """A process as `psutil` shows it."""

    pid = 7

    def __init__(self, *words: str, **variables: str) -> None:
        self._words, self._variables = words, variables

    def cmdline(self) -> list[str]:
        return ["/opt/old/bin/python", *self._words]

    def environ(self) -> dict[str, str]:
        return self._variables

    def username(self) -> str:
        return "games"

    def uids(self) -> Any:
        return SimpleNamespace(effective=os.geteuid())


def status(*versions: str, replicas: tuple[str, ...] = NODES, gateway: str = "") -> Status:
    """Return a status with nodes of these versions, one group, and a gateway of n1."""
    return cluster_status(
        nodes=[node_status(name, version=each) for name, each in zip(NODES, versions, strict=False)],
        groups=[group_status(0, replicas)],
        gateways=[gateway_status("gw-there", version=gateway or release())],
    )


def plan(supervisor: Any, config: ClusterConfig | None = None) -> upgrade.UpgradePlan:
    """Return the plan for a single-node cluster."""
    return upgrade.UpgradePlan(
        config=config or ClusterConfig(),
        status=status(replicas=("n1",)),
        supervisor=supervisor,
        nodes=["n1"],
        versions=["1"],
        is_outdated=True,
        restart=lambda: None,
    )
