"""Handles messages from this node's gateways, its supervisor and administrators. No I/O.

Invariant: each kind of message is accepted only from the matching kind of identity, so that another program
on the socket cannot answer for a worker. Workers' messages about their logs go to
`gossip.workers.replication`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Protocol, assert_never

from connserver.cluster.activity_page import WorkerCrash
from connserver.cluster.admin_api.base import Request, RunsOn
from connserver.cluster.admin_api.plugins import ReportCrash
from connserver.cluster.admin_api.server import Handlers
from connserver.cluster.admin_api.stamp import Stamp
from connserver.cluster.admin_api.topology import HandOff
from connserver.cluster.messages import (
    AdminReply,
    AdminRequest,
    Forward,
    ForwardReply,
    GatewayReport,
    GetRoutes,
    NodeRecord,
    ProcessRecord,
    ProcessTable,
    Routes,
)
from connserver.cluster.messages.clocks import ClockReading
from connserver.errors import TRY_AGAIN, ClusterError, Retryable
from connserver.protocol.records import replace
from gossip.admin.pending_requests import AdminAnswer, Origin, ToWorker
from gossip.admin.replica_commands import Log
from gossip.admin.requests import AdminOutcome, AdminRequests
from gossip.effects import ForgetCrash, GatewayStuck, LogNote, NodeEffect, SendLocal, SendPeer
from gossip.membership.cluster_state import ClusterState
from gossip.membership.local_reports import LocalReports
from gossip.peers.admission import NodeIdentity
from gossip.routing.gateway_advice import gateway_advice
from gossip.routing.unreported_crashes import UnreportedCrashes
from gossip.workers.worker_processes import Urgency, WorkerProcesses


class Logs(Log, Protocol):
    """The replicated logs and workers of this node."""

    @property
    def workers(self) -> WorkerProcesses:
        """The worker processes of this node."""

    def supervised(self, processes: Iterable[ProcessRecord]) -> None:
        """Handle the supervisor's process table."""

    def adopt_peer_timing(self, peer: str, heartbeat_ms: int, suspicion_ms: int) -> None:
        """Take a peer's `[replication]` timing settings into account."""


