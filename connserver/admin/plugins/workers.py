"""Chooses the order in which workers import a new version, and finds out what it did to one that was lost.

They import it one at a time, so that a bad version can crash only one.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.polling import until
from connserver.admin.status import live_nodes, route_of
from connserver.cluster.admin_api.status import GetStatus, ProcessStatus, Status
from connserver.errors import BLOCK_PLUGIN, ClusterError, Retryable

RESTART_TIMEOUT_S: Final = 10.0
STATUS_INTERVAL_S: Final = 0.1
HUNG_S: Final = 2.0
"""A worker that took this long to exit has probably hung, which its exit status does not show."""


def worker_of(status: Status, node: str, group: int) -> ProcessStatus | None:
    """Return a node's worker of a group, if its supervisor lists one."""
    return next((process for process in status.processes if process.name == f"w-{node}-{group}"), None)


def ready_workers(admin: Admin, group: int, *, skip_others: bool = False) -> list[ProcessStatus]:
    """Return a group's workers on live nodes, the primary last.

    Without `skip_others`, raises Retryable if one is not ready: an earlier attempt may have ended it, and
    this one may end another.
    """
    route = route_of(admin, group)
    status = admin.call(GetStatus())
    nodes = [node for node in route.replicas if node in live_nodes(status)]
    workers = []
    for node in sorted(nodes, key=lambda node: node == route.node):
        worker = worker_of(status, node, group)
        if worker is None or worker.state != "ready":
            if skip_others:
                continue
            raise Retryable(
                f"worker w-{node}-{group} is not ready, and a new version could crash a second one; try "
                f"again when `cs-cluster status` shows it as ready, or after stopping {node}, or leave its "
                f"group out with --groups; {BLOCK_PLUGIN}"
            )
        workers.append(worker)
    return workers


def describe_loss(admin: Admin, group: int, worker: ProcessStatus, silent_s: float = 0.0) -> str:
    """Explain why a worker did not answer a request to load a version. Waits a little for its restart."""
    latest = worker

    def is_back() -> bool:
        nonlocal latest
        latest = worker_of(admin.call(GetStatus()), worker.node, group) or latest
        is_restarted = latest.pid != worker.pid and latest.state == "ready"
        return is_restarted and route_of(admin, group).state == "ready"

    with suppress(ClusterError):  # this host's gossip process may be what was lost
        until(admin.clock, is_back, RESTART_TIMEOUT_S, STATUS_INTERVAL_S)
    event = "stopped responding while it loaded the requested version"
    if latest.pid != worker.pid:
        ended = f"hung for {silent_s:.0f} s and ended" if silent_s >= HUNG_S else "ended"
        cause = f" ({latest.last_end})" if latest.last_end else ""
        restart = "is back" if latest.state == "ready" else "restarts"
        event = f"{ended} while it loaded the requested version{cause}, and {restart} on the stored version"
    return f"worker {worker.name} {event}. No further worker was asked to load it. {loss_advice(worker)}"


def loss_advice(worker: ProcessStatus) -> str:
    """Say what to do about a worker that was lost while it had two versions loaded."""
    return (
        f"The cause can be the requested version or the deployed one: see `cs-cluster logs --process "
        f"{worker.name}`. If it was neither, try again; {BLOCK_PLUGIN}"
    )
