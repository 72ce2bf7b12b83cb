"""Delivers the outputs of workers to the clients they are for.

Only the worker of a session may bind or close its connection. Any worker may send replies and events, because
rooms have members from all groups. An invalid item does not affect the others.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Any

from connserver import telemetry
from connserver.cluster.messages import Bound, Closing, OutputKind, Outputs, RequestKind
from connserver.cluster.messages.streams import read_login
from connserver.cluster.messages.updates import read_update
from connserver.errors import ClientError, WireError
from connserver.limits import NEW_USER_LIMIT, RELAY_BYTES_FACTOR
from connserver.protocol.close_codes import CloseCode
from connserver.protocol.model import Message, pack, unpack, unpack_trusted
from connserver.protocol.records import record_reader
from connserver.runtime.metrics import Histogram
from gateway.binding import LOGINS, Binding, Pending
from gateway.connection import replies
from gateway.connection.before_login import GatewayContext
from gateway.connection.client_protocol import ClientProtocol
from gateway.connection.client_writer import ClientWriter
from gateway.connection.delivery import Broadcast, PlainUpdate
from gateway.connection.effects import AssignGroup, CloseConnection, Forward
from gateway.connection.states import ConnectionState
from gateway.input_router import InputRouter
from gateway.routing import home_of_user
from gateway.worker_link import WorkerLink

# looked up once for the message path
_REPLY = int(OutputKind.REPLY)
_EVENT = int(OutputKind.EVENT)
_VOLATILE = int(OutputKind.VOLATILE)
_BOUND = int(OutputKind.BOUND)
_CLOSE = int(OutputKind.CLOSE)
_CONFIRM = int(OutputKind.CONFIRM)
_OTHER_NAME = int(OutputKind.OTHER_NAME)
_STATE = int(OutputKind.STATE)
_FRAME = int(OutputKind.FRAME)
_INPUT_METHODS = int(OutputKind.INPUT_METHODS)
_RECEIVED = int(OutputKind.RECEIVED)
_DATAGRAM = int(OutputKind.DATAGRAM)
_CALL = int(RequestKind.CALL)
_HTTP = int(RequestKind.HTTP)
_LOGGING_IN = ConnectionState.LOGGING_IN
_NO_ACKS: dict[int, int] = {}

_read_bound = record_reader(Bound)
_read_closing = record_reader(Closing)

limited_log = telemetry.RateLimited(telemetry.get_logger(__name__), per_s=1.0, burst=20)


@dataclass(slots=True)
class Counts:
    """Measurements of the message path, for `status` and /metrics."""

    requests: int = 0
    payloads: int = 0
    too_slow: int = 0
    failed: int = 0
    reply_times: Histogram = field(
        default_factory=lambda: Histogram("connserver_gateway_reply_seconds"), compare=False
    )


class Distribution:
    """Delivers outputs. `clients` and `writers` are keyed by connection number, and `links` by group."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        clients: dict[int, ClientProtocol],
        writers: dict[int, ClientWriter],
        links: list[WorkerLink],
        counts: Counts,
        context: GatewayContext,
        inputs: InputRouter,
    ) -> None:
        self._loop = loop
        self._clients = clients
        self._writers = writers
        self._links = links
        self._counts = counts
        self._context = context
        self._inputs = inputs
        self._now = 0.0

    def outputs(self, link: WorkerLink, outputs: Outputs) -> None:
        """Deliver the outputs of a worker to clients of this gateway."""
        self._now = self._loop.time()
        plain_forms: dict[bytes, PlainUpdate] = {}
        items = zip(outputs.kinds, outputs.targets, outputs.answers, outputs.bodies, strict=False)
        for kind, targets, answer, body in items:
            try:
                if kind == _REPLY:
                    self._reply(targets[0], answer, body)
                elif kind == _STATE:
                    self._state(link.boot, targets, body)
                elif kind == _FRAME:
                    for number in targets:
                        if (writer := self._writers.get(number)) is not None:
                            writer.send_world_frame(body, plain_forms)
                    self._counts.payloads += len(targets)
                elif kind == _EVENT:
                    self._event(link, targets, body)
                elif kind == _VOLATILE:
                    self._volatile(targets, body)
                elif kind == _RECEIVED:
                    self._inputs.receipts.received(link.group, targets, body)
                elif kind == _DATAGRAM:
                    self._datagram(targets[0], body)
                elif kind == _INPUT_METHODS:
                    self._inputs.set_methods(link, body)
                elif kind == _BOUND:
                    self._bound(link, targets[0], _read_bound(body))
                elif kind == _CLOSE:
                    self._close(link, targets[0], _read_closing(body))
                else:
                    self._change_login(link, targets[0], kind, answer, body)
            except (WireError, TypeError, ValueError, LookupError) as error:
                limited_log.error("output.refused", group=link.group, kind=kind, reason=repr(error))

    def _change_login(self, link: WorkerLink, number: int, kind: int, sequence: int, body: bytes) -> None:
        """Handle an output about an unanswered login or resume."""
        session = self._session_of(link, number)
        if session is None:
            return
        client, binding = session
        if kind == _CONFIRM:
            link.confirm(binding, sequence)
        elif kind == _OTHER_NAME:
            self._log_in_elsewhere(link, client, binding, sequence)
        elif kind == OutputKind.ARRIVED:
            link.amend_login(binding, sequence, unpack(body))

    def _log_in_elsewhere(
        self, link: WorkerLink, client: ClientProtocol, binding: Binding, sequence: int
    ) -> None:
        """Retry a login with the next spelling of the user name, followed by the later requests. All get new
        sequence numbers, so replies to the old ones are ignored.
        """
        if sequence not in binding.pending:
            return
        request_kind, request_body, _ = binding.pending[sequence]
        if request_kind != RequestKind.LOGIN:
            return
        login = read_login(request_body).under_next_name()
        items = [
            (kind, pack(login.fields()) if number == sequence else body)
            for number, (kind, body, _) in binding.pending.items()
        ]
        link.drop_requests(binding)
        client.perform([AssignGroup(home_of_user(login.user, self._context.groups)), Forward(items)])

    def _session_of(self, link: WorkerLink, number: int) -> tuple[ClientProtocol, Binding] | None:
        """The client and its binding, if its session belongs to the worker of this link."""
        client = self._clients.get(number)
        if client is None or client.binding is None or client.binding.group != link.group:
            return None
        return client, client.binding

    def _reply(self, number: int, answer: int, body: bytes) -> None:
        # Any worker may answer: a request for a room in another group is answered by that group's worker.
        client = self._clients.get(number)
        if client is None or (binding := client.binding) is None or binding.group < 0:
            # The client has disconnected, or lost its session, while the request was in flight.
            return
        link = self._links[binding.group]
        request = link.answered(binding, answer)
        if request is None:
            # The request has timed out, or was resent after a failover and is answered twice.
            return
        self._counts.payloads += 1
        self._counts.reply_times.observe(self._now - request[2])
        kind = request[0]
        is_login = False
        if kind != _CALL:
            if kind == _HTTP:
                if client.http is not None:
                    client.http.replied(unpack(body))
                return
            is_login = kind in LOGINS
        machine = client.machine
        reply = unpack_trusted(body)
        if is_login and "resume" in reply:
            reply["resume"] = self._context.secrets.token(number, str(reply["resume"]))
        client.writer.send(reply)
        if is_login or machine.state is _LOGGING_IN:
            self._login_answered(link, client, binding, kind, reply)
        if machine.backlog or machine.is_draining:
            # Further messages, or the close of the connection, were waiting for this reply.
            client.process_soon()

    def _login_answered(
        self, link: WorkerLink, client: ClientProtocol, binding: Binding, kind: int, reply: Message
    ) -> None:
        """Handle the reply to a login. An implicit login has no reply of its own; the next reply shows its
        result."""
        if kind in LOGINS:
            refused = reply.get("status") != 0
            if reply.get("code") == NEW_USER_LIMIT:
                client.address.report_limit(NEW_USER_LIMIT)
        else:
            refused = reply.get("error") == "unauthorized"
            self._drop_implicit(link, binding)
        if refused:
            client.perform(client.machine.login_refused(self._loop.time()))
        else:
            client.bound()

    def _drop_implicit(self, link: WorkerLink, binding: Binding) -> None:
        for sequence, (kind, body, _) in list(binding.pending.items()):
            if kind == RequestKind.LOGIN and read_login(body).message is None:
                link.answered(binding, sequence)

    def _bound(self, link: WorkerLink, number: int, bound: Bound) -> None:
        session = self._session_of(link, number)
        if session is None:
            return
        client, binding = session
        binding.bind(bound.resume, bound.n)
        binding.encoding = int(client.machine.encoding or 0)
        self._drop_implicit(link, binding)
        client.bound()
        if client.machine.backlog or client.machine.is_draining:
            client.process_soon()

    def _event(self, link: WorkerLink, targets: list[int], body: bytes) -> None:
        broadcast = Broadcast(body)
        writers = self._writers
        if len(targets) == 1:
            # Direct events and snapshots have one recipient, so broadcasts skip these checks.
            message = broadcast.message
            if not self._is_new(link, targets[0], message):
                return
            if "inputs" in message and message.get("msg") == "room.shared":
                self._prepare_updates(link, targets[0], str(message.get("room")))
        for number in targets:
            writer = writers.get(number)
            if writer is not None:
                writer.send_broadcast(broadcast)
        self._counts.payloads += len(targets)

    def _prepare_updates(self, link: WorkerLink, number: int, room: str) -> None:
        """Prepare for the updates that follow a snapshot of a real-time room."""
        writer = self._writers.get(number)
        if writer is None:
            return
        if writer.compact is not None:
            writer.compact.restart(room)
        else:
            link.add_hint(number, RequestKind.PLAIN_UPDATES, pack({"room": room}))
            self._inputs.flush(link.group)

    def _is_new(self, link: WorkerLink, number: int, message: Message) -> bool:
        """Whether a direct event has not been sent before; `n` counts the events of a session."""
        n = message.get("n")
        if type(n) is not int:
            return True
        session = self._session_of(link, number)
        if session is None:
            return True
        _, binding = session
        if n <= binding.last_event:
            # A resume or a new primary has replayed an event that this connection already has.
            return False
        binding.last_event = n
        return True

    def _state(self, boot: int, targets: list[int], body: bytes) -> None:
        update = read_update(body)
        plain = None
        acks = update.acks.get(boot, _NO_ACKS)
        for number in targets:
            writer = self._writers.get(number)
            if writer is not None:
                plain = writer.send_update(update, acks.get(number, 0), plain)
        self._counts.payloads += len(targets)

    def _volatile(self, targets: list[int], body: bytes) -> None:
        broadcast = Broadcast(body)
        for number in targets:
            writer = self._writers.get(number)
            if writer is None:
                continue
            if writer.is_blocked:
                writer.keep_volatile(broadcast)
            else:
                writer.send_broadcast(broadcast)
        self._counts.payloads += len(targets)

    def _datagram(self, number: int, body: bytes) -> None:
        if (client := self._clients.get(number)) is not None:
            client.machine.allowance.bytes_factor = RELAY_BYTES_FACTOR
        writer = self._writers.get(number)
        if writer is not None and not writer.is_blocked:
            writer.send(unpack_trusted(body))
            self._counts.payloads += 1

    def _close(self, link: WorkerLink, number: int, closing: Closing) -> None:
        session = self._session_of(link, number)
        if session is not None:
            code = closing.code if CloseCode.NORMAL <= closing.code < 5000 else CloseCode.NORMAL
            session[0].close(CloseConnection(code, closing.reason[:100], send_goodbye=True))

    def expired(self, binding: Binding, requests: list[Pending], error: ClientError) -> None:
        """Answer these requests with an error; requests behind them can continue."""
        client = self._clients.get(binding.number)
        if client is None:
            return
        for kind, body, _ in requests:
            if kind == _HTTP:
                if client.http is not None:
                    client.http.refuse(error)
                continue
            message: Any = unpack(body)
            if kind in LOGINS:
                client.perform(client.machine.login_refused(self._loop.time()))
                message = message.get("message")
            if kind == RequestKind.REJECTED:
                client.writer.send(message)
            elif isinstance(message, dict):
                client.writer.send(replies.error_reply(message, error))
        client.process_soon()
