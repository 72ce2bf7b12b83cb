"""Operations that report the resource usage of nodes, groups and methods."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate
from typing import Final

from msgspec.structs import asdict

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, operation
from connserver.admin.roles import VIEWER
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.status import (
    GetNodeUsage,
    GetStatus,
    GetWorkerUsage,
    ListRoutes,
    NodeUsage,
    WorkerUsage,
)
from connserver.errors import ClusterError
from connserver.runtime.metric_catalogue import METRICS

BOUNDS: Final = METRICS["connserver_callback_seconds"].bounds


class NodeResources(NodeUsage):
    """The usage of a node that has answered."""

    node: str
    error: str = ""


class NodeFailure(AdminRecord):
    """Why the usage of a node is unknown."""

    node: str
    error: str


class WorkerResources(WorkerUsage, kw_only=True):
    """The usage of a group whose primary has answered."""

    node: str
    group: int
    error: str = ""


class WorkerFailure(NodeFailure):
    """Why the usage of a group is unknown."""

    group: int


class Resources(AdminRecord):
    """The usage of every node and group."""

    nodes: list[NodeResources | NodeFailure]
    workers: list[WorkerResources | WorkerFailure]


class MethodTimes(AdminRecord):
    """The run time of a method in all groups. `p99_ms` is None if it exceeds the histogram's last bound."""

    method: str
    calls: int
    total_ms: float
    mean_ms: float
    p99_ms: float | None


class MethodList(AdminRecord):
    """Methods by descending total run time."""

    methods: list[MethodTimes]


@operation("resources", VIEWER, Effect.READS)
def get_resources(admin: Admin) -> Resources:
    """Read the usage of every node and group."""
    return Resources(nodes=_node_resources(admin), workers=_worker_resources(admin))


@operation("method.list", VIEWER, Effect.READS)
def list_methods(admin: Admin) -> MethodList:
    """Report how often and how long each method has run, in the groups that answer."""
    workers = _worker_resources(admin)
    return MethodList(merge_histograms(each.methods for each in workers if isinstance(each, WorkerResources)))


def merge_histograms(groups: Iterable[Mapping[str, Sequence[float]]]) -> list[MethodTimes]:
    """Add up the `WorkerUsage.methods` of several groups, and sort by descending total run time."""
    sums: dict[str, list[float]] = {}
    for methods in groups:
        for method, histogram in methods.items():
            previous = sums.get(method, [0.0] * len(histogram))
            sums[method] = [a + b for a, b in zip(previous, histogram, strict=True)]
    times = [_method_times(method, total_s, counts) for method, (total_s, *counts) in sums.items()]
    return sorted(times, key=lambda method: -method.total_ms)


def _method_times(method: str, total_s: float, counts: list[float]) -> MethodTimes:
    calls = int(sum(counts))
    cumulative = zip([*BOUNDS, None], accumulate(counts), strict=True)
    p99_s = next((bound for bound, count in cumulative if count >= 0.99 * calls), None)
    return MethodTimes(
        method=method,
        calls=calls,
        total_ms=round(total_s * 1000, 1),
        mean_ms=round(total_s * 1000 / calls, 3) if calls else 0.0,
        p99_ms=None if p99_s is None else p99_s * 1000,
    )


def _node_resources(admin: Admin) -> list[NodeResources | NodeFailure]:
    group_on = {node: route.group for route in admin.call(ListRoutes()).routes for node in route.replicas}
    rows: list[NodeResources | NodeFailure] = []
    for node in admin.call(GetStatus()).nodes:
        if node.state != "alive" or node.name not in group_on:
            rows.append(NodeFailure(node=node.name, error=f"{node.name} is {node.state}"))
            continue
        try:
            usage = admin.call(GetNodeUsage(group=group_on[node.name], node=node.name))
            rows.append(NodeResources(**asdict(usage), node=node.name))
        except ClusterError as error:
            rows.append(NodeFailure(node=node.name, error=str(error)))
    return rows


def _worker_resources(admin: Admin) -> list[WorkerResources | WorkerFailure]:
    rows: list[WorkerResources | WorkerFailure] = []
    for route in admin.call(ListRoutes()).routes:
        try:
            usage = admin.call(GetWorkerUsage(group=route.group))
            rows.append(WorkerResources(**asdict(usage), node=route.node, group=route.group))
        except ClusterError as error:
            rows.append(WorkerFailure(node=route.node, group=route.group, error=str(error)))
    return rows
