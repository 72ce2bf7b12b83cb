"""The samples that a gossip process exposes at /metrics: its logs and its view of the cluster."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import product
from math import inf

from connserver.cluster.admin_api.status import Alert
from connserver.cluster.backup_progress import BackupAges
from connserver.cluster.disk_usage import HostUsage, usage_in
from connserver.cluster.messages import GroupPosition, RouteEntry
from connserver.cluster.states import LIVING
from connserver.runtime.metrics import Sample
from gossip.admin.backup_ages import backup_ages
from gossip.alerts.registry import CRITICAL, WARNING
from gossip.consensus.replica_host import ReplicaHost
from gossip.membership.cluster_state import ClusterState
from gossip.routing.table import READY

ABOUT = ("node", "link", "settings", "process", "group", "plugin", "storage", "placement", "clients")
"""The kinds of subject that alerts have. Each has a series even while there is no alert."""


def log_samples(replicas: ReplicaHost, refused: Mapping[str, int]) -> list[Sample]:
    """The logs of this node. `refused`: malformed messages by their source."""
    counters = replicas.counters
    return [
        ("connserver_takeovers_total", (), counters["views_begun"]),
        ("connserver_handoffs_total", (), counters["handoffs"]),
        ("connserver_log_bytes", (), replicas.payload_bytes),
        ("connserver_log_limit_bytes", (), replicas.timing.log_bytes),
        *(("connserver_refused_messages_total", (source,), count) for source, count in refused.items()),
    ]


def cluster_samples(
    cluster: ClusterState, routes: Iterable[RouteEntry], alerts: Iterable[Alert]
) -> list[Sample]:
    """The cluster as this node knows it. `alerts`: rows of `status`."""
    record = cluster.current(cluster.node)
    samples = [*_usage_samples(usage_in(record.storage if record else {}))]
    for name, state in cluster.states.items():
        if name != cluster.node:
            samples.append(("connserver_node_alive", (name,), int(state in LIVING)))
    own = {row.group: row for row in _positions(cluster, cluster.node)}
    for entry in routes:
        group = (str(entry.group),)
        samples.append(("connserver_group_served", group, int(entry.state == READY)))
        row = own.get(entry.group)
        if row is not None:
            is_primary = entry.state == READY and entry.node == cluster.node
            samples.append(("connserver_replica_primary", group, int(is_primary)))
            lag = max(0, cluster.commits[entry.group][1] - row.head)
            samples.append(("connserver_replica_lag_entries", group, lag))
    rows = [(alert.severity, *alert.about.partition(":")[::2], alert.name) for alert in alerts]
    present = Counter[tuple[str, str]]((severity, about) for severity, about, _, _ in rows)
    for kind in dict.fromkeys([*product((CRITICAL, WARNING), ABOUT), *present]):
        samples.append(("connserver_alerts", kind, present[kind]))
    return samples + [("connserver_alert_info", labels, 1) for labels in dict.fromkeys(rows)]


def backup_samples(cluster: ClusterState, unix_time: float) -> Iterable[Sample]:
    """The age of the newest data in the backups of all machines."""
    ages = backup_ages(cluster, unix_time) or BackupAges()
    for place, age_s in (("local", ages.local_age_s), ("offsite", ages.offsite_age_s)):
        yield "connserver_backup_age_seconds", (place,), inf if age_s is None else age_s


def _usage_samples(usage: HostUsage) -> Iterable[Sample]:
    for disk in usage.disks:
        yield "connserver_disk_size_bytes", (disk.path,), disk.size_bytes
        yield "connserver_disk_free_bytes", (disk.path,), disk.free_bytes
        yield "connserver_disk_left_seconds", (disk.path,), _seconds(disk.days_left)
        for use, size in disk.used_bytes.items():
            yield "connserver_disk_used_bytes", (disk.path, use), size
    if database := usage.database:
        yield "connserver_database_bytes", (), database.size_bytes
        yield "connserver_history_bytes", (), database.history_bytes
        yield "connserver_history_limit_bytes", (), database.history_limit_bytes or inf
        yield "connserver_history_age_seconds", (), _seconds(database.history_days)
        yield "connserver_history_left_seconds", (), _seconds(database.history_days_left)


def _seconds(days: float | None) -> float:
    return inf if days is None else days * 86_400


def problem(cluster: ClusterState) -> str:
    """Why this node takes no part in the cluster, or ""."""
    if cluster.waiting:
        return cluster.waiting
    states = cluster.states.values()
    alive = sum(state in LIVING for state in states)
    return "" if alive * 2 > len(states) else f"it reaches only {alive} of {len(states)} nodes"


def _positions(cluster: ClusterState, node: str) -> list[GroupPosition]:
    record = cluster.current(node) if cluster.states[node] in LIVING else None
    return record.positions if record else []
