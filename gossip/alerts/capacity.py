"""The alerts about busy groups and gateways, each with the remedy that suits its cause. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from connserver.cluster.capacity import better_primary
from connserver.cluster.messages import GatewayReport, RouteEntry, WorkerRecord
from connserver.cluster.states import LIVING
from gossip.alerts.registry import Alert
from gossip.membership.cluster_state import ClusterState

NO_FREE_CORE: Final = (
    "Its machine has no free CPU core. To protect those who play, run `cs-cluster user limit COUNT`; "
    "newcomers then wait in line. For more players, add cores or machines."
)


def capacity_alerts(cluster: ClusterState, routes: Sequence[RouteEntry]) -> Iterable[Alert]:
    """The processes decide when they are busy, so all nodes agree on these alerts."""
    for node, state in cluster.states.items():
        record = cluster.current(node) if state in LIVING else None
        if record is None:
            continue
        for worker in record.workers:
            if worker.state == "serving" and (worker.is_busy or worker.slow):
                yield from _group_alerts(worker, _group_remedy(cluster, routes, node, worker))
        for gateway in record.gateways:
            if gateway.is_busy:
                remedy = _gateway_remedy(cluster, node, gateway)
                text = f"Gateway {gateway.name} is near the limit of its one CPU core. {remedy}"
                yield Alert("gateway-busy", f"process:{gateway.name}", text)


def _group_alerts(worker: WorkerRecord, remedy: str) -> Iterable[Alert]:
    about = f"group:{worker.group}"
    if worker.is_busy:
        text = f"Group {worker.group} is near the limit of its one CPU core. {remedy}"
        yield Alert("group-busy", about, text)
    if worker.slow:
        if not (worker.is_busy or worker.hot_spot):  # it is too early to know whether a split would help
            remedy = "Do less work per tick and input, or lower the tick rate; see `cs-cluster profile`."
        names = ", ".join(sorted(str(item.get("method", "?")) for item in worker.slow))
        text = (
            f"The worker of group {worker.group} needs more than one CPU core. It cannot keep up with "
            f"{names}. {remedy}"
        )
        yield Alert("ticks-late", about, text)


def _group_remedy(
    cluster: ClusterState, routes: Sequence[RouteEntry], node: str, worker: WorkerRecord
) -> str:
    if worker.hot_spot:
        return (
            f"One {worker.hot_spot} causes most of the load, so a split would not help. Spread its players "
            "over several, or make its handlers and ticks cheaper; see `cs-cluster profile`."
        )
    is_full = _is_full(cluster, node)
    if is_full:
        free = {name for name in cluster.alive if not _is_full(cluster, name)}
        targets = [sorted(free & {*entry.replicas}) if entry.node == node else [] for entry in routes]
        if not any(targets):
            return NO_FREE_CORE
        if better_primary(targets, [entry.node for entry in routes]):
            return f"{node} leads more groups than a machine with free cores: run `cs-cluster balance`."
    if len(cluster.groups) < cluster.suggested_groups:
        return "To use more cores, run `cs-cluster group grow`."
    if is_full:
        return NO_FREE_CORE
    return f"To give it another core, run `cs-cluster group split {worker.group}`."


def _gateway_remedy(cluster: ClusterState, node: str, gateway: GatewayReport) -> str:
    if cluster.process(node, gateway.name) is None:  # a standalone gateway, whose machine is unknown
        return "Start another one with `cs-cluster gateway --join`."
    if _is_full(cluster, node):
        return NO_FREE_CORE
    return f"Add one on the machine of {node} with `cs-cluster gateway add --listen HOST:PORT`."


def _is_full(cluster: ClusterState, node: str) -> bool:
    machine = cluster.machine(node)
    return machine is not None and machine.is_full
