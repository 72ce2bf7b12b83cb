"""The commands of administrators: answers them, or forwards them to a worker or another gossip process.

All arguments are checked first (`gossip.admin.arguments`). A request is forwarded to one process, once: it is
not retried, because it might be executed twice. No I/O; times are in monotonic seconds.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from connserver.cluster.arguments import Arguments, fields_argument
from connserver.cluster.messages import RouteEntry
from connserver.errors import TRY_AGAIN, ClusterError, Retryable
from connserver.protocol.ids import Groups, format_oid
from gossip.admin.arguments import (
    group_argument,
    oid_argument,
    only,
    replica_of,
    text_argument,
)
from gossip.admin.object_listing import ObjectListing, new_listing
from gossip.admin.pending_requests import AdminAnswer, Origin, PendingRequests, ToWorker
from gossip.routing.table import READY, STARTING

WORKER_PREFIX = "worker."
REPLICA_PREFIX = "replica."
"""Prefix of commands for the worker of a given node, primary or backup."""

OPERATOR = ("operator",)
"""An argument with the name of who has sent a command, for the history."""

AdminOutcome = AdminAnswer | ToWorker
ReplicaCommands = Mapping[str, tuple[frozenset[str], Callable[[int, Arguments, float], Any]]]
"""Commands that the gossip process of a node executes for one of its replicas. By name: the arguments besides
`group` and `node`, and a function (group, arguments, now) → result."""


class AdminRequests:
    """`routes()`: the present routing table. `commands`: those that this process answers itself (see
    `gossip.admin.answers`). `replica_commands` are executed by the gossip process of the given node, or by
    that of the group's primary.
    """

    def __init__(
        self,
        groups: Callable[[], Groups],
        routes: Callable[[], Sequence[RouteEntry]],
        commands: Mapping[str, tuple[frozenset[str], Callable[[Arguments, float], Any]]],
        node: str = "",
        replica_commands: ReplicaCommands | None = None,
    ) -> None:
        self._groups = groups
        self._routes = routes
        self._commands = commands
        self._node = node
        self._replica_commands = replica_commands or {}
        self._forwards: dict[str, Callable[[Origin, str, Arguments, float], AdminOutcome]] = {
            "object.get": self._object_one,
            "object.delete": self._object_one,
            "object.put": self._object_put,
            "object.list": self._object_list,
        }
        self._pending = PendingRequests()
        self._next = 0

    # --- events ---------------------------------------------------------------------------------

    def request(self, origin: Origin, command: str, arguments: Arguments, now: float) -> AdminOutcome:
        """An administrator's command. Returns its answer, or a request to forward."""
        try:
            if command in self._commands:
                allowed, answer = self._commands[command]
                only(arguments, *allowed)
                return AdminAnswer(origin, answer(arguments, now), "")
            if command in self._replica_commands:
                return self._replica_command(origin, command, arguments, now)
            if command.startswith(WORKER_PREFIX):
                return self._forward(
                    origin, group_argument(arguments, len(self._groups())), command, dict(arguments), now
                )
            if command.startswith(REPLICA_PREFIX):
                return self._to_replica(origin, command, arguments, now)
            if command not in self._forwards:
                raise ClusterError(f"unknown command {command[:60]!r}; known: {', '.join(self.known())}")
            return self._forwards[command](origin, command, arguments, now)
        except (ClusterError, ValueError) as error:
            return AdminAnswer.failure(origin, error)

    def relay(
        self, origin: Origin, node: str, group: int, command: str, arguments: Arguments, now: float
    ) -> AdminOutcome:
        """Another gossip process has forwarded a command for this `node`."""
        if not 0 <= group < len(self._groups()):
            return AdminAnswer(origin, None, f"there is no partition group {group}")
        try:
            if command in self._replica_commands:
                return self._execute(origin, command, group, arguments, now)
            return self._pending.add(origin, node, group, command, dict(arguments), now)
        except (ClusterError, ValueError) as error:
            return AdminAnswer.failure(origin, error)

    def answered(
        self, number: int, node: str, group: int | None, result: Any, error: str, now: float, code: str = ""
    ) -> list[AdminOutcome]:
        """An answer from `node`; from a worker of this node also with its `group`."""
        request = self._pending.answered(number, node, group)
        if request is None:
            return []
        if error or request.listing is None:
            return [AdminAnswer(request.origin, None if error else result, error, code)]
        try:
            page = request.listing.add(request.group, node, result)
            if page is not None:
                return [AdminAnswer(request.origin, page, "")]
            return [self._request_objects(request.origin, "", request.listing, now)]
        except ClusterError as failure:
            return [AdminAnswer.failure(request.origin, failure)]

    def failed(self, number: int, error: ClusterError) -> Sequence[AdminOutcome]:
        """A forwarded request could not be sent."""
        return self._pending.failed(number, error)

    def worker_exited(self, node: str, group: int) -> Sequence[AdminOutcome]:
        """A worker has exited, and will not answer."""
        return self._pending.worker_exited(node, group)

    def tick(self, now: float) -> Sequence[AdminOutcome]:
        """Answer requests whose time limit has passed with an error."""
        return self._pending.tick(now)

    def known(self) -> list[str]:
        """The names of all commands."""
        prefixes = (WORKER_PREFIX + "…", REPLICA_PREFIX + "…")
        return sorted([*self._commands, *self._forwards, *self._replica_commands, *prefixes])

    # --- commands for a gossip process -----------------------------------------------------

    def _replica_command(
        self, origin: Origin, command: str, arguments: Arguments, now: float
    ) -> AdminOutcome:
        allowed, _ = self._replica_commands[command]
        only(arguments, "group", "node", *allowed)
        group = group_argument(arguments, len(self._groups()))
        entry = self._routes()[group]
        node = replica_of(entry, arguments.get("node") or entry.node)
        if node == self._node:
            return self._execute(origin, command, group, arguments, now)
        sent = {name: value for name, value in arguments.items() if name in allowed}
        return self._pending.add(origin, node, group, command, sent, now, is_replica_command=True)

    def _execute(
        self, origin: Origin, command: str, group: int, arguments: Arguments, now: float
    ) -> AdminOutcome:
        allowed, function = self._replica_commands[command]
        return AdminAnswer(
            origin, function(group, {n: v for n, v in arguments.items() if n in allowed}, now), ""
        )

    # --- commands for a worker -------------------------------------------------------------

    def _to_replica(self, origin: Origin, command: str, arguments: Arguments, now: float) -> AdminOutcome:
        group = group_argument(arguments, len(self._groups()))
        node = replica_of(self._routes()[group], arguments.get("node"))
        return self._pending.add(origin, node, group, command, dict(arguments), now)

    def _object_one(self, origin: Origin, command: str, arguments: Arguments, now: float) -> AdminOutcome:
        only(arguments, "oid", *OPERATOR)
        oid = oid_argument(arguments, "oid")
        sent = {"oid": format_oid(oid), **_operator(arguments)}
        return self._forward(origin, self._groups().of(oid), command, sent, now)

    def _object_put(self, origin: Origin, command: str, arguments: Arguments, now: float) -> AdminOutcome:
        only(arguments, "oid", "kind", "fields", "near", *OPERATOR)
        kind = text_argument(arguments, "kind")
        fields = fields_argument(arguments)
        sent: dict[str, Any] = {"oid": "", "kind": kind, "fields": fields, **_operator(arguments)}
        if arguments.get("oid", ""):
            oid = oid_argument(arguments, "oid")
            group, sent["oid"] = self._groups().of(oid), format_oid(oid)
        elif arguments.get("near", ""):
            near = oid_argument(arguments, "near")
            group, sent["near"] = self._groups().of(near), format_oid(near)
        else:
            group = self._next_ready()
        return self._forward(origin, group, command, sent, now)

    def _object_list(self, origin: Origin, command: str, arguments: Arguments, now: float) -> AdminOutcome:
        listing = new_listing(arguments, self._groups(), now)
        return self._request_objects(origin, listing.after, listing, now)

    def _request_objects(
        self, origin: Origin, after: str, listing: ObjectListing, now: float
    ) -> AdminOutcome:
        return self._forward(origin, listing.groups[0], "object.list", listing.request(after), now, listing)

    # --- forwarding -------------------------------------------------------------------------------

    def _next_ready(self) -> int:
        ready = [entry.group for entry in self._routes() if entry.state == READY]
        if not ready:
            why = "no partition group is ready for a new object: see `cs-cluster status`"
            raise _not_ready(why, is_starting=any(entry.state == STARTING for entry in self._routes()))
        self._next += 1
        return ready[self._next % len(ready)]

    def _forward(
        self,
        origin: Origin,
        group: int,
        command: str,
        arguments: dict[str, Any],
        now: float,
        listing: ObjectListing | None = None,
    ) -> ToWorker:
        entry = self._routes()[group]
        if entry.state != READY:
            why = f"group {group} is {entry.state}: {entry.reason}"
            raise _not_ready(why, is_starting=entry.state == STARTING)
        return self._pending.add(origin, entry.node, group, command, arguments, now, listing=listing)

    def check_invariants(self) -> None:
        """What holds after every event; called by the tests."""
        self._pending.check_invariants()


def _not_ready(why: str, *, is_starting: bool) -> ClusterError:
    return Retryable(f"{why}; {TRY_AGAIN}") if is_starting else ClusterError(why)


def _operator(arguments: Arguments) -> dict[str, str]:
    return {name: text_argument(arguments, name) for name in OPERATOR if arguments.get(name)}
