"""Routes admin commands: runs their handlers, or forwards them to a worker or another gossip process.

`Command.runs_on` decides where a command goes. A request is forwarded once and never retried, because it
might otherwise be executed twice. No I/O; times are in monotonic seconds.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Annotated, Final, assert_never

from connserver.cluster.admin_api.base import Command, Request, RunsOn
from connserver.cluster.admin_api.objects import DeleteObject, GetObject, ListObjects, PutObject
from connserver.cluster.admin_api.server import (
    Arguments,
    Handlers,
    find_command,
    parse_argument,
    parse_request,
    parse_stamp,
)
from connserver.cluster.admin_api.stamp import STAMP, Stamp
from connserver.cluster.messages import RouteEntry
from connserver.errors import TRY_AGAIN, ClusterError, Retryable
from connserver.protocol.ids import Groups, parse_oid
from connserver.protocol.records import Meta
from gossip.admin.object_listing import ObjectListing, new_listing
from gossip.admin.pending_requests import AdminAnswer, Origin, PendingRequests, ToWorker
from gossip.routing.table import READY, STARTING

AdminOutcome = AdminAnswer | ToWorker

_OBJECT_COMMANDS: Final = {each.command for each in (GetObject, ListObjects, PutObject, DeleteObject)}
"""The commands for primary workers that are routed by object id instead of by their `group` argument."""


class AdminRequests:
    """The admin requests that reach the gossip process of `node`.

    `groups()`, `routes()` and `stamp()` describe the cluster as it is now. Each of the `handlers`
    receives its request and the current time.
    """

    def __init__(
        self,
        node: str,
        boot: int,
        groups: Callable[[], Groups],
        routes: Callable[[], Sequence[RouteEntry]],
        stamp: Callable[[], Stamp],
        handlers: Handlers[[float]],
    ) -> None:
        self._node = node
        self._groups = groups
        self._routes = routes
        self._stamp = stamp
        self._handlers = handlers
        self._pending = PendingRequests(boot)
        self._objects_placed = 0

    # --- events ---

    def request(self, origin: Origin, name: str, arguments: Arguments, now: float) -> AdminOutcome:
        """Handle a command from a client. Returns its answer, or the request to forward."""
        try:
            return self._route(origin, find_command(name), arguments, now)
        except (ClusterError, ValueError) as error:
            return AdminAnswer.failure(origin, error)

    def relay(self, origin: Origin, group: int, name: str, arguments: Arguments, now: float) -> AdminOutcome:
        """Handle a command that another gossip process has forwarded for this node's replica or worker."""
        if not 0 <= group < len(self._groups()):
            return AdminAnswer.failure(origin, ClusterError(f"there is no partition group {group}"))
        try:
            command = find_command(name)
            if command.runs_on is RunsOn.REPLICA_GOSSIP:
                request = parse_request(name, arguments, group=group, ignore_unknown=True)
                return self._execute(origin, request, now)
            return self._pending.add(origin, self._node, group, command, arguments, now)
        except (ClusterError, ValueError) as error:
            return AdminAnswer.failure(origin, error)

    def answered(
        self,
        number: int,
        node: str,
        group: int | None,
        result: object,
        error: str,
        now: float,
        code: str = "",
    ) -> list[AdminOutcome]:
        """Handle an answer from `node`. `group` is given if it comes from a worker of this node."""
        request = self._pending.answered(number, node, group)
        if request is None:
            return []
        if error or request.listing is None:
            return [AdminAnswer(request.origin, None if error else result, error, code)]
        try:
            page = request.listing.add(request.group, node, result)
            if page is not None:
                return [AdminAnswer(request.origin, request.listing.request.encode_result(page), "")]
            return [self._request_objects(request.origin, request.listing, now)]
        except ClusterError as failure:
            return [AdminAnswer.failure(request.origin, failure)]

    def failed(self, number: int, error: ClusterError) -> Sequence[AdminOutcome]:
        """Fail a forwarded request that could not be sent."""
        return self._pending.failed(number, error)

    def worker_exited(self, node: str, group: int) -> Sequence[AdminOutcome]:
        """Fail the pending requests of a worker that has exited."""
        return self._pending.worker_exited(node, group)

    def tick(self, now: float) -> Sequence[AdminOutcome]:
        """Fail the requests that have timed out."""
        return self._pending.tick(now)

    # --- routing ---

    def _route(self, origin: Origin, command: Command, arguments: Arguments, now: float) -> AdminOutcome:
        if (stamp := parse_stamp(arguments)) is not None:
            stamp.require_current(self._stamp(), uses_settings=command.uses_settings)
        # Worker commands keep their arguments unchanged: the worker checks them, and may know newer ones.
        match command.runs_on:
            case RunsOn.GOSSIP:
                return self._execute(origin, parse_request(command.name, arguments), now)
            case RunsOn.REPLICA_GOSSIP:
                route = self._route_of(arguments)
                request = parse_request(command.name, arguments)
                node = _replica_node(route, arguments.get("node") or route.node)
                if node == self._node:
                    return self._execute(origin, request, now)
                return self._pending.add(origin, node, route.group, command, request.arguments(), now)
            case RunsOn.REPLICA_WORKER:
                route = self._route_of(arguments)
                node = _replica_node(route, arguments.get("node"))
                return self._pending.add(origin, node, route.group, command, arguments, now)
            case RunsOn.PRIMARY if command in _OBJECT_COMMANDS:
                return self._route_by_object(origin, command, arguments, now)
            case RunsOn.PRIMARY:
                return self._to_primary(origin, self._route_of(arguments).group, command, arguments, now)
            case _:
                assert_never(command.runs_on)

    def _execute(self, origin: Origin, request: Request[object], now: float) -> AdminAnswer:
        return AdminAnswer(origin, self._handlers.run(request, now), "")

    def _route_of(self, arguments: Arguments) -> RouteEntry:
        """Return the route of the group that the `group` argument names."""
        last = len(self._groups()) - 1
        limits = Meta(ge=0, le=last, description=f"a partition group, from 0 to {last}")
        group = parse_argument("group", arguments.get("group"), Annotated[int, limits])
        assert isinstance(group, int)
        return self._routes()[group]

    def _route_by_object(
        self, origin: Origin, command: Command, arguments: Arguments, now: float
    ) -> ToWorker:
        request = parse_request(command.name, arguments)
        groups = self._groups()
        match request:
            case ListObjects():
                if request.group is not None:
                    self._route_of(arguments)  # rejects a group that does not exist
                return self._request_objects(origin, new_listing(request, groups, now), now)
            case PutObject(oid="", near=""):
                group = self._next_ready_group()
            case PutObject(oid=""):
                group = groups.of(parse_oid(request.near))
            case _:
                assert isinstance(request, GetObject | PutObject | DeleteObject)
                group = groups.of(parse_oid(request.oid))
        stamp = {STAMP: arguments[STAMP]} if STAMP in arguments else {}
        return self._to_primary(origin, group, command, request.arguments() | stamp, now)

    def _request_objects(self, origin: Origin, listing: ObjectListing, now: float) -> ToWorker:
        request = listing.next_request()
        return self._to_primary(origin, listing.groups[0], request.command, request.arguments(), now, listing)

    def _next_ready_group(self) -> int:
        """Choose the group of a new object, round-robin."""
        ready = [route.group for route in self._routes() if route.state == READY]
        if not ready:
            reason = "no partition group is ready for a new object: see `cs-cluster status`"
            raise _not_ready(reason, is_starting=any(route.state == STARTING for route in self._routes()))
        self._objects_placed += 1
        return ready[self._objects_placed % len(ready)]

    def _to_primary(
        self,
        origin: Origin,
        group: int,
        command: Command,
        arguments: Arguments,
        now: float,
        listing: ObjectListing | None = None,
    ) -> ToWorker:
        route = self._routes()[group]
        if route.state != READY:
            reason = f"group {group} is {route.state}: {route.reason}"
            raise _not_ready(reason, is_starting=route.state == STARTING)
        return self._pending.add(origin, route.node, group, command, arguments, now, listing=listing)

    def check_invariants(self) -> None:
        """Assert what must hold after every event; called by the tests."""
        self._pending.check_invariants()


def _not_ready(reason: str, *, is_starting: bool) -> ClusterError:
    return Retryable(f"{reason}; {TRY_AGAIN}") if is_starting else ClusterError(reason)


def _replica_node(route: RouteEntry, node: object) -> str:
    """Return `node` if it has a replica of the group, or raise ClusterError."""
    if not node:
        raise ClusterError(
            f"group {route.group} has no primary yet: {route.reason or 'see `cs-cluster status`'}"
        )
    if node not in route.replicas:
        replicas = ", ".join(route.replicas)
        raise ClusterError(
            f"node {str(node)[:60]!r} has no replica of group {route.group}; its nodes are {replicas}"
        )
    return str(node)
