"""The answers of `status`, `routes`, `route` and `plugin.list`. Pure.

The keys of `status` are stable, because scripts use them. More is included only with `verbose`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from connserver.cluster.messages import AlertRecord, GatewayReport, RouteEntry, Routes, WorkerRecord
from connserver.limits import ADMIN_ROWS
from connserver.protocol.ids import format_oid, object_id
from connserver.protocol.records import asdict
from gossip.admin import replica_status
from gossip.consensus.protocol import FIRST_CONFIG
from gossip.membership.cluster_state import LIVING, ClusterState
from gossip.routing.table import find, move_condition

STORAGE_RANKS = {"unknown": 0, "ok": 1, "lagging": 2, "down": 3}
"""The states of storage in `status`. The worst one is shown."""
STORAGE_STATES = {
    "": "unknown",
    "unknown": "unknown",
    "ok": "ok",
    "standby": "ok",
    "behind": "lagging",
    "lagging": "lagging",
    "deposed": "lagging",
}
"""The reported states of workers and supervisors as those of `status`; any other one is "down"."""


def status(
    cluster: ClusterState,
    routes: Sequence[RouteEntry],
    alerts: Iterable[AlertRecord],
    *,
    verbose: bool,
) -> dict[str, Any]:
    """The answer of `status`."""
    document: dict[str, Any] = {
        "cluster": cluster.name,
        "nodes": [_node(cluster, name, verbose=verbose) for name in cluster.states],
        "processes": _processes(cluster, verbose=verbose),
        "gateways": [_gateway(node, row, verbose=verbose) for node, row in _living_gateways(cluster)],
        "groups": [_group(cluster, entry, verbose=verbose) for entry in routes],
        "storage": _storage(cluster, routes, verbose=verbose),
        "alerts": merged_alerts(alerts),
    }
    if verbose:
        document["answered_by"] = cluster.node
        document["level"] = cluster.level
        document["even"] = cluster.placement is not None and cluster.placement.even
    return document


def all_routes(routes: Routes) -> dict[str, Any]:
    """The answer of `routes`."""
    return {"routes": [asdict(entry) for entry in routes.entries], "version": routes.version}


def route(cluster: ClusterState, routes: Sequence[RouteEntry], target: str) -> dict[str, Any]:
    """The answer of `route`: the primary of an object, partition, room or user. ValueError if it is none."""
    found = find(target)
    group = cluster.groups.of(object_id(found.partition, 0))
    entry = routes[group]
    return {
        "target": target,
        "oid": "" if found.oid is None else format_oid(found.oid),
        "partition": int(found.partition),
        "group": int(group),
        "view": entry.view,
        "primary": {"node": entry.node, "endpoint": entry.endpoint},
        "replicas": entry.replicas,
        "state": entry.state,
        "reason": entry.reason,
        "gateways": [{"node": node, "endpoint": row.endpoint} for node, row in _living_gateways(cluster)],
    }


def plugins(cluster: ClusterState, routes: Sequence[RouteEntry]) -> dict[str, Any]:
    """The answer of `plugin.list`: the plugins of all running workers."""
    primaries = {entry.group: entry.node for entry in routes}
    rows = [
        {**plugin, "node": name, "group": row.group, "primary": primaries.get(row.group) == name}
        for name in cluster.states
        for row in _living_workers(cluster, name)
        for plugin in row.plugins
    ]
    return {"plugins": rows[:ADMIN_ROWS], "more": len(rows) > ADMIN_ROWS}


def merged_alerts(alerts: Iterable[AlertRecord]) -> list[dict[str, Any]]:
    """Each alert once, with its earliest time; critical ones first, then by time, causes before effects."""
    earliest: dict[tuple[str, str], AlertRecord] = {}
    for alert in alerts:
        known = earliest.get((alert.about, alert.text))
        if known is None or alert.since_ms < known.since_ms:
            earliest[alert.about, alert.text] = alert
    ranked = sorted(earliest.values(), key=_rank)
    return [
        {
            "since": timestamp(row.since_ms),
            "severity": row.severity,
            "text": row.text,
            "about": row.about,
            "name": row.name,
        }
        for row in ranked[:ADMIN_ROWS]
    ]


def _rank(alert: AlertRecord) -> tuple[bool, int, bool, str]:
    is_effect = alert.about.startswith("group:")  # its cause is a node, a process or the placement
    return alert.severity != "critical", alert.since_ms // 1000, is_effect, alert.about


def timestamp(unix_ms: int) -> str:
    """ISO 8601 in UTC, to the second. An impossible time becomes the start of 1970."""
    try:
        return datetime.fromtimestamp(unix_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    except (OverflowError, OSError, ValueError):
        return "1970-01-01T00:00:00Z"


# --- parts of `status` ------------------------------------------------------------------------------------


def _node(cluster: ClusterState, name: str, *, verbose: bool) -> dict[str, Any]:
    row: dict[str, Any] = {
        "name": name,
        "state": cluster.states[name],
        "incarnation": cluster.incarnations[name],
    }
    if verbose:
        record = cluster.current(name)
        row["refusal"] = record.refusal if record else ""
        own, other = cluster.settings_of(cluster.node), cluster.settings_of(name)
        row["differs"] = own is not None and other is not None and own.running != other.running
        row["turn"], row["waits"] = (other.turn, other.waits) if other is not None else ("", "")
        known = cluster.records.get(name)
        row["version"] = known.release if known else ""
    return row


def _processes(cluster: ClusterState, *, verbose: bool) -> list[dict[str, Any]]:
    rows = []
    for process in cluster.processes:
        row = asdict(process)
        if not verbose:
            del row["reason"], row["reason_code"], row["last_end"]
        rows.append(row)
    return rows


def _gateway(node: str, row: GatewayReport, *, verbose: bool) -> dict[str, Any]:
    shown: dict[str, Any] = {"node": node, "endpoint": row.endpoint, "clients": row.clients}
    if verbose:
        shown |= {"name": row.name, "pid": row.pid, "messages_per_s": row.messages_per_s}
        shown["version"] = row.release
    return shown


def _group(cluster: ClusterState, entry: RouteEntry, *, verbose: bool) -> dict[str, Any]:
    worker = cluster.worker(entry.node, entry.group) if entry.node else None
    commit = replica_status.group_commit(replica_status.positions(cluster, entry))
    shown: dict[str, Any] = {
        "id": entry.group,
        "first_partition": entry.first_partition,
        "last_partition": entry.last_partition,
        "view": entry.view,
        "primary": entry.node,
        "replicas": entry.replicas,
        "members": replica_status.members(cluster, entry),
        "commit": max(commit, worker.commit if worker else 0),
        "archived": worker.archived if worker else 0,
        "moving_to": entry.moving_to,
    }
    if verbose:
        names = ("era", "grant", "endpoint", "state")
        shown |= {name: getattr(entry, name) for name in names}
        shown["reason"] = replica_status.why(cluster, entry)
        shown["move"] = move_condition(cluster, entry)
        shown["since"] = cluster.placement.since[entry.group] if cluster.placement else FIRST_CONFIG
    return shown


def _storage(cluster: ClusterState, routes: Sequence[RouteEntry], *, verbose: bool) -> dict[str, Any]:
    state, error, lag = "unknown", "", 0
    for reported, text in [*_supervised_storage(cluster), *_worker_storage(cluster)]:
        if STORAGE_RANKS[reported] > STORAGE_RANKS[state]:
            state, error = reported, text
    for entry in routes:
        worker = cluster.worker(entry.node, entry.group) if entry.node else None
        if worker:
            lag += max(0, worker.commit - worker.archived)
    return {"state": state, "lag_ops": lag, **({"error": error} if verbose else {})}


def _supervised_storage(cluster: ClusterState) -> Iterable[tuple[str, str]]:
    for name in cluster.states:
        record = cluster.current(name)
        if record and record.storage and cluster.states[name] in LIVING:
            facts: Mapping[str, Any] = record.storage
            state = str(facts.get("state", ""))
            yield STORAGE_STATES.get(state, "down"), str(facts.get("error", ""))


def _worker_storage(cluster: ClusterState) -> Iterable[tuple[str, str]]:
    for name in cluster.states:
        for row in _living_workers(cluster, name):
            yield STORAGE_STATES.get(row.storage, "down"), row.storage_error


def _living_workers(cluster: ClusterState, node: str) -> list[WorkerRecord]:
    record = cluster.current(node) if cluster.states[node] in LIVING else None
    return [row for row in record.workers if row.state != "gone"] if record else []


def _living_gateways(cluster: ClusterState) -> list[tuple[str, GatewayReport]]:
    rows = []
    for name in cluster.states:
        record = cluster.current(name) if cluster.states[name] in LIVING else None
        rows += [(name, row) for row in record.gateways] if record else []
    return rows
