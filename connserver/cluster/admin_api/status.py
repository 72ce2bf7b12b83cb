"""Commands that describe the cluster: `status`, routes and resource usage.

`status` has two forms. The summary is what `cs-cluster status --json` prints, and scripts rely on its keys.
The full form extends each record of the summary.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from connserver.cluster.admin_api.base import (
    AdminRecord,
    Command,
    Empty,
    Request,
    RequiredText,
    RunsOn,
)
from connserver.cluster.admin_api.players import Occupancy
from connserver.cluster.admin_api.stamp import Stamp
from connserver.cluster.backup_progress import BackupAges
from connserver.cluster.disk_usage import DatabaseUsage, DiskUsage
from connserver.cluster.messages import NotifierReport, OperationRecord
from connserver.cluster.states import (
    GroupStateName,
    NodeStateName,
    ProcessStateName,
    ReplicaStateName,
    ReportedAlertName,
    RestartPhaseName,
    SeverityName,
    StorageStateName,
)
from connserver.protocol.records import fallback

UPGRADE_TURN: Final = "upgrade"
"""The `NodeStatus.turn` of a node that may restart for its upgrade, until it has caught up afterwards."""
UPGRADE_WAITS, UPGRADE_CLAIMS, UPGRADE_RESTARTS, UPGRADE_RETURNS = 1, 2, 3, 4
UPGRADE_STEPS: Final = 4
"""A host waits for its turn, hands its groups off, restarts, and catches up. The numbers are gossiped."""

Pid: TypeAlias = Annotated[int, Meta(ge=1, le=2**31 - 1)]
"""Excludes -1, which means "any process" to the kernel."""

# --- status ---


class NodeSummary(AdminRecord):
    """A node as the membership protocol sees it."""

    name: str
    state: NodeStateName
    incarnation: int


class NodeStatus(NodeSummary):
    """A node in the full status."""

    refusal: str
    """Why the node does not take part in the cluster, or ""."""
    differs: bool = fallback(False)
    """Whether it runs with other settings than the node that answered."""
    turn: RestartPhaseName = fallback("")
    """Its state in a rolling restart."""
    waits: str = fallback("")
    """What that restart is waiting for."""
    version: str = fallback("")
    level: int = fallback(0)
    """The highest feature level that it supports; 0 if unknown."""
    machine: str = fallback("")
    """The first node of its machine; "" if unknown."""


class ProcessSummary(AdminRecord):
    """A process as its supervisor sees it."""

    node: str
    role: str
    name: str
    pid: int
    state: ProcessStateName
    restarts: int
    endpoint: str
    crashes: int | None = fallback(None)
    """The restarts that followed an unplanned end; None if unknown."""


class ProcessStatus(ProcessSummary, kw_only=True):
    """A process in the full status."""

    reason: str
    """Why the process is not ready, or ""."""
    last_end: str = fallback("")
    """How its previous run ended, if it failed."""
    reason_code: str = fallback("")
    """Identifies a `reason` that programs must recognize, such as `AwaitingSplit.code`."""


class GatewaySummary(AdminRecord):
    """A gateway of a live node."""

    node: str
    endpoint: str
    clients: int
    busy_percent: int | None = fallback(None)
    """The part of the last seconds in which it was not idle; None if unknown."""


class GatewayStatus(GatewaySummary, kw_only=True):
    """A gateway in the full status."""

    name: str
    pid: int
    messages_per_s: float
    version: str = fallback("")


class ReplicaStatus(AdminRecord):
    """One replica of a group. If its node is not alive, `status` is "unknown" and the numbers are None."""

    node: str
    status: ReplicaStateName
    commit: int | None
    head: int | None
    lag: int | None
    """The number of committed ops that the replica does not have."""
    archived: int | None
    ready: bool
    """Whether its worker could become the primary."""
    problem: str


class WaitStatus(AdminRecord):
    """Stalled or postponed transactions; see `WaitRecord`."""

    state: str
    oid: str
    kind: str
    method: str
    waits_for_group: int
    seconds: int
    waiters: int


class GroupSummary(AdminRecord):
    """A partition group."""

    id: int
    first_partition: int
    last_partition: int
    view: int
    primary: str
    replicas: list[str]
    members: list[ReplicaStatus]
    commit: int
    archived: int
    moving_to: list[str] = fallback([])
    waits: list[WaitStatus] = fallback([])
    busy_percent: int | None = fallback(None)
    """The part of the last seconds in which its primary was not idle; None if unknown."""
    players_online: int | None = fallback(None)
    """The players who have a connected session; None if unknown."""


class GroupStatus(GroupSummary, kw_only=True):
    """A partition group in the full status."""

    era: int
    grant: int
    endpoint: str
    state: GroupStateName
    reason: str
    """Why the group is not served, or ""."""
    move: str = fallback("")
    """What its move to other nodes is waiting for; "" if it is not moving."""
    since: tuple[int, int] | None = fallback(None)
    """The era and number of the replica configuration that placed it on `replicas`."""
    is_trimmed: bool = fallback(True)
    """Whether its log no longer begins with the first entry."""
    loaded: list[str] = fallback([])
    """The nodes whose workers have its state in memory."""
    checkpoints: list[str] = fallback([])
    """The nodes that have a checkpoint of it."""
    needs_recovery: bool = fallback(False)
    """Whether a replica asks for `cs-cluster recover`."""
    is_closed: bool = fallback(False)
    """Whether its gate is closed for maintenance."""


class StorageSummary(AdminRecord):
    """The worst state of PostgreSQL that any process reports, and the ops that are not archived yet."""

    state: StorageStateName
    lag_ops: int
    node: str = fallback("")
    """The node that runs the embedded PostgreSQL for several machines, if any."""


class StorageStatus(StorageSummary, kw_only=True):
    """Storage in the full status."""

    error: str
    is_current: bool = fallback(True)
    """False if a failover may have replaced that database without this node's knowledge."""


