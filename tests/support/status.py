"""Complete, healthy records of `status` and `routes`, for fake clusters. Keywords override fields."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from connserver.cluster.admin_api.status import (
    GatewayStatus,
    GroupStatus,
    NodeStatus,
    ProcessStatus,
    ReplicaStatus,
    Route,
    Status,
    StorageStatus,
)

NODES = ("n1", "n2", "n3")


def node_status(name: str, state: str = "alive", **fields: object) -> NodeStatus:
    return replace(NodeStatus(name=name, state=state, incarnation=1, refusal=""), **fields)


def process_status(name: str, **fields: object) -> ProcessStatus:
    process = ProcessStatus(
        node="n1", role="worker", name=name, pid=7, state="ready", restarts=0, endpoint="", reason=""
    )
    return replace(process, **fields)


def gateway_status(name: str, **fields: object) -> GatewayStatus:
    gateway = GatewayStatus(
        node="n1", endpoint="127.0.0.1:9000", clients=0, name=name, pid=8, messages_per_s=0
    )
    return replace(gateway, **fields)


def replica_status(node: str, status: str = "normal", **fields: object) -> ReplicaStatus:
    replica = ReplicaStatus(
        node=node, status=status, commit=7, head=9, lag=0, archived=5, ready=True, problem=""
    )
    return replace(replica, **fields)


def group_status(number: int, replicas: Sequence[str] = NODES, **fields: object) -> GroupStatus:
    group = GroupStatus(
        id=number,
        first_partition=0,
        last_partition=65535,
        view=0,
        primary=replicas[0] if replicas else "",
        replicas=list(replicas),
        members=[replica_status(node) for node in replicas],
        commit=7,
        archived=6,
        era=1,
        grant=1,
        endpoint="",
        state="ready",
        reason="",
        is_trimmed=False,
    )
    return replace(group, **fields)


def cluster_status(**fields: object) -> Status:
    status = Status(
        cluster="demo",
        nodes=[node_status(name) for name in NODES],
        processes=[],
        gateways=[],
        groups=[],
        storage=StorageStatus(state="ok", lag_ops=0, error=""),
        alerts=[],
        operations=[],
        disks=[],
        answered_by="n1",
    )
    return replace(status, **fields)


def route(group: int, **fields: object) -> Route:
    row = Route(
        group=group,
        first_partition=0,
        last_partition=65535,
        era=1,
        view=0,
        grant=1,
        node="n1",
        endpoint="",
        replicas=list(NODES),
        state="ready",
        reason="",
    )
    return replace(row, **fields)
