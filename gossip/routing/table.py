"""Computes the routing table, which says where each partition group is served. No I/O.

Invariants: gossip processes with the same node records compute the same table, so it contains no times and
nothing that only one of them knows. The era and view of an entry never decrease: they are the greatest of any
replica. While a primary has no worker, its entry shows the last grant that its node gave since it started.
"""

from __future__ import annotations

import re
from itertools import chain
from typing import Final

from msgspec import Struct

from connserver.cluster.messages import GroupPosition, RouteEntry
from connserver.cluster.states import ABLE, FORMING, GroupStateName
from connserver.errors import BLOCK_PLUGIN
from connserver.protocol.ids import (
    PARTITIONS,
    ObjectId,
    PartitionId,
    is_oid,
    named_id,
    parse_oid,
    partition_of,
)
from connserver.runtime.memory_needs import OUT_OF_MEMORY
from gossip.membership.cluster_state import ClusterState
from gossip.workers.worker_processes import DOWN, worker_name

READY: Final = "ready"
STARTING: Final = "starting"
UNAVAILABLE: Final = "unavailable"
FIRST_POSITION = (1, 0)
"""Era and view of a group whose replicas have not been reported yet."""
RECOVERING: Final = "recovering"
"""The status of a replica that knows that it has lost its log."""
SERVING: Final = "serving"
"""State of a worker with a grant."""
TARGET_CHARS = 300
"""Longest argument of `route`. Names of rooms and users are much shorter."""


def table(cluster: ClusterState) -> list[RouteEntry]:
    """One entry per partition group, in order."""
    known: dict[int, dict[str, GroupPosition]] = {group: {} for group in cluster.groups}
    for name, record in cluster.records.items():
        if record.refusal:
            continue
        for row in record.positions:
            if row.group in known:
                known[row.group][name] = row
    placed = cluster.placement.groups if cluster.placement else ()
    names = dict.fromkeys([*cluster.states, *chain.from_iterable(placed)])
    unavailable = {name: why for name in names if (why := _unavailability(cluster, name))}
    return [_entry(cluster, group, rows, unavailable) for group, rows in known.items()]


def prepared(cluster: ClusterState) -> list[list[str]]:
    """The nodes of the groups that pending splits will create."""
    return cluster.placement.rows()[len(cluster.groups) :] if cluster.placement else []


def _entry(
    cluster: ClusterState, group: int, rows: dict[str, GroupPosition], unavailable: dict[str, str]
) -> RouteEntry:
    """The route of one group. `unavailable` maps each node that takes no part to the reason."""
    first, last = cluster.groups.partitions(group)
    if cluster.placement is None:
        era, view = FIRST_POSITION
        return RouteEntry(
            group=group,
            first_partition=first,
            last_partition=last,
            era=era,
            view=view,
            grant=0,
            node="",
            endpoint="",
            replicas=[],
            state=STARTING,
            reason=cluster.waiting,
        )
    replicas = cluster.placement.replicas(group)
    # Learners and former members report positions too.
    rows = {name: row for name, row in rows.items() if name in replicas}
    able = [(row.era, row.view) for row in rows.values() if row.status in ABLE]
    era, view = max(able, default=FIRST_POSITION)
    node = cluster.placement.primary(group, view)
    worker = cluster.worker(node, group)
    grant, endpoint = (worker.grant, worker.endpoint) if worker else (0, "")
    away = {name: unavailable[name] for name in replicas if name in unavailable}
    state, reason = _condition(cluster, group, node, rows, away)
    moving_to = list(cluster.move[1]) if cluster.move and cluster.move[0] == group else []
    return RouteEntry(
        group=group,
        first_partition=first,
        last_partition=last,
        era=era,
        view=view,
        grant=grant,
        node=node,
        endpoint=endpoint,
        replicas=list(replicas),
        state=state,
        reason=reason,
        moving_to=moving_to,
    )


def _condition(
    cluster: ClusterState, group: int, node: str, rows: dict[str, GroupPosition], away: dict[str, str]
) -> tuple[GroupStateName, str]:
    """The state of a group with the primary `node`, and the reason. `away`: its unavailable nodes."""
    assert cluster.placement is not None
    replicas = cluster.placement.replicas(group)
    needed = len(replicas) // 2 + 1
    if len(replicas) - len(away) < needed:
        if cluster.is_isolated:
            return UNAVAILABLE, f"node {cluster.node} is isolated; other nodes may serve group {group}"
        return UNAVAILABLE, f"group {group} needs {needed} of its nodes: {'; '.join(away.values())}"
    present = {name: row for name, row in rows.items() if name not in away}
    able = [name for name, row in present.items() if row.status in ABLE]
    if len(able) < needed:  # enough nodes run, but too few of them have the log
        problems = [row.problem for row in present.values() if row.problem]
        if problems:
            return UNAVAILABLE, problems[0]
        lost = [name for name, row in present.items() if row.status == RECOVERING]
        if lost and away:
            return UNAVAILABLE, _without_log(group, lost, away)
    if rows and not able and all(row.status in FORMING for row in rows.values()):
        missing = "; ".join(away.values()) or "the replicas are forming the group"
        return STARTING, f"the first start of group {group} needs all its nodes: {missing}"
    if node in away:
        return STARTING, f"{away[node]}; another replica of group {group} takes over"
    return _worker_condition(cluster, group, node)