class Alert(AdminRecord):
    """A problem that needs an operator. Recognize it by `name` and `about`; `text` may be reworded."""

    since: str
    severity: SeverityName
    text: str
    about: str
    name: ReportedAlertName = fallback("")


class OperationStatus(AdminRecord):
    """A long operation in progress; see `OperationRecord`."""

    kind: str
    subject: str
    step: int
    steps: int
    text: str
    problem: str
    cancel: str


def is_restarting_host(operation: OperationStatus | OperationRecord) -> bool:
    """Whether this is the upgrade of a host that claims the turn, so that no other node may restart."""
    return (
        operation.kind == "upgrade" and operation.steps == UPGRADE_STEPS and operation.step >= UPGRADE_CLAIMS
    )


def describe_operation(operation: OperationStatus | OperationRecord) -> str:
    """Describe an operation's current step in one line."""
    step = f", step {operation.step} of {operation.steps}" if operation.steps > 1 else ""
    problem = f" (waiting: {operation.problem})" if operation.problem else ""
    return f"{operation.kind} {operation.subject}{step}: {operation.text}{problem}"


class StatusSummary(AdminRecord):
    """What `cs-cluster status --json` prints."""

    cluster: str
    nodes: Sequence[NodeSummary]
    processes: Sequence[ProcessSummary]
    gateways: Sequence[GatewaySummary]
    groups: Sequence[GroupSummary]
    storage: StorageSummary
    alerts: Sequence[Alert]
    operations: Sequence[OperationStatus] = fallback(())
    last_backup: str = fallback("")
    """When the newest verified scheduled backup was taken, in ISO 8601; "" if there is none."""
    disks: Sequence[DiskUsage] = fallback(())
    database: DatabaseUsage | None = fallback(None)
    backups: BackupAges | None = fallback(None)
    occupancy: Occupancy | None = fallback(None)
    """The limit on players, and the sums of the groups that are served. None without a limit."""


