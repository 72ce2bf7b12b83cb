"""The asyncio protocol of one client connection: it performs what the connection's machine decides.

An error while handling one client's bytes closes that connection and no other. Reads are paused while the
client has unprocessed messages here, so that at most one read is kept.
"""

from __future__ import annotations

import asyncio
from math import inf
from typing import TYPE_CHECKING, Final, cast

from connserver import telemetry
from connserver.protocol.close_codes import CloseCode
from connserver.util.addresses import is_loopback
from gateway.admission import CountedClient
from gateway.connection import replies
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
from gateway.connection.input_frames import WAKE_BYTES
from gateway.connection.polled_client import PolledClient
from gateway.connection.states import ConnectionState

if TYPE_CHECKING:
    from gateway.server import Gateway

CLOSE_TIMEOUT_S: Final = 5.0
"""After its last message a client has this long to read it and to close the connection."""

ELSEWHERE: Final = CloseConnection(
    CloseCode.RECONNECT, "this gateway cannot serve now: connect to another one", send_goodbye=True
)
"""Sends a client away while `gateway.service` says so."""

UNREAD_SHARE: Final = 4
"""While more than a quarter of `unsent_bytes` is unread, no further requests of the client are processed."""

_BOUND = ConnectionState.BOUND  # looked up once: reading an enum member is slow in Python 3.11

log = telemetry.get_logger(__name__)
limited_log = telemetry.RateLimited(log, per_s=1.0, burst=20)


