"""The asyncio protocol of one client connection: it performs the effects of the connection's state machine.

An error while handling one client's bytes closes that connection and no other. Reads are paused while the
client has unprocessed messages here, so that at most one read is kept.

The socket of a client that streams inputs is polled once per tick. It stays registered with the event loop,
but with a receive low-water mark of WAKE_BYTES. Inputs stay below the mark and are read by `poll`. The client
pads anything urgent to exceed it, so that arrives through the transport as usual, as does end of file.
"""

from __future__ import annotations

import asyncio
import os
import traceback
import weakref
from math import inf
from typing import TYPE_CHECKING, Final, cast

from connserver import telemetry
from connserver.protocol.close_codes import CloseCode
from connserver.system import set_receive_low_water
from connserver.util.addresses import is_loopback
from gateway.admission import CountedClient
from gateway.binding import Binding
from gateway.connection import replies
from gateway.connection.client_address import ClientAddress
from gateway.connection.client_reader import ClientReader
from gateway.connection.client_writer import ClientWriter
from gateway.connection.connection_machine import ConnectionMachine
from gateway.connection.deadlines import STEP_S
from gateway.connection.effects import (
    AddressLimited,
    Answer,
    AssignGroup,
    CloseConnection,
    ConnectionEffect,
    ContinueSoon,
    Deliver,
    Forward,
    ForwardInput,
    Pause,
    SendKeepalive,
    SendMessages,
    SendPing,
    TimeOutRequests,
    Write,
)
from gateway.connection.framer import Framer
from gateway.connection.http_client import HttpClient
from gateway.connection.input_frames import WAKE_BYTES
from gateway.connection.states import ConnectionState
from gateway.input_schedule import SILENCE_S, Cycle

if TYPE_CHECKING:
    from gateway.server import Gateway

CLOSE_TIMEOUT_S: Final = 5.0
"""After its last message a client has this long to read it and to close the connection."""

FINAL_CLOSES: Final = (CloseCode.KICKED, CloseCode.REPLACED)
"""After these a client does not resume, so it would never get the messages that it has missed."""

ELSEWHERE: Final = CloseConnection(
    CloseCode.RECONNECT, "this gateway is unavailable: connect to another one", send_goodbye=True
)
"""Tells a client to use another gateway while this one is not serving (see `gateway.service`)."""

UNREAD_SHARE: Final = 4
"""A client's requests are not processed while more than a quarter of `unsent_bytes` is unread."""

_BOUND = ConnectionState.BOUND  # looked up once, for the message path

log = telemetry.get_logger(__name__)
limited_log = telemetry.RateLimited(log, per_s=1.0, burst=20)