def positions(cluster: ClusterState, entry: RouteEntry) -> dict[str, GroupPosition]:
    """Return the positions of a group's replicas by node, as far as live nodes have reported them."""
    by_node = {}
    for name in entry.replicas:
        if name not in cluster.living:
            continue
        for row in cluster.living[name].positions:
            if row.group == entry.group:
                by_node[name] = row
    return by_node


def move_condition(cluster: ClusterState, entry: RouteEntry) -> str:
    """What the move of a group waits for; "" if it does not move."""
    if not entry.moving_to:
        return ""
    record = cluster.current(entry.node) if entry.node in cluster.states else None
    waits = [row.waits for row in record.positions if row.group == entry.group] if record else []
    return next(filter(None, waits), "it has just started")


def _without_log(group: int, lost: list[str], away: dict[str, str]) -> str:
    """The reason if a disk was lost while another node is down, so that there is no majority."""
    names = " and ".join(lost)
    their = "its log" if len(lost) == 1 else "their logs"
    return (
        f"{names} lost {their}, and all other replicas of group {group} are needed to restore it: "
        f"{'; '.join(away.values())}; if a disk is lost there as well, see `cs-cluster recover {group}`"
    )


def _unavailability(cluster: ClusterState, node: str) -> str:
    """Why a node takes no part now, or ""."""
    state = cluster.states.get(node)
    if state is None:
        return f"node {node} is not in cluster.toml"
    if state == "refused":
        return f"node {node} is refused by the other nodes: see alerts"
    if state == "unreachable":
        return f"this node ({cluster.node}) is isolated and cannot reach {node}"
    if state == "dead":
        return f"node {node} is dead: start it again (cs-cluster up)"
    if state == "stopped":
        return f"node {node} was stopped: start it again"
    record = cluster.current(node)
    if record is not None and record.refusal:
        return f"node {node} is not serving: {record.refusal}"
    return ""


def _worker_condition(cluster: ClusterState, group: int, node: str) -> tuple[GroupStateName, str]:
    name = worker_name(node, group)
    row = cluster.worker(node, group)
    if row and row.state == SERVING:
        return READY, ""
    if row and row.state == "ready":
        return STARTING, f"{name} is attached, but has no grant yet"
    process = cluster.process(node, name)
    if process and process.reason_code == OUT_OF_MEMORY:
        return UNAVAILABLE, f"{name} is down: {process.reason}"
    if row and row.state == "loading":
        storage = f"; storage: {row.storage_error}" if row.storage_error else ""
        return STARTING, f"{name} is loading the objects of group {group}{storage}"
    if process and process.state == "failed":
        remedy = f"see its log, then restart it; {BLOCK_PLUGIN}"
        return UNAVAILABLE, f"{name} is down: {process.reason or 'it failed'}; {remedy}"
    if process and process.reason:
        return STARTING, f"{name} is not attached: {process.reason}"
    if process and process.state in DOWN:
        return STARTING, f"{name} is not attached: its process is in state {process.state}"
    if node not in cluster.living:
        return (
            STARTING,
            f"node {node}, primary of group {group}, has just started and has not reported its workers yet",
        )
    return STARTING, f"{name} has not attached yet"


# --- the command `route` ---------------------------------------------------------------------------------


class Target(Struct, frozen=True):
    """The argument of `route`. `oid` is None for a partition number."""

    oid: ObjectId | None
    partition: PartitionId


_PARTITION = re.compile(r"[0-9]{1,5}\Z")
_NAMED = re.compile(r"(room|user):(.+)\Z", re.DOTALL)


def find(target: str) -> Target:
    """Parse an object id, a partition number, room:NAME or user:NAME. ValueError if it is none."""
    if len(target) > TARGET_CHARS:
        raise ValueError(f"the target has {len(target)} characters; the limit is {TARGET_CHARS}")
    named = _NAMED.match(target)
    if named:
        oid = named_id(named[1], named[2])
        return Target(oid, partition_of(oid))
    if _PARTITION.match(target):
        if int(target) >= PARTITIONS:
            raise ValueError(f"partition {target} is not within 0..{PARTITIONS - 1}")
        return Target(None, PartitionId(int(target)))
    if not is_oid(target):
        raise ValueError(
            f"{target[:40]!r} is not a target: use an object id (16 hex digits or partition:local), "
            "a partition number, room:NAME or user:NAME"
        )
    oid = parse_oid(target)
    return Target(oid, partition_of(oid))