class ClientProtocol(PolledClient):
    """One client connection."""

    __slots__ = (
        "_abort_at",
        "_eof_received",
        "_next_check",
        "_reading",
        "_timer",
    )

    def __init__(self, gateway: Gateway) -> None:
        super().__init__(gateway)
        self._reading = True
        self._timer: asyncio.Handle | None = None
        self._abort_at = inf
        self._eof_received = False
        self._next_check = inf

    # --- asyncio ----------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Count the connection, and create its machine and framer."""
        gateway = self._gateway
        self._transport = cast(asyncio.Transport, transport)
        self.number = gateway.next_number()
        peer = transport.get_extra_info("peername")
        address = peer[0] if peer else "gone"
        self._counted = CountedClient(
            gateway.connection_counts,
            gateway.settings.trusted_proxies,
            address,
            self.number,
            proxy_protocol=gateway.settings.proxy_protocol,
        )
        now = gateway.loop.time()
        self.machine = ConnectionMachine(self.number, gateway.rules, now)
        self.machine.address = self._counted.address()
        own = transport.get_extra_info("sockname")
        self._framer = Framer(
            gateway.settings,
            client="" if self._counted.has_header else address,
            local=bool(own) and is_loopback(own[0]),
            problem=gateway.problem,
        )
        if not self._admitted(self._counted.admit()):
            return
        if gateway.refuses_clients:
            self.machine.refuse(ELSEWHERE)
        self._transport.set_write_buffer_limits(high=0)
        self._sent_at = now
        gateway.clients[self.number] = self
        self._check_at(now + min(gateway.rules.limits.login_ms, gateway.rules.keepalive_ms) / 1000)

    def data_received(self, data: bytes) -> None:
        try:
            self._received(data, self._gateway.loop.time())
        except Exception:
            self.failed("bytes from a client")

    def eof_received(self) -> bool:
        """The client sends nothing more. It still gets its replies."""
        self._eof_received = True
        if self.machine.is_closed:
            return False
        try:
            self._receive_end()
            self.process()
        except Exception:
            self.failed("the end of a client's bytes")
        return True

    def pause_writing(self) -> None:
        """The client reads more slowly than it is sent to."""
        self.is_blocked = True

    def resume_writing(self) -> None:
        """The kernel has taken everything: send the volatile values that were held back, and process requests
        again."""
        self.is_blocked = self._window is not None and self._window.is_full
        if self.machine.is_closed or self.is_blocked:
            return
        try:
            self._continue_answer()
            for message in self.latest.take():
                self.send(message)
            if self.machine.backlog or not self._reading:
                self.process()
        except Exception:
            self.failed("a client that reads again")

    def connection_lost(self, exc: Exception | None) -> None:
        gateway = self._gateway
        gateway.clients.pop(self.number, None)
        self.stop_polling()
        self._counted.release()
        self.machine.closed()
        self._drop_exchange()
        self._cancel_timer()
        gateway.disconnected(self)

    # --- receiving --------------------------------------------------------------------------------------

    def _received(self, data: bytes, now: float) -> None:
        machine, gateway = self.machine, self._gateway
        if machine.ignores_input:
            self.stop_polling()
            return
        self.received_at = now
        self._receive(data, now)
        had_only_inputs = self._process(now)
        if machine.uses_padding:
            # After a long read, a TLS record may be incomplete without the framer knowing.
            if had_only_inputs and len(data) < WAKE_BYTES and self._framer.pending_since is None:
                assert self.binding is not None
                if self.binding.cycle is not self._cycle:
                    self._poll_with(self.binding.cycle)
            else:
                self.stop_polling()
        since = self._framer.pending_since
        if since is not None:
            finish_by = min(since + gateway.rules.limits.message_ms / 1000, now + machine.waiting_s)
            if finish_by + STEP_S < self._next_check:
                self._check_at(finish_by)

    # --- processing -------------------------------------------------------------------------------------

    def process(self) -> None:
        """Continue with the received messages, after a reply or a pause."""
        self._cancel_timer()
        if self.machine.is_closed:
            return
        try:
            now = self._gateway.loop.time()
            if self._unfed and not (self.machine.backlog or self.machine.is_answering):
                self._feed_rest(now)
            self._process(now)
        except Exception:
            self.failed("a client's messages")

    def process_soon(self) -> None:
        """Call `process` in the next loop turn, unless it is scheduled already."""
        if self._timer is None:
            self._timer = self._gateway.loop.call_soon(self.process)

    def _process(self, now: float) -> bool:
        """Process the backlog. True if it consisted of inputs, and nothing else is left to do."""
        machine, gateway, binding = self.machine, self._gateway, self.binding
        if self.is_blocked and self._unsent > gateway.rules.limits.unsent_bytes // UNREAD_SHARE:
            self._set_reading(False, now)
            return False
        if self._timer is not None:
            # the client is over its rate: new messages wait until the pause ends
            self._set_reading(False, now)
            return False
        if (
            gateway.inputs.methods  # games without inputs skip this step
            and machine.state is _BOUND
            and machine.backlog
            and binding is not None
            and gateway.inputs.take(self, binding, now)
            and machine.allowance.bytes >= 0
            and self._reading
            and not (self._unfed or machine.ignores_input)
        ):
            return True
        in_flight = len(binding.pending) + len(binding.receipts) if binding is not None else 0
        effects = machine.process(gateway.rules, now, in_flight, gateway.worker_availability(binding))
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
        if self._unfed and not (machine.backlog or machine.is_answering):
            self.process_soon()
        reading = self._timer is None and not machine.backlog and not self._unfed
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
                        self.send(message)
                case AssignGroup():
                    self._gateway.assign_group(self, effect.group)
                case Pause():
                    self._timer = self._gateway.loop.call_later(effect.seconds, self.process)
                case ContinueSoon():
                    self.process_soon()
                case Answer():
                    self._answer(effect)
                case Deliver():
                    self._begin_delivery(effect)
                case Write():
                    self.flush()
                    self._write(effect.data)
                case CloseConnection():
                    self.close(effect)
                case SendKeepalive() if not self.is_blocked:
                    self.send(replies.KEEPALIVE)
                case SendPing() if not self._transport.get_write_buffer_size():
                    self.flush()
                    self._write(self._framer.ping())
                case AddressLimited():
                    self.report_limit(effect.setting)
                case TimeOutRequests():
                    self._gateway.time_out_requests(self)

    # --- sending ----------------------------------------------------------------------------------------

    def close(self, effect: CloseConnection) -> None:
        """Send what is queued and the reason, shut down the sending side, then wait for the client to
        close."""
        self.stop_polling()
        self._end_exchange(effect.reason)
        self.machine.closed()
        if self.binding is not None and self.binding.receipts:
            self._gateway.inputs.receipts.give_up(self, self.binding)
        if effect.send_goodbye and not self._framer.is_websocket:
            self.send(replies.goodbye(effect.code, effect.reason))
        self.flush()
        self.machine.encoding = None  # events that arrive for this client from now on are dropped
        self._choose_frames()
        self._write(self._framer.close(effect.code, effect.reason))
        if self._tls is not None:
            self._tls.close()
            self._write_raw(self._tls.outgoing)
        self._cancel_timer()
        self._gateway.disconnected(self)
        now = self._gateway.loop.time()
        self._abort_at = now + CLOSE_TIMEOUT_S
        self._check_at(self._abort_at)
        if self._eof_received:
            self._transport.close()
        elif not self._transport.is_closing():
            # closing with unread bytes would reset the connection, and the client would lose the last
            # messages
            self._set_reading(True, now)
            self._transport.write_eof()

    def leave(self, closing: CloseConnection, *, at_once: bool) -> None:
        """Receive nothing more, and close like this once everything received is answered.

        `at_once`: do not wait for answers. The client gets them after it has resumed its session.
        """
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

    def abort(self) -> None:
        self._transport.abort()

    # --- deadlines and timers ---------------------------------------------------------------------------

    def check_deadlines(self, now: float) -> None:
        """A deadline that was set for this client has passed: do what is due, and set the next one."""
        if now + STEP_S < self._next_check:
            return
        if self.machine.is_closed:
            if now >= self._abort_at:
                self._transport.abort()
            elif self._abort_at < inf:
                self._check_at(self._abort_at)
            return
        binding = self.binding
        effects, next_check = self.machine.check_deadlines(
            self._gateway.rules,
            now,
            unfinished=self._framer.pending_since if self._reading else None,
            oldest=binding.oldest_since if binding is not None else inf,
            sent=self._sent_at,
            received=self.received_at if self._reading and self._framer.is_websocket else None,
            refusal=self._framer.unfinished,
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
        """The client is logged in."""
        self.machine.bound()
        if self.binding is not None:
            self.binding.bound_at = self._gateway.loop.time()
        self._choose_frames()
        self._framer.message_limit = self._gateway.rules.limits.message_bytes
