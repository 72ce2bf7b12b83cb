"""The steps of adding, removing and replacing nodes, and of the moves that follow. No I/O.

The intent is the node list in the active settings. Groups move by themselves (`gossip.placement.moves`), so
the only action is to drop a node with `removing = true` from that list once it has no groups.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from connserver.cluster.admin_api.topology import ProposeSettings
from connserver.cluster.messages import OperationRecord
from connserver.cluster.states import LIVING
from connserver.config.shared import nodes_in, removing_in, without_node_in
from gossip.membership.cluster_state import ClusterState
from gossip.operations.rollouts import restarting_nodes
from gossip.operations.step import Observation, Step
from gossip.placement.moves import all_moves
from gossip.routing.table import READY, move_condition
from gossip.settings.rollout import absence


def node_steps(seen: Observation) -> Iterator[Step]:
    """Yield a step for each node that has yet to start for the first time, and each that is being removed."""
    cluster, settings = seen.cluster, seen.settings
    if cluster.placement is None or not settings.number:
        return
    named = nodes_in(settings.text)
    removing = removing_in(settings.text)
    placed = dict.fromkeys(chain.from_iterable(cluster.placement.groups))
    leaving = [*removing, *(name for name in placed if name not in named)]
    never_heard = [name for name in named if not cluster.incarnations.get(name)]
    awaited = [name for name in never_heard if name not in placed and name not in removing]
    for name in awaited:
        text = f"waiting for {name} to start; run or repeat `cs-cluster node join` or `up` on its machine"
        # Removing the successor would not cancel a replacement, but leave the cluster one node short.
        cancel = "" if leaving else f"cs-cluster node remove {name}"
        yield Step(OperationRecord("add", name, 1, 1, text, cancel=cancel))
    has_successor = bool(settings.former) and not {*named} <= {*nodes_in(settings.former)}
    for name in leaving:
        yield _removal(seen, "replace" if has_successor or awaited else "remove", name, awaited)


def _removal(seen: Observation, kind: str, name: str, awaited: list[str]) -> Step:
    cluster, settings = seen.cluster, seen.settings
    assert cluster.placement is not None
    cancel = f"cs-cluster node remove {name} --cancel" if name in nodes_in(settings.text) else ""
    others = [node for node in nodes_in(settings.text) if node != name]

    def waiting(text: str, problem: str = "") -> Step:
        return Step(OperationRecord(kind, name, 1, 2, text, problem=problem, cancel=cancel))

    if count := len(cluster.placement.groups_of(name)):
        text = f"{count} {'group has' if count == 1 else 'groups have'} yet to move to other nodes"
        if cluster.move is not None or _count_moves(cluster):
            return waiting(text)
        if awaited:
            return waiting(f"{text}, once {awaited[0]} runs")
        absences = (absence(cluster, node) for node in others)
        return waiting(text, next(filter(None, absences), ""))
    if _is_needed_for_archive(cluster, name):
        return waiting("the archive has yet to move to another machine", _why_archive_stays(cluster, name))
    if _may_have_history(cluster, name):
        return waiting(
            f"the change history has yet to arrive; see `cs-cluster logs --process storage` on {name}, or "
            f"stop {name} to give that history up"
        )
    record = OperationRecord(kind, name, 2, 2, f"removing {name} from the node list", cancel=cancel)
    # Served groups prove that the placement is current. A minority could supersede a change of the majority.
    uses = [use for node in others if (use := cluster.settings_of(node))]
    has_majority = 2 * sum(use.running == settings.digest for use in uses) > len(others)
    is_settled = all(route.state == READY for route in seen.routes) and not restarting_nodes(seen)
    if not (has_majority and is_settled):
        return Step(record)
    return Step(record, ProposeSettings(text=without_node_in(settings.text, name), number=settings.number))


def _is_needed_for_archive(cluster: ClusterState, name: str) -> bool:
    """Whether a node holds the embedded database, or the new holder is still copying it from there."""
    archive = cluster.archive
    if archive.node == name:
        return True
    if archive.source is None:
        return False
    _, source_node = archive.source
    return source_node == name and not cluster.reaches(archive.node, archive)


def _why_archive_stays(cluster: ClusterState, name: str) -> str:
    connected = [node for node in cluster.alive if cluster.reaches(node, cluster.archive)]
    if cluster.archive.node == name and connected == [name]:
        return f"no other machine reaches the PostgreSQL of {name}; open the ports that `check` lists"
    return ""


def _may_have_history(cluster: ClusterState, name: str) -> bool:
    """Whether a former holder can still hand over its history, as after a failed copy of its database."""
    if name not in cluster.archive.former_holders:
        return False
    usage = cluster.holder_usage
    if usage.database is None:
        return bool(usage.disks)  # the holder has yet to measure its new database
    return usage.database.is_history_awaited and name in cluster.alive


def move_steps(seen: Observation) -> Iterator[Step]:
    """Yield a step for the group that is moving, if any."""
    for route in seen.routes:
        if route.moving_to:
            text = f"to {' '.join(route.moving_to)}: {move_condition(seen.cluster, route)}"
            if later := max(0, _count_moves(seen.cluster) - 1):
                text += f"; {later} more to follow"
            yield Step(OperationRecord("move", f"group {route.group}", 1, 1, text))


def _count_moves(cluster: ClusterState) -> int:
    assert cluster.placement is not None
    holders = [name for name in cluster.states if name not in cluster.leaving]
    able = [name for name in holders if cluster.states[name] in LIVING]
    placed = cluster.placement.groups[: len(cluster.groups)]
    return sum(1 for _ in all_moves(placed, holders, able, even=cluster.placement.even))