class LocalProcesses:
    """Collects effects and the urgency of changes, until `take_effects` and `take_urgency`."""

    def __init__(
        self,
        identity: NodeIdentity,
        boot: int,
        logs: Logs,
        routes: Callable[[], Routes],
        cluster: Callable[[], ClusterState],
        stamp: Callable[[], Stamp],
        handlers: Handlers[[float]],
        clock: Callable[[], ClockReading | None],
        crashes: Iterable[WorkerCrash] = (),
    ) -> None:
        self.reports = LocalReports(identity.names)
        self.crashes = UnreportedCrashes(identity.node, crashes)
        self.supervisor = b""
        self._identity = identity
        self._logs = logs
        self._clock = clock
        self._routes = routes
        self._cluster = cluster
        self._requests = AdminRequests(
            identity.node, boot, lambda: cluster().groups, lambda: routes().entries, stamp, handlers
        )
        self._effects: list[NodeEffect] = []
        self._urgency = Urgency.NONE

    def take_effects(self) -> list[NodeEffect]:
        """The effects since the last call."""
        effects, self._effects = self._effects, []
        return effects

    def take_urgency(self) -> Urgency:
        """The highest urgency of all changes since the last call."""
        urgency, self._urgency = self._urgency, Urgency.NONE
        return urgency

    # --- events ---------------------------------------------------------------------------------

    def receive(self, identity: bytes, message: Any, now: float) -> None:
        """A message from a local process."""
        try:
            self._receive(identity, message, now)
        except ValueError as error:
            reason = f"{type(message).__name__}: {error}"
            facts = {"sender": identity[:80].decode("ascii", "replace"), "reason": reason}
            self._effects.append(LogNote("warning", "local.refused", facts))

    def _receive(self, identity: bytes, message: Any, now: float) -> None:
        match message:
            case GetRoutes():
                self._effects.append(SendLocal(identity, self._routes()))
            case GatewayReport():
                _check_sender(identity, b"gateway:%s:" % message.name.encode())
                self._changed(self.reports.gateway(message, now))
                advice = gateway_advice(
                    self._cluster(), self._routes().entries, message.missing, message.level
                )
                self._effects.append(SendLocal(identity, replace(advice, clock=self._clock())))
            case ProcessTable():
                _check_sender(identity, b"supervisor:")
                self.supervisor = identity
                self._changed(self.reports.table(message, now))
                self._logs.supervised(self.reports.processes)
            case AdminRequest():
                origin = Origin(message.number, identity=identity)
                self._perform([self._requests.request(origin, message.command, message.arguments, now)])
            case AdminReply():
                attached = self._logs.workers.attached.values()
                group = next((worker.group for worker in attached if worker.identity == identity), None)
                if group is None:
                    raise ValueError("its sender is not an attached worker")
                self._answered(message, self._identity.node, group, now)
            case _:
                raise ValueError("not a message for the local socket of a gossip process")

    def forward(self, peer: str, message: Forward, now: float) -> None:
        """Another gossip process forwards a request for a worker of this node."""
        origin = Origin(message.number, peer=peer)
        self._perform([self._requests.relay(origin, message.group, message.command, message.arguments, now)])

    def forwarded(self, peer: str, message: ForwardReply, now: float) -> None:
        """The answer to a request that this process has forwarded."""
        self._answered(message, peer, None, now)

    def not_sent(self, message: Any) -> None:
        """A message could not be sent."""
        if isinstance(message, AdminRequest | Forward):
            error = ClusterError(
                "the process that handles this command cannot be reached: see `cs-cluster status`; nothing "
                "was changed"
            )
            self._perform(self._requests.failed(message.number, error))

    def worker_exited(self, group: int) -> None:
        """The attached worker of a group has exited, and will not answer its pending requests."""
        self._perform(self._requests.worker_exited(self._identity.node, group))

    def report_crashes(self, records: Iterable[NodeRecord], now: float) -> None:
        """Report the crashes in these node records to primary workers, as far as this node has to."""
        for crash in self.crashes.due(records, self._routes().entries, now):
            self.submit(ReportCrash(crash.group, crash), now, partial(self._crash_answered, crash.worker))

    def request_group(self, group: int, now: float) -> None:
        """Ask the primary of a group to hand it over to this node."""
        self.submit(HandOff(group, to=self._identity.node), now)

    def submit(
        self, request: Request[object], now: float, on_answer: Callable[[str], None] | None = None
    ) -> None:
        """Send an admin request of this process. `on_answer` receives its error, or ""."""
        origin = Origin(0, on_answer=on_answer)
        self._perform([self._requests.request(origin, request.command.name, request.arguments(), now)])

    def tick(self, now: float, late_s: float) -> None:
        """Time has passed; this process was blocked for `late_s`."""
        if late_s > 0:
            self.reports.discount_pause(late_s)
        if self.reports.tick(now):
            self._changed(Urgency.STATE)
        self._effects += [GatewayStuck(row.name, row.pid) for row in self.reports.take_stuck_gateways(now)]
        self._perform(self._requests.tick(now))

    # --- details --------------------------------------------------------------------------------

    def _changed(self, urgency: Urgency) -> None:
        self._urgency = max(self._urgency, urgency)

    def _answered(self, reply: AdminReply | ForwardReply, node: str, group: int | None, now: float) -> None:
        number, result, error, code = reply.number, reply.result, reply.error, reply.code
        self._perform(self._requests.answered(number, node, group, result, error, now, code))

    def _perform(self, outcomes: Iterable[AdminOutcome]) -> None:
        for outcome in outcomes:
            match outcome:
                case AdminAnswer(origin, result, error, code):
                    if origin.peer:
                        self._effects.append(
                            SendPeer(origin.peer, ForwardReply(origin.number, result, error, code))
                        )
                    elif origin.identity:
                        reply = AdminReply(origin.number, result, error, code)
                        self._effects.append(SendLocal(origin.identity, reply))
                    elif origin.on_answer:
                        origin.on_answer(error)
                case ToWorker():
                    self._send_request(outcome)
                case _:
                    assert_never(outcome)

    def _crash_answered(self, worker: int, error: str) -> None:
        crash = None if error else self.crashes.answered(worker)
        if crash is not None:
            self._changed(Urgency.STATE)
            self._effects.append(ForgetCrash(crash))

    def _send_request(self, request: ToWorker) -> None:
        if request.node != self._identity.node:
            forward = Forward(request.number, request.group, request.command.name, request.arguments)
            self._effects.append(SendPeer(request.node, forward))
            return
        worker = self._logs.workers.attached.get(request.group)
        is_for_any = request.command.runs_on is RunsOn.REPLICA_WORKER
        if worker is None or not (worker.grant or is_for_any):
            which = "no worker" if is_for_any else "no primary worker"
            error = Retryable(f"group {request.group} has {which} on {request.node} now: {TRY_AGAIN}")
            self._perform(self._requests.failed(request.number, error))
            return
        message = AdminRequest(request.number, request.command.name, request.arguments)
        self._effects.append(SendLocal(worker.identity, message))

    def check_invariants(self) -> None:
        self._requests.check_invariants()


def _check_sender(identity: bytes, prefix: bytes) -> None:
    if not identity.startswith(prefix):
        raise ValueError("its sender is another process")
