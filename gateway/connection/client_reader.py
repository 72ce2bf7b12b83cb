"""The receiving half of a client connection: turns bytes into messages."""

from __future__ import annotations

import asyncio
import ssl
from typing import Final, Protocol

from connserver import telemetry
from gateway.connection.client_address import ClientAddress
from gateway.connection.client_writer import ClientWriter
from gateway.connection.connection_machine import HALF_CLOSED, ConnectionMachine
from gateway.connection.effects import ConnectionEffect
from gateway.connection.framer import Framer
from gateway.connection.frames import (
    Close,
    Detected,
    ForwardedFor,
    FrameEvent,
    Frames,
    Misconfigured,
    Pong,
    ProxiedPeer,
    Refuse,
    RequestReceived,
    RequestStarted,
    Send,
    StartTls,
)
from gateway.connection.states import ConnectionState
from gateway.connection.tls import TlsChannel
from gateway.connection_problems import ConnectionProblems
lazy from gateway.http_service import HttpService

SLICE_BYTES: Final = 4_096
"""Bytes of a WebSocket processed per event loop iteration. They can hold hundreds of empty frames, each of
which takes time.
"""

limited_log = telemetry.RateLimited(telemetry.get_logger(__name__), per_s=1.0, burst=20)


class ReaderHost(Protocol):
    """What a reader needs from the gateway."""

    connection_problems: ConnectionProblems
    http: HttpService

    @property
    def tls_context(self) -> ssl.SSLContext | None:
        """The TLS context for new connections."""

    @property
    def problem(self) -> str:
        """Why the health check fails, or an empty string."""


class ReaderOwner(Protocol):
    """What a reader needs from its connection."""

    def perform(self, effects: list[ConnectionEffect]) -> None:
        """Perform effects of the connection's state machine."""


class ClientReader:
    """Decrypts and frames the bytes of one client, and appends the messages to `machine.backlog`.

    `buffered` holds received bytes for later event loop iterations. Bytes that follow an HTTP request stay
    there until it is answered, so that nothing they cause is written into the middle of its response.
    """

    __slots__ = (
        "_address",
        "_framer",
        "_gateway",
        "_machine",
        "_owner",
        "_tls",
        "_transport",
        "_writer",
        "buffered",
    )

    def __init__(
        self,
        gateway: ReaderHost,
        owner: ReaderOwner,
        transport: asyncio.Transport,
        machine: ConnectionMachine,
        framer: Framer,
        writer: ClientWriter,
        address: ClientAddress,
    ) -> None:
        self._gateway = gateway
        self._owner = owner
        self._transport = transport
        self._machine = machine
        self._framer = framer
        self._writer = writer
        self._address = address
        self._tls: TlsChannel | None = None
        self.buffered = b""

    def receive(self, data: bytes, now: float) -> None:
        """Handle bytes from the socket."""
        self._machine.allowance.bytes -= len(data)
        if self._tls is not None:
            data = self._decrypt(data)
        if len(data) > SLICE_BYTES or self.buffered or self._machine.is_answering:
            data = self._slice(data)
        if data:
            self._feed(data, now)
        if self._tls is not None:
            self._check_tls_eof()

    def feed_buffered(self, now: float) -> None:
        """Handle the next slice of `buffered`."""
        data = self.buffered[:SLICE_BYTES]
        self.buffered = self.buffered[SLICE_BYTES:]
        if not self._machine.ignores_input:
            self._feed(data, now)
        self._check_tls_eof()

    def receive_acks(self, data: bytes, now: float) -> bool:
        """Handle only the flow control acknowledgements of a closing connection. True: wait for more.

        Nothing paces such a connection, so the wait also ends if the client sends too much.
        """
        assert self._writer.window is not None
        self._machine.allowance.bytes -= len(data)
        if self._machine.allowance.bytes < 0 or len(self.buffered) + len(data) > 4 * SLICE_BYTES:
            return False
        if data and self._tls is not None:
            data = self._decrypt(data)
        data = self.buffered + data
        self.buffered = b""
        if data:
            for event in self._framer.feed(data, now):
                if type(event) is Frames:
                    self._writer.take_acks(event.payloads)
        return self._writer.window.is_full and self._framer.takes_frames

    def _check_tls_eof(self) -> None:
        if self._tls is not None and self._tls.ended and not self.buffered:
            self._machine.backlog.append(HALF_CLOSED)

    def _feed(self, data: bytes, now: float) -> None:
        backlog = self._machine.backlog
        payloads = self._framer.messages(data, now)
        if payloads is not None:
            backlog += payloads if self._writer.window is None else self._writer.take_acks(payloads)
            return
        for event in self._framer.feed(data, now):
            if type(event) is Frames:
                payloads = event.payloads
                backlog += payloads if self._writer.window is None else self._writer.take_acks(payloads)
            else:
                self._handle_event(event, now)
                if self._machine.is_closed:
                    return

    def _slice(self, data: bytes) -> bytes:
        """Return the bytes to process in this iteration, and buffer the rest."""
        if self.buffered or self._machine.is_answering:
            self.buffered += data
            return b""
        if self._machine.encoding is not None and not self._framer.is_websocket:
            return data
        self.buffered = data[SLICE_BYTES:]
        return data[:SLICE_BYTES]

    def _handle_event(self, event: FrameEvent, now: float) -> None:
        match event:
            case Detected():
                if not self._address.settle():
                    return
                if self._machine.state is ConnectionState.HTTP:
                    self._gateway.http.connections.discard(self._machine.number)
                if self._framer.is_websocket:
                    # On a slow line, the handshakes would use up the time for the login.
                    self._machine.answered(now)
                self._owner.perform(self._machine.detected(event.encoding))
            case Send() if not self._machine.backlog:
                self._writer.flush()
                self._writer.write(event.data)
            case RequestStarted():
                self._machine.request_started()
                self._gateway.http.connections.add(self._machine.number)
            case RequestReceived():
                self.buffered = event.exchange.following + self.buffered
                self._machine.backlog.append(event)
            case Send() | Refuse() | Close():
                self._writer.choose_frames()  # no frame may follow a close frame
                self._machine.backlog.append(event)
            case ProxiedPeer():
                self._address.on_proxy_header(event.address)
            case StartTls():
                self._start_tls(event.received, now)
            case Misconfigured():
                self._gateway.connection_problems.add(event.origin, event.advice, now)
            case ForwardedFor():
                self._address.on_websocket_request(event.clients, now)
            case Pong():
                pass

    def receive_eof(self) -> None:
        """Handle the end of the client's stream."""
        self._machine.backlog.extend(
            event for event in self._framer.end() if isinstance(event, (Refuse, Close))
        )
        self._machine.backlog.append(HALF_CLOSED)

    def _start_tls(self, received: bytes, now: float) -> None:
        context = self._gateway.tls_context
        assert context is not None, "the framer detects TLS only where it is configured"
        self._tls = TlsChannel(context)
        received = received + self.buffered
        self.buffered = b""
        self._writer.start_tls(self._tls)
        self._framer.start_tls(self._gateway.problem)
        plain = self._decrypt(received)
        if plain:
            self._feed(plain, now)

    def _decrypt(self, data: bytes) -> bytes:
        assert self._tls is not None
        try:
            plain = self._tls.receive(data)
        except ssl.SSLError as error:
            limited_log.info(
                "tls.refused", connection=self._machine.number, reason=error.reason or type(error).__name__
            )
            self._writer.write_raw(self._tls.outgoing)
            self._transport.close()
            return b""
        self._writer.write_raw(self._tls.outgoing)
        return plain
