"""Decides when a gateway should send its clients to the gateways of other nodes. No I/O.

Each gateway reports the partition groups that it cannot reach. Its clients benefit from another gateway only
if that one reaches the same groups and more, so they stay while a group is served nowhere. They also stay
while fewer than half of the other nodes are better, because those could not absorb everyone else's clients.

If the link to a primary's node is cut, or this node is isolated, the gateway drops its clients at once.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import GatewayAdvice, RouteEntry
from connserver.cluster.states import LIVING
from gossip.membership.cluster_state import ClusterState
from gossip.routing.partial_outages import misplaced
from gossip.routing.table import STARTING


def gateway_advice(
    cluster: ClusterState, routes: Sequence[RouteEntry], missing: Collection[int], level: int = KNOWN
) -> GatewayAdvice:
    """Advice for a local gateway that cannot reach the `missing` groups and supports feature `level`."""
    if level < cluster.level:
        reason = (
            "its version of ConnServer is too old for this cluster: install the version that the nodes run"
        )
        return GatewayAdvice(reason, cluster.settings, at_once=True, level=cluster.level)
    cut_off = {entry.group for entry in routes if cluster.is_cut(cluster.node, entry.node)}
    if cut_off:
        cut_off -= misplaced(cluster, routes).keys()  # these are about to move to a node that it reaches
    unserved = {entry.group for entry in routes if _is_served_nowhere(cluster, entry)}
    leave = _reason_to_leave(cluster, cut_off.union(missing) - unserved)
    at_once = bool(leave) and (cluster.may_be_cut_off or bool(cut_off))
    return GatewayAdvice(leave, cluster.settings, at_once, cluster.level)


def _is_served_nowhere(cluster: ClusterState, route: RouteEntry) -> bool:
    """Whether no gateway can reach a group, although the other nodes' last reports may still say so."""
    checks = cluster.checks.get(route.node)
    if checks is not None and route.group in checks.stalled:
        return True
    if route.state != STARTING:
        return False
    if [*route.replicas] == [cluster.node]:
        return True
    # A node that is cut off sees a failover where the others see a working primary.
    return not cluster.may_be_cut_off and not cluster.is_cut(cluster.node, route.node)


def _reason_to_leave(cluster: ClusterState, missing: Collection[int]) -> str:
    node = cluster.node
    if cluster.waiting:
        return f"node {node} is not serving: {cluster.waiting}"
    if not missing:
        return ""
    away = [name for name, state in cluster.states.items() if state not in LIVING]
    if 2 * len(away) > len(cluster.states) and not _have_exited(cluster, away):
        refused = [name for name in away if cluster.states[name] == "refused"]
        if refused:
            return f"nodes {node} and {', '.join(refused)} refuse each other: see `cs-cluster status`"
        return f"node {node} is cut off from the majority: it receives nothing from {', '.join(away)}"
    reports = [_missing(cluster, name) for name in cluster.states if name != node]
    others = [gateways for gateways in reports if gateways]
    # A node is better if one of its gateways reaches all groups that this one does, and more.
    better = [gateways for gateways in others if any(theirs < set(missing) for theirs in gateways)]
    if better and 2 * len(better) >= len(others):
        groups = ", ".join(map(str, sorted(missing)))
        return f"node {node} cannot reach the workers of partition groups {groups}, but other nodes can"
    return ""


def _have_exited(cluster: ClusterState, away: list[str]) -> bool:
    """Whether no other node serves, so that the clients have nowhere to go."""
    if cluster.may_be_cut_off or len(away) < len(cluster.states) - 1:
        return False
    return all(cluster.states[name] in ("dead", "stopped") and cluster.incarnations[name] for name in away)


def _missing(cluster: ClusterState, node: str) -> list[set[int]]:
    """What each gateway of a node does not reach."""
    record = cluster.living.get(node)
    return [set(row.missing) for row in record.gateways] if record else []
