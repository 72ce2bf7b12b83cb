"""The steps of a group split. No I/O.

The intent is the reservation in group 0's log (`Splitter.reserve`), which its workers report.

1. The nodes of the old group start logs and workers for the new one, once no group is moving.
2. Those workers load the new group's objects in advance.
3. The old group's worker splits its state in one log entry (`partition.features.administration.split`).
4. The new group starts from what PostgreSQL has at that point.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from connserver.cluster.admin_api.topology import SPLIT_STEP, PrepareGroup, ReserveSplit, SplitGroup
from connserver.cluster.messages import GroupPosition, OperationRecord, RouteEntry
from connserver.cluster.states import ABLE, FORMING, LIVING, ArchiveStateName
from connserver.errors import AwaitingSplit
from connserver.protocol.ids import SPLIT_ERA, Groups, object_id, split_base_op
from gossip.membership.cluster_state import ClusterState
from gossip.operations.step import Observation, StartLog, Step
from gossip.routing.table import READY
from gossip.settings.rollout import absence
from gossip.workers.worker_processes import worker_name

STEPS = 4
WITHOUT_LOG: Final = FORMING | {"recovering"}
ARCHIVE_PROBLEMS: Final[tuple[ArchiveStateName, ...]] = ("down", "foreign", "lagging")
"""Storage states in which a split would leave the new group's players waiting for PostgreSQL."""


def split_steps(seen: Observation) -> Iterator[Step]:
    """Yield the current step of the split in progress, if there is one."""
    cluster = seen.cluster
    if cluster.placement is None:
        return
    reserved = _reservation(seen)
    planned = max((record.planned for record in cluster.living.values()), key=len, default=[])
    # Both list the first partition of each group. The nodes plan what group 0 has reserved.
    for firsts in (reserved, planned):
        if not firsts or tuple(firsts[:-1]) != cluster.groups.firsts:
            continue  # it does not add one group to the current ones
        is_lost = reserved is not None and len(reserved) < len(firsts)
        yield _pending_step(seen, firsts, is_lost=is_lost, is_planned=len(planned) >= len(firsts))
        return
    newest = seen.routes[-1]
    if cluster.placement.divided and _has_never_served(cluster, newest):
        yield Step(_record(cluster.groups, 4, f"starting group {newest.group}", newest.reason))


def _reservation(seen: Observation) -> list[int] | None:
    """The groups after the latest split that group 0 has reserved, or None if its primary does not say."""
    route = seen.routes[0]
    worker = seen.cluster.worker(route.node, 0)
    if route.state != READY or worker is None:
        return None
    return worker.reserved


def _pending_step(seen: Observation, firsts: list[int], *, is_lost: bool, is_planned: bool) -> Step:
    """The step of the split that leads to the groups `firsts`. `is_lost`: group 0 lacks its reservation."""
    cluster = seen.cluster
    assert cluster.placement is not None
    groups = Groups(tuple(firsts))
    new = len(firsts) - 1
    placing = _record(groups, 1, f"placing group {new}")
    if is_lost:
        # A primary reports a reservation before it commits, so a failover can lose one that nodes act on.
        return Step(placing, ReserveSplit(group=0, firsts=firsts))
    is_placed = is_planned and new < len(cluster.placement.groups)
    if not is_placed:
        if cluster.move is not None:
            return Step(_record(groups, 1, f"waiting until group {cluster.move[0]} has moved"))
        return Step(placing, PrepareGroup(firsts=firsts))
    source = seen.routes[_source(groups)]
    replicas = cluster.placement.replicas(new)
    return _loading_step(cluster, groups, source, replicas) or _transfer_step(
        cluster, groups, source, replicas
    )


