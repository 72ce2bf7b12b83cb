"""Replies to the calls that were forwarded as inputs.

Each such call gets exactly one reply. Usually that is the worker's receipt. If the receipt can no longer
come, the reply is a success, because calls to fast methods may be lost.
"""

from __future__ import annotations

import asyncio
from functools import lru_cache
from typing import Final

import msgspec

from connserver.cluster.messages.inputs import Receipts
from connserver.protocol.model import Message, pack
from gateway.binding import Binding
from gateway.connection.delivery import Broadcast
from gateway.input_schedule import InputSchedule
lazy from gateway.connection.client_protocol import ClientProtocol
lazy from gateway.connection.client_writer import ClientWriter

HOLD_S: Final = 0.04
"""How long a success reply waits at a busy gateway, to share a write with the client's next update. That
follows the receipt by the time that a worker needs for all its ticks, plus a commit."""

TIMEOUT_S: Final = 5.0
"""A client that has had no receipt for one to two times this long is answered without them."""

_decode_receipts = msgspec.msgpack.Decoder(Receipts).decode


class PendingReceipts:
    """The clients that wait for receipts. `sent`: the number of replies so far."""

    def __init__(self, loop: asyncio.AbstractEventLoop, schedule: InputSchedule) -> None:
        self.sent = 0
        self._loop = loop
        self._schedule = schedule
        self._waiting: dict[int, tuple[ClientProtocol, Binding]] = {}
        """By connection number. A client is here exactly while its `Binding.receipts` is not empty."""
        self._holding: list[ClientWriter] = []
        """The writers with held replies. While there are any, `_release` is scheduled."""
        self._expiry_timer: asyncio.Handle | None = None

    def close(self) -> None:
        """Stop waiting for receipts."""
        if self._expiry_timer is not None:
            self._expiry_timer.cancel()

    def expect(self, client: ClientProtocol, binding: Binding, group: int, method: str, now: float) -> None:
        """Wait for the receipt of a call that was forwarded to this group as an input."""
        if not binding.receipts:
            binding.receipts_group = group
            binding.receipt_at = now
            self._waiting[binding.number] = client, binding
            if self._expiry_timer is None:
                self._expiry_timer = self._loop.call_later(TIMEOUT_S, self._expire)
        binding.receipts.append(method)

    def received(self, group: int, targets: list[int], body: bytes) -> None:
        """Handle a `RECEIVED` output of this group."""
        now = self._loop.time()
        holds = self._schedule.is_busy
        for number, receipt in zip(targets, _decode_receipts(body), strict=True):
            waiting = self._waiting.get(number)
            if waiting is None:
                continue
            client, binding = waiting
            if binding.receipts_group == group:
                binding.receipt_at = now
                self._reply(client, binding, receipt, holds)

    def link_lost(self, group: int) -> None:
        """Answer the calls whose receipts would have come from this group."""
        for client, binding in list(self._waiting.values()):
            if binding.receipts_group == group:
                self.give_up(client, binding)

    def _expire(self) -> None:
        now = self._loop.time()
        for client, binding in list(self._waiting.values()):
            if now - binding.receipt_at >= TIMEOUT_S:
                self.give_up(client, binding)
        self._expiry_timer = None
        if self._waiting:
            self._expiry_timer = self._loop.call_later(TIMEOUT_S, self._expire)

    def give_up(self, client: ClientProtocol, binding: Binding) -> None:
        """Answer all calls of this client that wait for a receipt."""
        while binding.receipts:
            self._reply(client, binding, binding.receipts[0], False)

    def _reply(self, client: ClientProtocol, binding: Binding, receipt: str | Message, holds: bool) -> None:
        """Answer the client's oldest waiting call. `receipt` is the method's name for a success, or else the
        whole reply. With `holds`, a success may wait for HOLD_S."""
        del binding.receipts[0]
        if not binding.receipts:
            del self._waiting[binding.number]
        self.sent += 1
        if not isinstance(receipt, str):
            client.writer.send(receipt)
        elif not holds:
            client.writer.send_broadcast(_success(receipt))
        elif client.writer.hold(_success(receipt)):
            if not self._holding:
                self._loop.call_later(HOLD_S, self._release)
            self._holding.append(client.writer)
        if client.machine.backlog or client.machine.is_draining:
            client.process_soon()

    def _release(self) -> None:
        writers, self._holding = self._holding, []
        for writer in writers:
            writer.release()


@lru_cache(1_024)
def _success(method: str) -> Broadcast:
    """The success reply to a call without an `id`, which is encoded once for all clients."""
    return Broadcast(pack({"msg": method, "status": 0}))