class ClientProtocol(asyncio.Protocol):
    """One client connection. It decides when the socket is read and when received messages are processed.

    `binding` is set once a request has been forwarded to a worker, and `http` once the client has sent an
    HTTP request. `received_at` is the time of the last read.
    """

    __slots__ = (
        "__weakref__",
        "_abort_at",
        "_cycle",
        "_deferred_close",
        "_descriptor",
        "_eof_received",
        "_framer",
        "_gateway",
        "_is_dev_page",
        "_needs_tls",
        "_next_check",
        "_reader",
        "_reading",
        "_timer",
        "_transport",
        "address",
        "binding",
        "http",
        "machine",
        "number",
        "received_at",
        "writer",
    )

    def __init__(self, gateway: Gateway, *, needs_tls: bool = False, is_dev_page: bool = False) -> None:
        self._gateway = gateway
        self._needs_tls = needs_tls
        self._is_dev_page = is_dev_page
        self.number = 0
        self.binding: Binding | None = None
        self.http: HttpClient | None = None
        self.received_at = 0.0
        self._cycle: Cycle | None = None
        """The cycle that polls the socket, if any."""
        self._descriptor = -1
        """The socket's file descriptor. It is valid only while `_cycle` is set."""
        self._reading = True
        self._timer: asyncio.Handle | None = None
        """The scheduled call of `process`. Until it runs, new messages wait."""
        self._abort_at = inf
        """When a closing connection stops waiting for its client; inf until `close`."""
        self._deferred_close: CloseConnection | None = None
        """The close that waits for the messages which the client's flow control window holds back."""
        self._eof_received = False
        self._next_check = inf
        """When `check_deadlines` is due. It ignores earlier calls, which are for replaced deadlines."""

    # --- asyncio ----------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Count the connection, and create its machine and framer."""
        gateway = self._gateway
        transport = self._transport = cast(asyncio.Transport, transport)
        self.number = gateway.next_number()
        peer = transport.get_extra_info("peername")
        address = peer[0] if peer else "gone"
        settings = gateway.settings.for_dev_page() if self._is_dev_page else gateway.settings
        counted = CountedClient(
            gateway.connection_counts,
            settings.trusted_proxies,
            address,
            self.number,
            proxy_protocol=settings.proxy_protocol,
        )
        now = gateway.loop.time()
        local_address = transport.get_extra_info("sockname")
        framer = self._framer = Framer(
            settings,
            client="" if counted.has_header else address,
            local=bool(local_address) and is_loopback(local_address[0]),
            problem=gateway.problem,
            needs_tls=self._needs_tls,
        )
        machine = self.machine = ConnectionMachine(self.number, gateway.context, now)
        # A weak reference avoids a cycle, so a closed connection is freed without the garbage collector.
        owner = weakref.proxy(self)
        self.address = ClientAddress(gateway, transport, machine, counted)
        self.writer = ClientWriter(gateway, owner, transport, machine, framer, now)
        self._reader = ClientReader(gateway, owner, transport, machine, framer, self.writer, self.address)
        if not self.address.admit():
            return
        if gateway.refuses_clients:
            self.machine.refuse(ELSEWHERE)
        self._transport.set_write_buffer_limits(high=0)
        gateway.clients[self.number] = self
        gateway.writers[self.number] = self.writer
        self._check_at(now + min(gateway.context.limits.login_ms, gateway.context.keepalive_ms) / 1000)

    def data_received(self, data: bytes) -> None:
        try:
            self._received(data, self._gateway.loop.time())
        except Exception:
            self.failed("bytes from a client")

    def eof_received(self) -> bool:
        """Handle a half-close. The client still gets its replies."""
        self._eof_received = True
        if self.machine.is_closed:
            return False
        try:
            self._reader.receive_eof()
            self.process()
        except Exception:
            self.failed("the end of a client's bytes")
        return True

    def pause_writing(self) -> None:
        """Apply backpressure, because the client reads too slowly."""
        self.writer.is_blocked = True

    def resume_writing(self) -> None:
        """Send the volatile values that were held back during backpressure, and resume processing
        requests.
        """
        self.writer.is_blocked = self.writer.window is not None and self.writer.window.is_full
        if self.machine.is_closed or self.writer.is_blocked:
            return
        try:
            if self.http is not None:
                self.http.continue_answer()
            for message in self.writer.latest.take():
                self.writer.send(message)
            if self.machine.backlog or not self._reading:
                self.process()
        except Exception:
            self.failed("a client that reads again")

    def connection_lost(self, exc: Exception | None) -> None:
        gateway = self._gateway
        gateway.clients.pop(self.number, None)
        gateway.writers.pop(self.number, None)
        self.stop_polling()
        self.address.release()
        self.machine.closed()
        if self.http is not None:
            self.http.drop_exchange()
            self.http = None
        self._cancel_timer()
        gateway.disconnected(self)

    # --- receiving --------------------------------------------------------------------------------------

    def _received(self, data: bytes, now: float) -> None:
        machine = self.machine
        if machine.ignores_input:
            self.stop_polling()
            if self._deferred_close is not None:
                keeps_waiting = self._reader.receive_acks(data, now)
                if not keeps_waiting:
                    self.close(self._deferred_close)
            return
        is_streaming = now - self.received_at < SILENCE_S
        self.received_at = now
        self._reader.receive(data, now)
        had_only_inputs = self._process(now)
        if machine.uses_padding:
            # After a long read, a TLS record may be incomplete without the framer knowing.
            if had_only_inputs and len(data) < WAKE_BYTES and self._framer.pending_since is None:
                assert self.binding is not None
                # Start polling only if inputs are frequent. A polled socket follows its latest input's cycle.
                if self.binding.cycle is not self._cycle and (is_streaming or self._cycle is not None):
                    self._poll_with(self.binding.cycle)
            else:
                self.stop_polling()
        if self._framer.pending_since is not None:
            since = self._framer.pending_since
            finish_by = min(since + self._gateway.context.limits.message_ms / 1000, now + machine.waiting_s)
            if finish_by + STEP_S < self._next_check:
                self._check_at(finish_by)

    # --- polling ----------------------------------------------------------------------------------------
    # Invariant: a polled connection is logged in and not paused. It has no backlog and no partial message,
    # whose remainder would be too short to wake the gateway.

    def _poll_with(self, cycle: Cycle | None) -> None:
        """Have this cycle poll the socket from now on. None stops polling."""
        if cycle is None:
            self.stop_polling()
            return
        if self._cycle is not None:
            del self._cycle.sockets[self]
        else:
            sock = self._transport.get_extra_info("socket")
            if sock is None or not set_receive_low_water(sock, WAKE_BYTES):
                self.machine.uses_padding = False
                return
            self._descriptor = sock.fileno()
        self._cycle = cycle
        cycle.sockets[self] = None

    def stop_polling(self) -> None:
        """Let every byte wake the gateway again, including those that have already arrived."""
        if self._cycle is None:
            return
        del self._cycle.sockets[self]
        self._cycle = None
        if not self._transport.is_closing():
            set_receive_low_water(self._transport.get_extra_info("socket"), 1)

    def poll(self) -> bytes | None:
        """Read what has arrived, if anything."""
        # The connection may have been paused or closed since this round began, and a new connection may
        # already have reused its descriptor.
        if self._cycle is None or self._transport.is_closing():
            return None
        try:
            return os.read(self._descriptor, WAKE_BYTES)
        except BlockingIOError:
            return None
        except OSError:
            self._transport.abort()
            return None

    def polled(self, data: bytes, now: float) -> None:
        """Process what `poll` has returned."""
        try:
            machine = self.machine
            binding = self.binding
            if not data or binding is None or machine.ignores_input:
                self.stop_polling()  # the transport reads the end of a stream again, and reports it
                return
            writer = self.writer
            payloads = None
            if writer.is_direct and not writer.is_blocked:
                payloads = self._framer.messages(data, now)
            if payloads is None:
                self._received(data, now)
                return
            # A shortcut for nearly all reads: the invariant makes most steps of `_received` unnecessary.
            self.received_at = now
            machine.allowance.bytes -= len(data)
            machine.backlog += payloads
            had_only_inputs = self._gateway.inputs.take(self, binding, now)
            if (
                not had_only_inputs
                or binding.cycle is not self._cycle  # another cycle must poll the socket, or none
                or machine.allowance.bytes < 0  # the client is over its rate
                or self._framer.pending_since is not None  # a message is incomplete
            ):
                self._received(b"", now)
        except Exception:
            self.failed("bytes from a client")

    # --- processing -------------------------------------------------------------------------------------

    def process(self) -> None:
        """Continue with the received messages, after a reply or a pause."""
        self._cancel_timer()
        if self.machine.is_closed:
            return
        try:
            now = self._gateway.loop.time()
            if self._reader.buffered and not (self.machine.backlog or self.machine.is_answering):
                self._reader.feed_buffered(now)
            self._process(now)
        except Exception:
            self.failed("a client's messages")

    def process_soon(self) -> None:
        """Call `process` in the next loop turn, unless it is scheduled already."""
        if self._timer is None:
            self._timer = self._gateway.loop.call_soon(self.process)

    def _process(self, now: float) -> bool:
        """Process the backlog. True if it consisted of inputs, and nothing else is left to do."""
        machine = self.machine
        gateway = self._gateway
        binding = self.binding
        if (
            self.writer.is_blocked
            and self.writer.unsent_bytes > gateway.context.limits.unsent_bytes // UNREAD_SHARE
        ):
            self._set_reading(False, now)
            return False
        if self._timer is not None:
            # the client is over its rate: new messages wait until the pause ends
            self._set_reading(False, now)
            return False
        # Games without input methods skip this step.
        if gateway.inputs.methods and machine.state is _BOUND and machine.backlog and binding is not None:
            had_only_inputs = gateway.inputs.take(self, binding, now)
            needs_machine = machine.allowance.bytes < 0 or machine.ignores_input  # to pause, or to close
            if had_only_inputs and not needs_machine and self._reading and not self._reader.buffered:
                return True
        in_flight = len(binding.pending) + len(binding.receipts) if binding is not None else 0
        effects = machine.process(gateway.context, now, in_flight, gateway.worker_availability(binding))
        if len(effects) == 1 and type(effects[0]) is Forward and effects[0].items:
            gateway.forward(self, effects[0].items)
        else:
            self.perform(effects)
            if machine.is_closed:
                return False
        if (
            self._next_check > now + machine.waiting_s + STEP_S
            and self.binding is not None
            and self.binding.pending
        ):
            # the next check may be many minutes away, as it was set for a keepalive
            self._check_at(now + machine.waiting_s)
        if self._reader.buffered:
            if not (machine.backlog or machine.is_answering):
                self.process_soon()
            reading = False
        else:
            reading = self._timer is None and not machine.backlog
        if reading != self._reading:
            self._set_reading(reading, now)
        return False

    def _set_reading(self, reading: bool, now: float) -> None:
        if reading == self._reading or self._transport.is_closing():
            return
        self._reading = reading
        if not reading:
            self.stop_polling()
            self._transport.pause_reading()
            return
        self._transport.resume_reading()
        self.received_at = now  # what the client sent meanwhile is read only now
        if self._framer.pending_since is not None:
            # the gateway has paused reading, so this time does not count against the client
            self._framer.pending_since = now

    def perform(self, effects: list[ConnectionEffect]) -> None:
        """Perform the effects of the connection's machine."""
        for effect in effects:
            match effect:
                case Forward():
                    if effect.items:  # else all messages were answered here
                        self._gateway.forward(self, effect.items)
                case ForwardInput() if self.binding is not None:
                    self._gateway.inputs.forward(self.binding, effect.frame, effect.payload)
                case SendMessages():
                    for message in effect.messages:
                        self.writer.send(message)
                case AssignGroup():
                    self._gateway.assign_group(self, effect.group)
                case Pause():
                    self._timer = self._gateway.loop.call_later(effect.seconds, self.process)
                case ContinueSoon():
                    self.process_soon()
                case Answer():
                    if self.http is None:
                        self.http = HttpClient(self._gateway, self, self._framer)
                    self.http.answer(effect)
                case Deliver():
                    self.writer.begin_delivery(effect)
                case Write():
                    self.writer.flush()
                    self.writer.write(effect.data)
                case CloseConnection():
                    self.close(effect)
                case SendKeepalive() if not self.writer.is_blocked:
                    self.writer.send(replies.LOGIN_WAITING if effect.is_in_line else replies.KEEPALIVE)
                case SendPing() if not self._transport.get_write_buffer_size():
                    self.writer.flush()
                    self.writer.write(self._framer.ping())
                case AddressLimited():
                    self.address.report_limit(effect.setting)
                case TimeOutRequests():
                    self._gateway.time_out_requests(self)

    # --- closing ----------------------------------------------------------------------------------------

    def close(self, effect: CloseConnection) -> None:
        """Send what is queued and the reason, shut down the sending side, then wait for the client to
        close. One of FINAL_CLOSES first waits up to CLOSE_TIMEOUT_S for room in the client's window.
        """
        can_wait = effect.code in FINAL_CLOSES and not (self.machine.ignores_input or self._eof_received)
        self.stop_polling()
        if self.http is not None:
            self.http.end_exchange(effect.reason)
        self.machine.closed()
        if self.binding is not None and self.binding.receipts:
            self._gateway.inputs.receipts.give_up(self, self.binding)
        self._cancel_timer()
        self._gateway.disconnected(self)
        now = self._gateway.loop.time()
        self._abort_at = now + CLOSE_TIMEOUT_S
        self._check_at(self._abort_at)
        must_wait = False
        if can_wait and self.writer.window is not None:
            must_wait = self._reader.receive_acks(b"", now)
        if must_wait:
            self._deferred_close = effect
            self._gateway.writers.pop(self.number, None)  # no further broadcasts
            self._set_reading(True, now)
            return
        self._deferred_close = None
        self.writer.close(effect)
        if self._eof_received:
            self._transport.close()
        elif not self._transport.is_closing():
            # closing with unread bytes would reset the connection, and the client would lose the last
            # messages
            self._set_reading(True, now)
            self._transport.write_eof()

    def leave(self, closing: CloseConnection, *, at_once: bool) -> None:
        """Stop receiving, and close with `closing` once every received message is answered.

        With `at_once`, close without waiting. The client gets the replies after it has resumed its session.
        """
        if self._deferred_close is not None:  # the gateway may stop before that wait would end
            self.close(self._deferred_close)
        if self.machine.is_closed:
            return
        try:
            if at_once:
                self.close(closing)
            else:
                self.machine.drain(closing)
                self.process()
        except Exception:
            self.failed("a client that must connect again")

    @property
    def has_sent_all(self) -> bool:
        """Whether the connection is closed here, and the kernel has its last bytes."""
        is_closed = self.machine.is_closed and self._deferred_close is None
        return is_closed and not self._transport.get_write_buffer_size()

    def abort(self) -> None:
        """Close the connection immediately, and discard unsent data."""
        self._transport.abort()

    def failed(self, what: str) -> None:
        """Abort the connection after an internal error while handling `what`, and log the traceback."""
        limited_log.error(
            "client.failed", connection=self.number, what=what, traceback=traceback.format_exc()
        )
        self._gateway.counts.failed += 1
        self._transport.abort()

    # --- deadlines and timers ---------------------------------------------------------------------------

    def check_deadlines(self, now: float) -> None:
        """Handle the deadlines that have passed, and schedule the next check."""
        if now + STEP_S < self._next_check:
            return  # `Deadlines` cannot cancel, so it also reports a deadline that has been replaced
        if self.machine.is_closed:
            if now < self._abort_at:
                if self._abort_at < inf:
                    self._check_at(self._abort_at)
            elif self._deferred_close is not None:
                # The client's window has stayed full. Close without the messages that it holds back.
                self.close(self._deferred_close)
            else:
                self._transport.abort()  # the client has not closed its side within CLOSE_TIMEOUT_S
            return
        binding = self.binding
        # While the gateway has paused reading, a partial message or silence is not the client's fault.
        partial_since = self._framer.pending_since if self._reading else None
        must_answer_pings = self._reading and self._framer.is_websocket
        effects, next_check = self.machine.check_deadlines(
            self._gateway.context,
            now,
            unfinished=partial_since,
            oldest=binding.oldest_since if binding is not None else inf,
            sent=self.writer.sent_at,
            received=self.received_at if must_answer_pings else None,
            refusal=self._framer.unfinished,
            is_served=self._gateway.is_served(binding, now),
        )
        self.perform(effects)
        if not self.machine.is_closed:
            self._check_at(next_check)

    def _check_at(self, when: float) -> None:
        self._next_check = when
        self._gateway.deadlines.add(self.number, when)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def bound(self) -> None:
        """Record that the client has logged in, and lift the size limit that applies before login."""
        self.machine.bound()
        if self.binding is not None:
            self.binding.bound_at = self._gateway.loop.time()
        self.writer.choose_frames()
        self._framer.message_limit = self._gateway.context.limits.message_bytes
