"""The receiving half of a client connection: puts the messages in received bytes into the machine's backlog.

It decrypts TLS, and counts the client for its address as soon as that is known.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from connserver import telemetry
from connserver.limits import LOGIN_LIMIT, NEW_USER_LIMIT
from connserver.protocol.model import Message
from connserver.util.addresses import is_limited
from gateway.address_advice import report_limit, report_local_proxy
from gateway.admission import Admission, CountedClient
from gateway.connection.client_writer import ClientWriter
from gateway.connection.connection_machine import HALF_CLOSED, overloaded
from gateway.connection.effects import ConnectionEffect
from gateway.connection.forwarded import clients, unlisted
from gateway.connection.framer import Framer
from gateway.connection.frames import (
    Asked,
    Asking,
    Close,
    Detected,
    ForwardedFor,
    FrameEvent,
    Frames,
    Misconfigured,
    Pong,
    ProxiedPeer,
    Refuse,
    Send,
    StartTls,
)
from gateway.connection.states import ConnectionState
from gateway.connection.tls import TlsChannel

if TYPE_CHECKING:
    from websockets.datastructures import Headers

    from gateway.server import Gateway

SLICE_BYTES: Final = 4_096
"""Bytes of a WebSocket processed at once: they can hold hundreds of empty frames, each of which takes
time."""

limited_log = telemetry.RateLimited(telemetry.get_logger(__name__), per_s=1.0, burst=20)


class ClientReader(ClientWriter):
    """Receives from one client. `_unfed`: received bytes for the next turns. Those that follow an HTTP
    request stay there until it is answered, so that nothing they cause is written into its response."""

    __slots__ = ("_counted", "_is_unlisted_proxy", "_unfed")

    _counted: CountedClient

    def __init__(self, gateway: Gateway) -> None:
        super().__init__(gateway)
        self._unfed = b""
        self._is_unlisted_proxy = False

    def perform(self, effects: list[ConnectionEffect]) -> None:
        """Perform the effects of the connection's machine."""
        raise NotImplementedError

    def address_of(self, headers: Headers) -> str:
        """The address of the client that sent an HTTP request with these headers."""
        self._read_address(clients(headers))
        return self.machine.address

    def _read_address(self, forwarded_for: Sequence[Sequence[str]]) -> None:
        self.machine.address = self._counted.address(forwarded_for)
        self._is_unlisted_proxy = self._counted.is_unlisted_proxy(forwarded_for)
        if self._is_unlisted_proxy and not is_limited(self.machine.address):
            report_local_proxy()

    def report_limit(self, setting: str) -> None:
        """This client was refused because of a per-address limit."""
        problems, now = self._gateway.connection_problems, self._gateway.loop.time()
        report_limit(problems, setting, self.machine.address, now, is_unlisted_proxy=self._is_unlisted_proxy)

    def check_http_login(self) -> None:
        """Raise a ClientError if the address of an HTTP request with credentials may not try any now."""
        rules = self._gateway.rules
        if (limited := rules.logins.refusal(self.machine.address, rules.wall())) is not None:
            self.report_limit(LOGIN_LIMIT)
            raise limited

    def count_http_login(self, reply: Message) -> None:
        """Count an HTTP request as a login if its credentials were wrong. Servers send many right ones."""
        rules = self._gateway.rules
        if reply.get("error") == "unauthorized":
            rules.logins.count(self.machine.address, rules.wall())
        elif reply.get("code") == NEW_USER_LIMIT:
            self.report_limit(NEW_USER_LIMIT)

    def _receive(self, data: bytes, now: float) -> None:
        """Bytes have arrived."""
        self.machine.allowance.bytes -= len(data)
        if self._tls is not None:
            data = self._decrypted(data)
        if len(data) > SLICE_BYTES or self._unfed or self.machine.is_answering:
            data = self._slice(data)
        if data:
            self._feed(data, now)
        if self._tls is not None:
            self._notice_tls_end()

    def _feed_rest(self, now: float) -> None:
        data, self._unfed = self._unfed[:SLICE_BYTES], self._unfed[SLICE_BYTES:]
        if not self.machine.ignores_input:
            self._feed(data, now)
        self._notice_tls_end()

    def _notice_tls_end(self) -> None:
        if self._tls is not None and self._tls.ended and not self._unfed:
            self.machine.backlog.append(HALF_CLOSED)

    def _feed(self, data: bytes, now: float) -> None:
        backlog = self.machine.backlog
        payloads = self._framer.messages(data, now)
        if payloads is not None:
            backlog += payloads if self._window is None else self._has_read(payloads)
            return
        for event in self._framer.feed(data, now):
            if type(event) is Frames:
                backlog += event.payloads if self._window is None else self._has_read(event.payloads)
            else:
                self._handle_event(event, now)
                if self.machine.is_closed:
                    return

    def _slice(self, data: bytes) -> bytes:
        """The part of the received bytes to process in this turn."""
        if self._unfed or self.machine.is_answering:
            self._unfed += data
            return b""
        if self.machine.encoding is not None and not self._framer.is_websocket:
            return data
        self._unfed = data[SLICE_BYTES:]
        return data[:SLICE_BYTES]

    def _handle_event(self, event: FrameEvent, now: float) -> None:
        match event:
            case Detected():
                if not self._admitted(self._counted.settle()):
                    return
                if self.machine.state is ConnectionState.HTTP:
                    self._gateway.http.connections.discard(self.number)
                    self.machine.answered(now)
                self.perform(self.machine.detected(event.encoding))
            case Send() if not self.machine.backlog:
                self.flush()
                self._write(event.data)
            case Asking():
                self.machine.asks()
                self._gateway.http.connections.add(self.number)
            case Asked():
                self._unfed = event.exchange.following + self._unfed
                self.machine.backlog.append(event)
            case Send() | Refuse() | Close():
                self._choose_frames()  # after a close frame there are no others
                self.machine.backlog.append(event)
            case ProxiedPeer():
                self._admitted(self._counted.proxied(event.address))
                self.machine.address = self._counted.address()
            case StartTls():
                self._start_tls(event.received, now)
            case Misconfigured():
                self._gateway.connection_problems.add(event.origin, event.advice, now)
            case ForwardedFor():
                self._admitted(self._counted.forwarded(event.clients))
                self._read_address(event.clients)
                if proxy := self._counted.crowded_proxy(event.clients):
                    self._gateway.connection_problems.add("", unlisted(proxy), now)
            case Pong():
                pass

    def _receive_end(self) -> None:
        """The client sends nothing more."""
        self.machine.backlog.extend(
            event for event in self._framer.end() if isinstance(event, (Refuse, Close))
        )
        self.machine.backlog.append(HALF_CLOSED)

    def _admitted(self, entry: Admission) -> bool:
        """Do what was decided about this connection; whether it continues."""
        if entry is Admission.DROPPED:
            self.machine.closed()
            self._transport.abort()
            return False
        if entry is not Admission.ADMITTED:
            error = overloaded("this gateway has too many connections, in total or from this address")
            self.machine.refuse(error, but_resumes=entry is Admission.RESUMES)
        return True

    def _start_tls(self, received: bytes, now: float) -> None:
        context = self._gateway.tls_context
        assert context is not None, "the framer detects TLS only where it is configured"
        self._tls = TlsChannel(context)
        received, self._unfed = received + self._unfed, b""
        self._framer = Framer(self._gateway.settings, secure=True, problem=self._gateway.problem)
        plain = self._decrypted(received)
        if plain:
            self._feed(plain, now)

    def _decrypted(self, data: bytes) -> bytes:
        assert self._tls is not None
        try:
            plain = self._tls.receive(data)
        except ssl.SSLError as error:
            limited_log.info(
                "tls.refused", connection=self.number, reason=error.reason or type(error).__name__
            )
            self._write_raw(self._tls.outgoing)
            self._transport.close()
            return b""
        self._write_raw(self._tls.outgoing)
        return plain