def _loading_step(
    cluster: ClusterState, groups: Groups, source: RouteEntry, replicas: Sequence[str]
) -> Step | None:
    """Step 2, or None once the new group has its log and its live workers have loaded its objects."""
    new = len(groups) - 1
    live = [name for name in replicas if cluster.states.get(name) in LIVING]
    loading = [name for name in live if not _is_prepared(cluster, name, new)]
    text = f"loading group {new}: {len(live) - len(loading)} of {len(replicas)} workers are ready"
    logs = {name: row for name in live if (row := _position(cluster, name, new))}
    with_log = [name for name, row in logs.items() if row.status in ABLE and row.era >= SPLIT_ERA]
    has_log = 2 * len(with_log) > len(replicas)
    if not has_log:
        absent = [name for name in replicas if name not in live]
        if listed := [name for name in absent if name in cluster.states]:
            return Step(_record(groups, 2, text, absence(cluster, listed[0])))
        # A first start needs all replicas to be blank. But a removed node never answers, and a node whose
        # write-ahead log was ever damaged takes every group that it has no record of for lost.
        is_stuck = bool(absent) or any(row.status == "recovering" for row in logs.values())
        is_unformed = all(row.status in WITHOUT_LOG and row.era < SPLIT_ERA for row in logs.values())
        has_majority = 2 * len(logs) > len(replicas)
        # While the old group serves these partitions, the new one has no data that a majority could lose.
        if is_stuck and is_unformed and has_majority and source.state == READY:
            first = next(iter(logs))
            return Step(_record(groups, 2, text), StartLog(new, logs[first].view), node=first)
    if loading or not has_log:
        return Step(_record(groups, 2, text, _loading_problem(cluster, loading, new)))
    # A majority opens the log. Until the third replica has joined, one crash would stop the new group.
    if joining := [name for name in live if name not in with_log]:
        return Step(_record(groups, 2, f"waiting until {joining[0]} has the log of group {new}"))
    return None


def _transfer_step(
    cluster: ClusterState, groups: Groups, source: RouteEntry, replicas: Sequence[str]
) -> Step:
    firsts = list(groups.firsts)
    new = len(groups) - 1
    live = [name for name in replicas if cluster.states.get(name) in LIVING]
    problem = _source_problem(cluster, source)
    endpoints = [worker.endpoint for name in live if (worker := cluster.worker(name, new))]
    return Step(
        _record(
            groups,
            SPLIT_STEP,
            f"transferring the partitions from {firsts[-1]} upwards to group {new}",
            problem,
        ),
        None if problem else SplitGroup(group=source.group, firsts=firsts),
        endpoints=[endpoint for endpoint in endpoints if endpoint.startswith("tcp://")],
    )


def _record(groups: Groups, step: int, text: str, problem: str = "") -> OperationRecord:
    return OperationRecord(
        kind="split", subject=f"group {_source(groups)}", step=step, steps=STEPS, text=text, problem=problem
    )


def _source(groups: Groups) -> int:
    """The group from which the last of these groups is split."""
    return Groups(groups.firsts[:-1]).of(object_id(groups.firsts[-1], 0))


def _position(cluster: ClusterState, node: str, group: int) -> GroupPosition | None:
    record = cluster.current(node)
    return next((row for row in record.positions if row.group == group), None) if record else None


def _is_prepared(cluster: ClusterState, node: str, new: int) -> bool:
    process = cluster.process(node, worker_name(node, new))
    if process is None or cluster.worker(node, new) is None:
        return False
    return process.reason_code == AwaitingSplit.code


def _loading_problem(cluster: ClusterState, nodes: list[str], group: int) -> str:
    processes = (cluster.process(node, worker_name(node, group)) for node in nodes)
    return next((f"{row.name}: {row.reason}" for row in processes if row and row.reason), "")


def _source_problem(cluster: ClusterState, route: RouteEntry) -> str:
    worker = cluster.worker(route.node, route.group)
    if route.state != READY or worker is None:
        return f"group {route.group} is {route.state}"
    return f"PostgreSQL is {worker.storage}" if worker.storage in ARCHIVE_PROBLEMS else ""


def _has_never_served(cluster: ClusterState, route: RouteEntry) -> bool:
    """Whether a group that a split has created is not served, and has committed nothing yet."""
    era, commit = cluster.commits.get(route.group, (0, 0))
    return route.state != READY and (era, commit) == (SPLIT_ERA, split_base_op(route.group))
