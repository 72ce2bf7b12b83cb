"""Describes the replicas of a group for `status`, and why the group is not served. No I/O.

Replicas on dead nodes are shown without numbers. The numbers of different nodes may have been sampled up to
GOSSIP_RECORD_MS apart.
"""

from __future__ import annotations

from typing import Final

from connserver.cluster.admin_api.status import ReplicaStatus
from connserver.cluster.messages import GroupPosition, RouteEntry
from connserver.cluster.states import ABLE
from gossip.membership.cluster_state import UNKNOWN, ClusterState
from gossip.routing.table import READY, positions

RECOVERING: Final = "recovering"
RECOVER_COMMAND = "cs-cluster recover"


def members(cluster: ClusterState, entry: RouteEntry) -> list[ReplicaStatus]:
    """Return the status of each replica, in placement order."""
    rows = positions(cluster, entry)
    commit = group_commit(rows)
    return [_member(name, rows.get(name), commit) for name in entry.replicas]


def group_commit(rows: dict[str, GroupPosition]) -> int:
    """Return the highest committed op that any replica of the newest era knows."""
    era = max((row.era for row in rows.values()), default=0)
    return max((row.commit for row in rows.values() if row.era == era), default=0)


def needs_recovery(rows: dict[str, GroupPosition]) -> bool:
    """Whether a replica asks for `cs-cluster recover`."""
    return any(row.needs_recovery for row in rows.values())


def _member(name: str, row: GroupPosition | None, commit: int) -> ReplicaStatus:
    if row is None:
        return ReplicaStatus(
            node=name,
            status=UNKNOWN,
            commit=None,
            head=None,
            lag=None,
            archived=None,
            ready=False,
            problem="",
        )
    return ReplicaStatus(
        node=name,
        status=row.status,
        commit=row.commit,
        head=row.head,
        lag=max(0, commit - row.head),
        archived=row.archived,
        ready=row.ready,
        problem=row.problem,
    )


def why(cluster: ClusterState, entry: RouteEntry) -> str:
    """Return the reason why a group is not served, or ""."""
    if entry.state == READY:
        return ""
    rows = positions(cluster, entry)
    reasons = [entry.reason] if entry.reason else []
    for name, row in rows.items():
        if row.problem and not any(row.problem in text for text in reasons):
            reasons.append(f"{name}: {row.problem}")
    lost = [name for name, row in rows.items() if row.status == RECOVERING]
    able = [row for row in rows.values() if row.status in ABLE]
    repeats_advice = needs_recovery(rows)  # that replica's problem already names the command
    if len(lost) > len(entry.replicas) // 2 and not repeats_advice:
        reasons.append(f"{' and '.join(lost)} have lost their logs: see `{RECOVER_COMMAND} {entry.group}`")
    elif len(able) > len(entry.replicas) // 2 and not any(row.ready for row in able):
        reasons.append("no worker is ready to take over")
    return "; ".join(reasons)