class Status(StatusSummary, kw_only=True):
    """The full status of the cluster, as one gossip process knows it."""

    nodes: Sequence[NodeStatus]
    processes: Sequence[ProcessStatus]
    gateways: Sequence[GatewayStatus]
    groups: Sequence[GroupStatus]
    storage: StorageStatus
    answered_by: str
    level: int = fallback(1)
    """The active feature level."""
    even: bool = fallback(False)
    """Whether groups are spread evenly across the nodes."""
    suggested_groups: int = fallback(0)
    """The number of groups that suits the machines' CPU cores; 0 if unknown."""


class GetStatusSummary(Request[StatusSummary]):
    """Read the summary of the status."""

    command = Command("status", RunsOn.GOSSIP, mutates=False)


class GetStatus(Request[Status]):
    """Read the full status."""

    command = Command("status", RunsOn.GOSSIP, mutates=False, flag="verbose")


class Notifiers(AdminRecord):
    """The last known report of each notifier. Those of nodes that are down have no ticket."""

    reports: list[NotifierReport]


class ReportNotifier(Request[Notifiers]):
    """Publish the state of this host's notifier, and read that of the others."""

    command = Command("notifier.report", RunsOn.GOSSIP, mutates=True)
    report: NotifierReport


# --- routes ---


class Route(AdminRecord):
    """The worker that serves a group; see `RouteEntry`."""

    group: int
    first_partition: int
    last_partition: int
    era: int
    view: int
    grant: int
    node: str
    endpoint: str
    replicas: list[str]
    state: GroupStateName
    reason: str
    moving_to: list[str] = fallback([])


class RoutingTable(AdminRecord):
    """The route of every group."""

    routes: list[Route]
    version: int
    stamp: Stamp | None = None


class ListRoutes(Request[RoutingTable]):
    """Read the routing table."""

    command = Command("routes", RunsOn.GOSSIP, mutates=False)


class NodeEndpoint(AdminRecord):
    """The address of a worker or gateway, and its node."""

    node: str
    endpoint: str


class TargetRoute(AdminRecord):
    """Where a target is served. `oid` is "" if the target is a partition."""

    target: str
    oid: str
    partition: int
    group: int
    view: int
    primary: NodeEndpoint
    replicas: list[str]
    state: GroupStateName
    reason: str
    gateways: list[NodeEndpoint]


class FindRoute(Request[TargetRoute]):
    """Find the primary of an object, partition, room or user."""

    command = Command("route", RunsOn.GOSSIP, mutates=False)
    target: RequiredText


# --- resource usage ---


class NodeUsage(AdminRecord):
    """The size of a node's log, and its free disk space and memory."""

    log_bytes: int
    log_limit_bytes: int
    disk_free_bytes: int
    disk_bytes: int
    memory_free_bytes: int
    memory_bytes: int


class GetNodeUsage(Request[NodeUsage]):
    """Read the usage of a node. `group` is any group that has a replica there."""

    command = Command("node.usage", RunsOn.REPLICA_GOSSIP, mutates=False)
    group: int
    node: str = ""


class WorkerUsage(AdminRecord):
    """What a group holds, and the memory that its primary worker uses."""

    memory_bytes: int
    limit_bytes: int
    objects: int
    sessions: int
    rooms: int
    kinds: dict[str, int]
    """The number of objects of each kind."""
    methods: dict[str, list[int | float]]
    """A histogram of each method's run time: the sum, then the count of each bucket."""
    groups: int = fallback(0)
    """How many groups the primary knows of. It increases when the primary gives partitions to a new group."""


class GetWorkerUsage(Request[WorkerUsage]):
    """Read the usage of a group."""

    command = Command("worker.usage", RunsOn.PRIMARY, mutates=False)
    group: int


class AllowProfiler(Request[Empty]):
    """Let a process of the cluster's user, and its children, read the primary's memory until it exits."""

    command = Command("worker.profiler.allow", RunsOn.PRIMARY, mutates=True)
    group: int
    worker_pid: Pid
    profiler_pid: Pid
