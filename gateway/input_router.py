"""Routes inputs to the groups of their rooms.

An input goes into the batch of the link to its room's group as the bytes that the client sent. It is dropped
if that link is not open or its worker is behind. A call without an `id` to a method that accepts inputs is
converted to an input where that is safe, and otherwise takes the route of all calls.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec

from connserver.cluster.messages import RequestKind
from connserver.cluster.messages.inputs import InputFrame, InputMethods
from connserver.errors import ClientError
from connserver.limits import ROOM_NAME_CHARS
from connserver.protocol.encodings import Encoding
from connserver.protocol.ids import named_id
from connserver.protocol.names import composed
from connserver.protocol.packing import reusable_packer
from gateway.binding import Binding
from gateway.connection.before_login import GatewayContext
from gateway.connection.connection_machine import FRAMES_PER_TURN
from gateway.connection.input_frames import DECODE_ERRORS, FORMATS, MAX_INPUT_BYTES, FrameFormat
from gateway.connection.reading import read_message
from gateway.input_schedule import InputSchedule
from gateway.receipts import PendingReceipts
from gateway.worker_link import WorkerLink
lazy from gateway.connection.client_protocol import ClientProtocol

MAX_CACHED_ROOMS: Final = 16_384
"""The cache of routes starts over at this size, because clients can invent room names."""

REFILL_S: Final = 0.25
"""Interval at which the token buckets of a client that sends only inputs are refilled, unless empty."""

SETTLING_S: Final = 1.0
"""Time after a login or resume in which rooms in other groups may not know the new connection yet."""

_CALL = int(RequestKind.CALL)
_pack_frame = reusable_packer(strict_types=True)
_decode_methods = msgspec.msgpack.Decoder(InputMethods).decode
_decode_packed_head = FORMATS[Encoding.MSGPACK].decode_head


class InputRouter:
    """The input stream of a gateway.

    `dropped`: the number of inputs that no worker could take. `flush`: see `InputSchedule`.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        links: list[WorkerLink],
        context: GatewayContext,
        flush: Callable[[int], None],
    ) -> None:
        self.schedule = InputSchedule(loop, context.clock, flush)
        self.receipts = PendingReceipts(loop, self.schedule)
        self.flush = flush
        self.dropped = 0
        self._deferred_calls = 0
        self._links = links
        self._context = context
        self._routes: dict[str, WorkerLink] = {}
        self.methods: InputMethods = {}
        """The input methods of all groups. Most calls are recognized as ordinary by this alone."""

    def close(self) -> None:
        """Cancel all timers."""
        self.schedule.close()
        self.receipts.close()

    @property
    def forwarded(self) -> int:
        """The number of inputs that were forwarded, including converted calls."""
        return self.schedule.count - self._deferred_calls

    def set_methods(self, link: WorkerLink, body: bytes) -> None:
        """Handle an `INPUT_METHODS` output."""
        link.input_methods = _decode_methods(body)
        self.methods = {name: period for each in self._links for name, period in each.input_methods.items()}

    def forget_routes(self) -> None:
        """Clear the route cache, because a split has moved some rooms."""
        self._routes.clear()

    def _route(self, room: str) -> WorkerLink:
        if len(self._routes) >= MAX_CACHED_ROOMS:
            self._routes.clear()
        link = self._routes[room] = self._links[self._context.groups.of(named_id("room", room))]
        return link

    def take(self, client: ClientProtocol, binding: Binding, now: float) -> bool:
        """Forward the inputs at the front of a logged-in client's backlog. Returns True if it is now empty.

        This is the hot path. It stops at anything unusual, and leaves that to the connection's machine.
        """
        machine = client.machine
        form = FORMATS.get(machine.encoding)
        if form is None:
            # This encoding has no input frames.
            return False
        backlog = machine.backlog
        allowance = machine.allowance
        if now - allowance.refilled_at >= REFILL_S or allowance.messages < 1:
            allowance.refill(self._context.rates, now)
        taken = 0
        for payload in backlog:
            if (
                type(payload) is not bytes
                or len(payload) > MAX_INPUT_BYTES
                or allowance.messages < 1
                or taken == FRAMES_PER_TURN
            ):
                break
            if payload[:1] in form.list_starts:
                try:
                    frame = form.decode_input(payload)
                except DECODE_ERRORS:
                    break
                if not frame.number:
                    # Only `_convert` may use the number 0, which asks the worker for a receipt.
                    break
                self.forward(binding, frame, payload)
            elif not self._convert(client, binding, form, payload, now):
                break
            allowance.messages -= 1
            taken += 1
        del backlog[:taken]
        return not backlog

    def forward(self, binding: Binding, frame: InputFrame, payload: bytes) -> None:
        """Forward one checked input, or drop it."""
        link = self._routes.get(frame.room) or self._route(frame.room)
        if link.add_input(binding, payload):
            period_s = link.input_methods.get(frame.method)
            if period_s is None:
                # A world announces one period for all its inputs, under the prefix of its zones.
                period_s = link.input_methods.get(frame.room[: frame.room.find(":") + 1], 0.0)
            binding.cycle = self.schedule.added(link.group, period_s)
        else:
            binding.cycle = None
            # The group is failing over or has a backlog.
            self.dropped += 1

    def _convert(
        self, client: ClientProtocol, binding: Binding, form: FrameFormat, payload: bytes, now: float
    ) -> bool:
        """Forward a call as an input, if it can travel as one."""
        pending = binding.pending
        receipts = binding.receipts
        if pending and (next(iter(pending)) <= binding.barrier or len(pending) >= self._context.in_flight):
            # An input would overtake an unanswered call, such as the join of its room, or evade the limit on
            # requests in flight.
            return False
        try:
            head = form.decode_head(payload)
            if head.msg not in self.methods or head.id:
                return False
            arguments = read_message(client.machine.encoding or 0, payload, self._context.limits)
        except (*DECODE_ERRORS, ClientError):
            return False
        del arguments["msg"]
        room = arguments.pop("room", None)
        if type(room) is not str:
            return False
        if not 0 < len(room) <= ROOM_NAME_CHARS:
            return False
        if not room.isascii() and composed(room) != room:
            return False
        link = self._routes.get(room) or self._route(room)
        period_s = link.input_methods.get(head.msg)
        # The call must not reach the room before its worker knows which session this connection has.
        if link.group == binding.group:
            is_known = binding.link_attempt == link.attempt
        else:
            is_known = now - binding.bound_at >= SETTLING_S
        if period_s is None or not is_known:
            return False
        # Receipts are matched by their order, so all must come from one worker.
        if receipts and (binding.receipts_group != link.group or len(receipts) >= self._context.in_flight):
            return False
        if not link.add_input(binding, _pack_frame([room, 0, head.msg, arguments])):
            return False
        self.receipts.expect(client, binding, link.group, head.msg, now)
        binding.cycle = self.schedule.added(link.group, period_s)
        return True

    def defer(self, binding: Binding, items: list[tuple[int, bytes]]) -> bool:
        """These requests were added to the link of the connection's group. Returns True if they are sent with
        the inputs, as calls with an `id` to input methods are; otherwise the caller flushes the link."""
        kind, body = items[0]
        head = _decode_packed_head(body) if self.methods and kind == _CALL and len(items) == 1 else None
        if head is None or head.msg not in self.methods:
            binding.barrier = binding.sequence
        elif head.id:
            binding.barrier = binding.sequence
            self._deferred_calls += 1
            self.schedule.added(binding.group, self.methods[head.msg])
            return True
        # A fast call without an `id` sets no barrier: behind a slow worker, each one would otherwise force
        # the next onto this expensive route.
        if binding.cycle is not None:
            # This client's earlier inputs may still wait for their tick, and the call must follow them.
            binding.cycle = None
            self.schedule.flush_all()
        return False
