"""Decides from the cluster's status whether a node has restarted and is ready again.

Functions named `why_…` return what is still missing, for the operator, or "" if nothing is.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import chain
from typing import Final

from connserver.cluster.admin_api.status import UPGRADE_TURN, GroupStatus, NodeStatus, ProcessStatus, Status
from connserver.cluster.states import GONE, PLUGINS_UNLOADABLE, AlertName
from connserver.runtime.process import ENTRY_MODULES

READY_TIMEOUT_S: Final = 300.0
"""How long a restarted node may take to become ready. It may have to load gigabytes."""
POLL_INTERVAL_S: Final = 0.2
REPLY_TIMEOUT_S: Final = 2.0
"""Short, because the gossip process that is asked may be restarting."""
NO_ANSWER: Final = "no gossip process on this host is responding"
FORECAST_ALERTS: Final[tuple[AlertName, ...]] = (
    "disk-filling",
    "disk-slow",
    "history-short",
    "group-busy",
    "gateway-busy",
    "game-full",
)
"""A new release, a lower budget or displaced players can raise these, although the restart has succeeded."""
WAITING_ALERTS: Final[tuple[AlertName, ...]] = (
    "libraries-differ",
    "settings-differ",
    "settings-wait",
    "operation-blocked",
    "sql-stale",
    "failovers-frequent",
    "primary-moved",
    "backup-failed",
    "server-replaced",
    "certificate-failed",
    "notifier-failed",
)
"""Alerts about work that may itself be waiting for the restarted node, or for a service elsewhere."""


def processes_of(status: Status, node: str) -> list[ProcessStatus]:
    """Return a node's own processes, without those that all nodes of its host share."""
    return [process for process in status.processes if process.node == node and process.role in ENTRY_MODULES]


def has_restarted(before: Status, now: Status, node: str) -> bool:
    """Whether every process of a node has started again since `before`.

    The pid is compared too, because the restart count is reset if a worker was briefly not needed.
    """
    old, new = (
        {(process.name, process.pid, process.restarts) for process in processes_of(status, node)}
        for status in (before, now)
    )
    return bool(new) and not new & old


def why_not_restarted(before: Status, now: Status | None, node: str) -> str:
    """Name the processes of a node that have not begun to restart since `before`."""
    if now is None:
        return NO_ANSWER
    old = {process.name: (process.pid, process.restarts) for process in processes_of(before, node)}
    processes = processes_of(now, node)
    unchanged = [
        process.name
        for process in processes
        if (process.pid, process.restarts) == old.get(process.name) and process.state != "starting"
    ]
    if processes and not unchanged:
        return ""
    return f"the supervisor has not restarted {', '.join(unchanged) or 'it'}"


def new_failure(before: Status, now: Status, node: str) -> str:
    """Describe a failed process of a restarted node, or any that has failed since `before`; else ""."""
    old = {(process.node, process.name) for process in before.processes if process.state == "failed"}
    for process in now.processes:
        if process.state == "failed" and (process.node == node or (process.node, process.name) not in old):
            return f"{process.name} {process.reason}"
    return ""


def why_not_ready(status: Status, node: str) -> str:
    """Name a process or replica of a node that is not ready."""
    processes = processes_of(status, node)
    for process in sorted(processes, key=lambda process: process.reason_code != PLUGINS_UNLOADABLE):
        if process.state != "ready":
            return f"{process.name} is {process.state}" + (f": {process.reason}" if process.reason else "")
    return _stale_replica(status.groups, {node}) if processes else "its processes are not known yet"


def why_not_recovered(before: Status, now: Status, node: str) -> str:
    """Like `why_not_ready`, but also name replays, unserved groups and new alerts except WAITING_ALERTS."""
    unserved = (f"group {group.id}: {group.reason}" for group in now.groups if group.state != "ready")
    old_alerts = {(alert.name, alert.about) for alert in before.alerts}
    new_alerts = (
        alert.text
        for alert in now.alerts
        if alert.name not in (*WAITING_ALERTS, *FORECAST_ALERTS, "history-left-behind")
        and (alert.name, alert.about) not in old_alerts
    )
    replays = (
        each.waits or "it is catching up"
        for each in now.nodes
        if (each.name, each.turn) == (node, UPGRADE_TURN)
    )
    return why_not_ready(now, node) or next(chain(unserved, new_alerts, replays), "")


def why_needed(status: Status, node: str) -> str:
    """Explain why a group would stop without this node. Groups with no other replica are ignored."""
    groups = [group for group in status.groups if node in group.replicas]
    others = {name for group in groups for name in group.replicas} - {node}
    for peer in status.nodes:
        if peer.name in others and peer.state in GONE:
            return describe_absence(peer)
    return _stale_replica(groups, others)


def describe_absence(node: NodeStatus) -> str:
    """Name a node that is gone, with the remedy."""
    return f"node {node.name} is {node.state}; start it, or replace it"


def _stale_replica(groups: Iterable[GroupStatus], nodes: Collection[str]) -> str:
    for group in groups:
        for replica in group.members:
            if replica.node in nodes and not replica.ready:
                problem = f": {replica.problem}" if replica.problem else ""
                return f"the replica of group {group.id} on {replica.node} is not up to date{problem}"
    return ""
