"""Questions about the cluster's status and routing table that several operations ask."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.polling import until
from connserver.cluster.admin_api.status import GetStatus, ListRoutes, Route, Status
from connserver.cluster.messages import ProcessRecord
from connserver.cluster.states import LIVING
from connserver.config import ClusterConfig
from connserver.errors import ClusterError
lazy from connserver.config import Locations

LISTED_TIMEOUT_S: Final = 3.0
"""Gateways report once a second, so a process that is not listed by then will not be."""
GATEWAY_REPORT_TIMEOUT_S: Final = 5.0


def status_with_gateways(admin: Admin) -> Status:
    """Read the status. Right after a start it may list no gateway yet, so wait a little for one."""

    def poll() -> Status | None:
        status = admin.call(GetStatus())
        return status if status.gateways else None

    return until(admin.clock, poll, GATEWAY_REPORT_TIMEOUT_S) or admin.call(GetStatus())


class UnknownGroup(ClusterError):
    """The routing table lacks a group."""


def route_of(admin: Admin, group: int) -> Route:
    """Return a group's row of the routing table. Raises UnknownGroup."""
    routes = admin.call(ListRoutes()).routes
    if not 0 <= group < len(routes):
        raise UnknownGroup(f"there is no partition group {group}; the groups are 0 to {len(routes) - 1}")
    return routes[group]


def live_nodes(status: Status) -> list[str]:
    """Return the names of the nodes that are alive or only suspected."""
    return [node.name for node in status.nodes if node.state in LIVING]


def history_warning(status: Status, node: str) -> str:
    """Return a warning if removing this node may give up change history, or else ""."""
    if not node or node in live_nodes(status):
        return ""
    is_awaited = status.database is not None and status.database.is_history_awaited
    if not is_awaited and node != status.storage.node:
        return ""
    return f"Any change history that only {node} has is lost to `undo`. To keep it, start {node} first."


def format_view(view: int) -> str:
    """Format a view number. The number of reconfigurations precedes it, if there were any."""
    reconfigurations = view >> 32
    number = view & 0xFFFFFFFF
    return f"{reconfigurations}.{number}" if reconfigurations else str(number)


def refuse_lost_groups(status: Status, names: Collection[str]) -> None:
    """Raise ClusterError if a node list `names` omits a live replica of a group, or most of its replicas."""
    live = set(live_nodes(status))
    for group in status.groups:
        missing = [name for name in group.replicas if name not in names]
        if live.intersection(missing) or 2 * len(missing) > max(1, len(group.replicas)):
            raise ClusterError(
                f"{missing[0]} has group {group.id}, and cluster.toml does not name it. Nothing is changed. "
                "If the file is outdated, copy the current one or repeat `cs-cluster node add` here. To "
                f"remove the node, run `cs-cluster node remove {missing[0]}`, which moves its groups first"
            )


def wait_until_listed(config: ClusterConfig, locations: Locations, started: Sequence[ProcessRecord]) -> None:
    """Wait until the status lists the processes that have started, whichever node of this host answers."""
    ready = [process for process in started if process.state == "ready"]
    processes = {(process.name, process.pid, process.state) for process in ready}
    gateways = {process.name for process in ready if process.role == "gateway"}

    def are_listed(admin: Admin) -> bool:
        status = admin.call(GetStatus(), timeout_s=LISTED_TIMEOUT_S)
        listed = {(process.name, process.pid, process.state) for process in status.processes}
        return gateways <= {gateway.name for gateway in status.gateways} and processes <= listed

    with suppress(ClusterError):  # a gossip process may have failed since it started
        for node in [process.node for process in ready if process.role == "gossip"]:
            only_node = replace(config, local=replace(config.local, node=node))
            with Admin(only_node, locations) as admin:
                if not until(admin.clock, partial(are_listed, admin), LISTED_TIMEOUT_S):
                    return  # a process has been replaced meanwhile, so no other node will list it either
