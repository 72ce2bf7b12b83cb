"""Builds the results of `status`, `routes`, `route` and `plugin.list` from the cluster state. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Final, cast

from connserver.cluster.admin_api.base import to_document
from connserver.cluster.admin_api.players import Occupancy
from connserver.cluster.admin_api.plugins import ClusterPlugins, WorkerPlugin
from connserver.cluster.admin_api.stamp import Stamp
from connserver.cluster.admin_api.status import (
    Alert,
    GatewayStatus,
    GroupStatus,
    NodeEndpoint,
    NodeStatus,
    OperationStatus,
    ProcessStatus,
    Route,
    RoutingTable,
    Status,
    StatusSummary,
    StorageStatus,
    TargetRoute,
    WaitStatus,
)
from connserver.cluster.disk_usage import usage_in
from connserver.cluster.messages import (
    AlertRecord,
    GatewayReport,
    OperationRecord,
    ProcessRecord,
    RouteEntry,
    Routes,
    WorkerRecord,
)
from connserver.cluster.outage import GAME_DOWN
from connserver.cluster.states import BACKUP, CHECKING, LOADED, ArchiveStateName, StorageStateName
from connserver.limits import ADMIN_ROWS
from connserver.protocol.ids import format_oid, object_id
from connserver.protocol.records import convert
from gossip.admin import replica_status
from gossip.admin.backup_ages import backup_ages
from gossip.consensus.protocol import FIRST_CONFIG
from gossip.membership.cluster_state import ClusterState
from gossip.routing.table import find, move_condition, positions

STORAGE_RANKS: Final[dict[StorageStateName, int]] = {"unknown": 0, "ok": 1, "lagging": 2, "down": 3}
"""The storage states of `status`, by severity. The worst one is shown."""
STORAGE_STATES: Final[dict[ArchiveStateName, StorageStateName]] = {
    "": "unknown",
    "unknown": "unknown",
    "ok": "ok",
    "standby": "ok",
    "behind": "lagging",
    "lagging": "lagging",
    "deposed": "lagging",
}
"""Maps the states that workers and supervisors report to those of `status`. Any other is "down"."""


def status(
    cluster: ClusterState,
    routes: Sequence[RouteEntry],
    alerts: Iterable[AlertRecord],
    operations: Sequence[OperationRecord],
    unix_time: float,
) -> Status:
    """Build the full status."""
    hosts = [usage_in(record.storage) for record in cluster.living.values()]
    # All nodes of a host report the same disks.
    disks = {(disk.node, disk.path): disk for host in hosts for disk in host.disks}
    databases = (host.database for host in hosts if host.database)
    return Status(
        cluster=cluster.name,
        nodes=[_node(cluster, name) for name in cluster.states],
        processes=[_process(process) for process in cluster.processes],
        gateways=[_gateway(node, gateway) for node, gateway in _living_gateways(cluster)],
        groups=[group_status(cluster, entry) for entry in routes],
        storage=_storage(cluster, routes),
        alerts=merged_alerts(alerts),
        operations=convert(operations, list[OperationStatus], from_attributes=True),
        last_backup=max(
            (row.endpoint.removesuffix(CHECKING).strip() for row in cluster.processes if row.role == BACKUP),
            default="",
        ),
        disks=list(disks.values()),
        # Only the host that has trimmed the history knows of that.
        database=max(databases, key=lambda database: database.is_history_short, default=None),
        backups=backup_ages(cluster, unix_time),
        answered_by=cluster.node,
        level=cluster.level,
        even=cluster.placement is not None and cluster.placement.even,
        suggested_groups=cluster.suggested_groups,
        occupancy=_occupancy(cluster, routes),
    )


def _occupancy(cluster: ClusterState, routes: Sequence[RouteEntry]) -> Occupancy | None:
    workers = (cluster.worker(route.node, route.group) for route in routes)
    limited = [worker for worker in workers if worker is not None and worker.player_limit]
    if not limited:
        return None
    players = sum(worker.players for worker in limited)
    return Occupancy(limited[0].player_limit, players, sum(worker.waiting_logins for worker in limited))


def summarize(full: Status) -> StatusSummary:
    """Drop the fields that only the full status has, at every depth."""
    return convert(to_document(full), StatusSummary)


def all_routes(routes: Routes, stamp: Stamp) -> RoutingTable:
    """Build the result of `routes`. A `Route` has the same fields as a `RouteEntry`."""
    return RoutingTable(
        routes=convert(routes.entries, list[Route], from_attributes=True), version=routes.version, stamp=stamp
    )


def route(cluster: ClusterState, routes: Sequence[RouteEntry], target: str) -> TargetRoute:
    """Find the primary of an object, partition, room or user. Raises ValueError for any other target."""
    location = find(target)
    group = cluster.groups.of(object_id(location.partition, 0))
    entry = routes[group]
    return TargetRoute(
        target=target,
        oid="" if location.oid is None else format_oid(location.oid),
        partition=location.partition,
        group=group,
        view=entry.view,
        primary=NodeEndpoint(entry.node, entry.endpoint),
        replicas=entry.replicas,
        state=entry.state,
        reason=entry.reason,
        gateways=[NodeEndpoint(node, gateway.endpoint) for node, gateway in _living_gateways(cluster)],
    )


def plugins(cluster: ClusterState, routes: Sequence[RouteEntry]) -> ClusterPlugins:
    """List the plugins of all running workers."""
    primaries = {entry.group: entry.node for entry in routes}
    rows = [
        {**plugin, "node": name, "group": worker.group, "primary": primaries.get(worker.group) == name}
        for name in cluster.states
        for worker in _living_workers(cluster, name)
        for plugin in worker.plugins
    ]
    return ClusterPlugins(plugins=convert(rows[:ADMIN_ROWS], list[WorkerPlugin]), more=len(rows) > ADMIN_ROWS)


def merged_alerts(alerts: Iterable[AlertRecord]) -> list[Alert]:
    """Merge the alerts that several nodes have raised, keeping the earliest time of each.

    An outage comes first, then critical alerts, then older ones, and causes come before their effects.
    """
    earliest: dict[tuple[str, str], AlertRecord] = {}
    for alert in alerts:
        duplicate = earliest.get((alert.about, alert.text))
        if duplicate is None or alert.since_ms < duplicate.since_ms:
            earliest[alert.about, alert.text] = alert
    return [
        Alert(
            since=timestamp(alert.since_ms),
            severity=alert.severity,
            text=alert.text,
            about=alert.about,
            name=alert.name,
        )
        for alert in sorted(earliest.values(), key=_rank)[:ADMIN_ROWS]
    ]


def _rank(alert: AlertRecord) -> tuple[bool, bool, int, bool, str]:
    is_effect = alert.about.startswith("group:")  # its cause is a node, a process or the placement
    return (
        alert.name != GAME_DOWN,
        alert.severity != "critical",
        alert.since_ms // 1000,
        is_effect,
        alert.about,
    )


def timestamp(unix_ms: int) -> str:
    """Format a time as ISO 8601 in UTC, to the second. An invalid time becomes the Unix epoch."""
    try:
        return datetime.fromtimestamp(unix_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    except OverflowError, OSError, ValueError:
        return "1970-01-01T00:00:00Z"


# --- parts of `status` ---


def _node(cluster: ClusterState, name: str) -> NodeStatus:
    current = cluster.current(name)
    last_known = cluster.records.get(name)
    own_settings, settings = cluster.settings_of(cluster.node), cluster.settings_of(name)
    machine = cluster.machine(name)
    return NodeStatus(
        name=name,
        state=cluster.states[name],
        incarnation=cluster.incarnations[name],
        refusal=current.refusal if current else "",
        differs=own_settings is not None
        and settings is not None
        and own_settings.running != settings.running,
        turn=settings.turn if settings else "",
        waits=settings.waits if settings else "",
        version=last_known.release if last_known else "",
        level=last_known.level if last_known else 0,
        machine=machine.name if machine else "",
    )


def _process(process: ProcessRecord) -> ProcessStatus:
    return ProcessStatus(
        node=process.node,
        role=process.role,
        name=process.name,
        pid=process.pid,
        state=process.state,
        restarts=process.restarts,
        crashes=process.crashes,
        endpoint=process.endpoint,
        reason=process.reason,
        last_end=process.last_end,
        reason_code=process.reason_code,
    )


def _gateway(node: str, gateway: GatewayReport) -> GatewayStatus:
    return GatewayStatus(
        node=node,
        endpoint=gateway.endpoint,
        clients=gateway.clients,
        busy_percent=gateway.busy_percent,
        name=gateway.name,
        pid=gateway.pid,
        messages_per_s=gateway.messages_per_s,
        version=gateway.release,
    )


def group_status(cluster: ClusterState, entry: RouteEntry) -> GroupStatus:
    """Describe a group and its replicas."""
    worker = cluster.worker(entry.node, entry.group) if entry.node else None
    rows = positions(cluster, entry)
    workers = {name: row for name in rows if (row := cluster.worker(name, entry.group))}
    commit = replica_status.group_commit(rows)
    serving_worker = worker if entry.state == "ready" else None
    waits = serving_worker.waits if serving_worker else []
    return GroupStatus(
        id=entry.group,
        first_partition=entry.first_partition,
        last_partition=entry.last_partition,
        view=entry.view,
        primary=entry.node,
        replicas=entry.replicas,
        members=replica_status.members(cluster, entry),
        commit=max(commit, worker.commit if worker else 0),
        archived=worker.archived if worker else 0,
        moving_to=entry.moving_to,
        waits=convert(waits, list[WaitStatus], from_attributes=True),
        busy_percent=serving_worker.busy_percent if serving_worker else None,
        players_online=serving_worker.players_online if serving_worker else None,
        is_closed=serving_worker is not None and serving_worker.is_closed,
        era=entry.era,
        grant=entry.grant,
        endpoint=entry.endpoint,
        state=entry.state,
        reason=replica_status.why(cluster, entry),
        needs_recovery=replica_status.needs_recovery(rows),
        move=move_condition(cluster, entry),
        since=cluster.placement.since[entry.group] if cluster.placement else FIRST_CONFIG,
        is_trimmed=any(row.base for row in rows.values()),
        loaded=[name for name, row in workers.items() if row.state in LOADED],
        checkpoints=[name for name, row in workers.items() if row.has_checkpoint],
    )


def _storage(cluster: ClusterState, routes: Sequence[RouteEntry]) -> StorageStatus:
    state: StorageStateName = "unknown"
    error = ""
    lag = 0
    for reported, text in [*_supervised_storage(cluster), *_worker_storage(cluster)]:
        if STORAGE_RANKS[reported] > STORAGE_RANKS[state]:
            state, error = reported, text
    for entry in routes:
        worker = cluster.worker(entry.node, entry.group) if entry.node else None
        if worker:
            lag += max(0, worker.commit - worker.archived)
    return StorageStatus(
        state=state,
        lag_ops=lag,
        error=error,
        node=cluster.archive.node,
        is_current=cluster.is_archive_current,
    )


def _supervised_storage(cluster: ClusterState) -> Iterable[tuple[StorageStateName, str]]:
    for record in cluster.living.values():
        if record.storage:
            state = cast("StorageStateName", str(record.storage.get("state", "")))
            yield STORAGE_STATES.get(state, "down"), str(record.storage.get("error", ""))


def _worker_storage(cluster: ClusterState) -> Iterable[tuple[StorageStateName, str]]:
    for name in cluster.states:
        for row in _living_workers(cluster, name):
            if not cluster.is_prepared_group(row.group):
                yield STORAGE_STATES.get(row.storage, "down"), row.storage_error


def _living_workers(cluster: ClusterState, node: str) -> list[WorkerRecord]:
    record = cluster.living.get(node)
    return [row for row in record.workers if row.state != "gone"] if record else []


def _living_gateways(cluster: ClusterState) -> list[tuple[str, GatewayReport]]:
    return [(name, gateway) for name, record in cluster.living.items() for gateway in record.gateways]
