"""The first start of restored game data: the leader's supervisor starts each group from PostgreSQL.

A marker file has the new cluster id and the backup's name until that is done, so any start resumes it.
"""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Final

from connserver import system
from connserver.admin.client import Admin
from connserver.admin.host.tasks import HostTask
from connserver.admin.restore.journal import TASK_KIND
from connserver.cluster.admin_api.recovery import BeginEra, GroupArchive, InspectReplica
from connserver.cluster.admin_api.status import GetStatus, ListRoutes, Route
from connserver.cluster.capacity import primaries_in_turn
from connserver.cluster.messages import OperationRecord
from connserver.config.groups import current_group_count
from connserver.errors import ClusterError
from connserver.protocol.ids import SPLIT_ERA, split_base_op
from connserver.supervisor.interface.task_file import is_task_running

if TYPE_CHECKING:
    from connserver.admin.host.supervision import Companion
    from connserver.config import ClusterConfig, Locations

MARKER_FILE: Final = "from-backup"
POLL_INTERVAL_S: Final = 0.2
REPLY_TIMEOUT_S: Final = 2.0
"""Short, because a shutdown waits for a pending reply."""


def is_placed(folder: Path) -> bool:
    """Whether a node of this host has a placement, so that it may serve."""
    return any(folder.glob("*/placement"))


def read_marker(folder: Path) -> tuple[str, Path | None]:
    """Return the cluster id and the backup in the marker file, or "" and None if there is no marker."""
    try:
        cluster_id, _, file = (folder / MARKER_FILE).read_text("utf-8", "surrogateescape").partition("\n")
    except FileNotFoundError:
        return "", None
    return cluster_id, Path(file)


def pending_restore(config: ClusterConfig) -> Companion | None:
    """Return the start of the groups as a task for the supervisor, or None if no restore is pending.

    Raises ClusterError if the backup was not loaded completely.
    """
    folder = config.local.state_dir / config.cluster.name
    _, file = read_marker(folder)
    if file is None:
        return None
    if not is_placed(folder):  # left by `up --from` of release 0.8.0 or earlier
        raise ClusterError(
            f"{file} was not loaded completely: repeat `cs-cluster up --from {file}`, or start over with "
            "`cs-cluster reset`"
        )
    return lambda supervisor: _start_groups(config, file)


async def _start_groups(config: ClusterConfig, file: Path) -> None:
    """Start each group from PostgreSQL, as `cs-cluster recover` does, and then remove the marker."""
    from connserver.config import Locations

    locations = Locations(config)
    with ExitStack() as stack:
        if not is_task_running(locations.cluster_dir):  # otherwise `cs-cluster restore` reports this step
            text = "starting the groups, which needs a majority of their nodes"
            step = OperationRecord(TASK_KIND, file.name, 2, 2, text)
            stack.enter_context(HostTask(locations.cluster_dir, step))
        while not await asyncio.to_thread(_try_start_groups, config, locations):
            await asyncio.sleep(POLL_INTERVAL_S)
        system.remove_file(locations.cluster_dir / MARKER_FILE)


def _try_start_groups(config: ClusterConfig, locations: Locations) -> bool:
    """Start every group whose nodes are running. Return whether all groups have started."""
    try:
        with Admin(config, locations) as admin:
            nodes = admin.call(GetStatus(), timeout_s=REPLY_TIMEOUT_S).nodes
            alive = {node.name for node in nodes if node.state == "alive"}
            routes = admin.call(ListRoutes(), timeout_s=REPLY_TIMEOUT_S).routes
            # Hosts must choose the same node, even if one does not know of the last groups yet.
            primaries = primaries_in_turn([route.replicas for route in routes])
            started = [_try_start_group(admin, route, primaries[route.group], alive) for route in routes]
            # The nodes learn of the groups from splits only once a worker has loaded the first group.
            return all(started) and len(routes) >= current_group_count(config)
    except ClusterError:
        return False  # the nodes are starting or stopping


def _try_start_group(admin: Admin, route: Route, primary: str, alive: set[str]) -> bool:
    """Start one group unless it has a log already. Return whether it has started."""
    nodes = sorted((node for node in route.replicas if node in alive), key=lambda node: node != primary)
    # A majority must answer. If the group has started, one of them has its log, so it is not started twice.
    if len(nodes) <= len(route.replicas) // 2:
        return False
    requests = [InspectReplica(group=route.group, node=node) for node in nodes]
    logs = [admin.call(request, timeout_s=REPLY_TIMEOUT_S) for request in requests]
    # A group that a split has created may already have begun an empty log by itself, below the archive's op.
    restored = [log for log in logs if log.base not in (0, split_base_op(route.group))]
    # Another host or a split group's own primary may be starting it too. All use one era, because a greater
    # one would discard what another has committed. For that reason, a start is not repeated while its node is
    # away. The first answer predates any start that the others lack, so its archive's era was not yet raised.
    has_begun = bool(restored) or any(log.era > SPLIT_ERA for log in logs)
    archive = logs[0].archive
    if not has_begun and isinstance(archive, GroupArchive):
        era = max(archive.era, SPLIT_ERA + 1)
        request = BeginEra(group=route.group, node=nodes[0], archive=True, era=era)
        admin.call(request, timeout_s=REPLY_TIMEOUT_S)
    return any(log.status == "normal" for log in restored)
