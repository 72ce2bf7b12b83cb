"""Operations that move primaries to other nodes without losing requests."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec import field

from connserver.admin.client import Admin
from connserver.admin.following import follow_operations
from connserver.admin.nodes.pauses import probe
from connserver.admin.operations import Effect, Group, Name, Progress, ignore, operation
from connserver.admin.polling import retry, until
from connserver.admin.roles import OPERATOR
from connserver.admin.status import format_view, route_of
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.status import GetStatus, ListRoutes, Route
from connserver.cluster.admin_api.topology import HandOff, SpreadGroups
from connserver.cluster.capacity import preferred_primaries
from connserver.errors import ClusterError, Retryable
from connserver.limits import PLUGIN_CHECK_S
from connserver.system import IMPORT_TIME_FACTOR

HANDOFF_TIMEOUT_S: Final = 8.0
"""A replica cancels a handoff after two seconds; the rest is for a worker that is still loading."""
READY_TIMEOUT_S: Final = PLUGIN_CHECK_S * IMPORT_TIME_FACTOR + 2.0
"""How long a handoff waits for a target that may be importing its plugins. The primary serves meanwhile."""
READY_POLL_S: Final = 0.1


class Handoff(AdminRecord):
    """A completed move of a group's primary, and the view that it began."""

    group: int
    from_node: str = field(name="from")
    to_node: str = field(name="to")
    view: int
    took_ms: int

    def __str__(self) -> str:
        nodes = f"{self.from_node} → {self.to_node}"
        return f"group {self.group}: {nodes} in {self.took_ms} ms (view {format_view(self.view)})"


class ReplicaMove(AdminRecord):
    """A group whose replicas have moved to other nodes."""

    group: int
    from_nodes: list[str] = field(name="from")
    to_nodes: list[str] = field(name="to")


class Balanced(AdminRecord):
    """The primaries that have moved, why others could not, and the groups whose replicas have moved."""

    moved: list[Handoff]
    failed: list[str]
    spread: list[ReplicaMove]


class WrongPrimary(ClusterError):
    """A handoff has completed, but to another node than the requested one."""

    def __init__(self, handoff: Handoff, requested: str) -> None:
        super().__init__(
            f"group {handoff.group} went to {handoff.to_node}, not to {requested}: see `cs-cluster status`"
        )
        self.handoff = handoff


class PartlyBalanced(ClusterError):
    """Some primaries could not be moved. `result` also lists those that were."""

    def __init__(self, result: Balanced) -> None:
        super().__init__("; ".join(result.failed))
        self.result = result


@operation("failover", OPERATOR, Effect.DISRUPTS)
def fail_over(
    admin: Admin, group: Group, to: Name | None = None, *, show: Callable[[str], None] = ignore
) -> Handoff:
    """Move a group's primary to the node `to`, or to any backup. Raises `WrongPrimary`."""
    handoff = hand_off(admin, group, to, show)
    if to is not None and handoff.to_node != to:
        raise WrongPrimary(handoff, to)
    return handoff


@operation("balance", OPERATOR, Effect.DISRUPTS)
def balance(admin: Admin, *, progress: Progress) -> Balanced:
    """Spread the groups evenly, and move each primary to its preferred node if that node is alive.

    A group that cannot move does not stop the others; `PartlyBalanced` is raised at the end.
    """
    result = Balanced(moved=[], failed=[], spread=_spread_groups(admin, progress))
    until(admin.clock, lambda: _have_groups_started(admin, progress), HANDOFF_TIMEOUT_S)
    status = admin.call(GetStatus())
    alive = {node.name for node in status.nodes if node.state == "alive"}
    impaired = {alert.about for alert in status.alerts if alert.name == "primary-moved"}
    routes = admin.call(ListRoutes()).routes
    primaries = preferred_primaries([route.replicas for route in routes])
    for route, preferred in zip(routes, primaries, strict=True):
        try:
            _require_served(route)
            if route.node != preferred and preferred in alive:
                if f"node:{preferred}" in impaired:
                    raise ClusterError(
                        f"group {route.group} stays on {route.node}, because {preferred} has the alert "
                        f"primary-moved; `cs-cluster failover {route.group} --to {preferred}` moves it anyway"
                    )
                handoff = fail_over.function(admin, route.group, preferred, show=progress.show)
                result.moved.append(handoff)
                progress.say(str(handoff))
        except ClusterError as error:
            result.failed.append(str(error))
    if result.failed:
        raise PartlyBalanced(result)
    if not result.moved and not result.spread:
        progress.say("nothing to move: every group whose preferred node is alive has its primary there")
    return result


def hand_off(admin: Admin, group: int, to: str | None, show: Callable[[str], None] = ignore) -> Handoff:
    """Move a group's primary, and wait until another node serves the group, which need not be `to`."""
    before = route_of(admin, group)
    _require_served(before)

    def start() -> float:
        now = admin.clock.monotonic()
        try:
            admin.call(HandOff(group=group, to=to))
        except Retryable:
            show(f"group {group}: waiting for a ready worker on {to or 'another node'}")
            raise
        return now

    started_at = retry(admin.clock, start, (Retryable,), READY_TIMEOUT_S, READY_POLL_S)
    _wait_for_new_primary(admin, group, before.node)
    probe(admin, group)  # the route is ready before the new primary has loaded its sessions and rooms
    after = _wait_for_new_primary(admin, group, before.node)  # it may have crashed while loading
    took_ms = round((admin.clock.monotonic() - started_at) * 1000)
    return Handoff(group=group, from_node=before.node, to_node=after.node, view=after.view, took_ms=took_ms)


def _have_groups_started(admin: Admin, progress: Progress) -> bool:
    """Return whether no group is starting, as some are for a moment after a change of nodes."""
    starting = [route for route in admin.call(ListRoutes()).routes if route.state == "starting"]
    if starting:
        progress.show(f"waiting for group {starting[0].group}: {starting[0].reason}")
    return not starting


def _require_served(route: Route) -> None:
    if route.state != "ready":
        raise ClusterError(f"group {route.group} is {route.state}: {route.reason}")


def _wait_for_new_primary(admin: Admin, group: int, old_primary: str) -> Route:
    def new_route() -> Route | None:
        route = route_of(admin, group)
        return route if route.node != old_primary and route.state == "ready" else None

    if route := until(admin.clock, new_route, HANDOFF_TIMEOUT_S):
        return route
    route = route_of(admin, group)
    is_unmoved = route.node == old_primary
    state = f"is still on {old_primary}" if is_unmoved else f"waits for {route.node}: {route.reason}"
    raise ClusterError(
        f"group {group} {state}, {HANDOFF_TIMEOUT_S:g} s after the request to move it: no other node had an "
        "up-to-date replica and a ready worker in time; see `cs-cluster status`"
    )


def _spread_groups(admin: Admin, progress: Progress) -> list[ReplicaMove]:
    """Spread the replicas evenly across the nodes, and wait until all have moved."""
    before = admin.call(GetStatus())
    admin.call(SpreadGroups())
    after = follow_operations(admin, lambda each: each.kind == "move", progress.say)
    return [
        ReplicaMove(group=new.id, from_nodes=old.replicas, to_nodes=new.replicas)
        for old, new in zip(before.groups, after.groups, strict=False)  # a split may have added one
        if set(old.replicas) != set(new.replicas)
    ]
