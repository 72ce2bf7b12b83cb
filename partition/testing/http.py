"""HTTP requests to a `TestWorld`: fakes the gateway, and an HTTP client that retries.

If a request's worker crashes, the request goes to the next worker. If the gateway crashes, the client resends
it through another gateway.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from msgspec.structs import replace

from connserver.cluster.messages import HttpCall, RequestKind
from connserver.protocol.model import Message
from connserver.protocol.records import pack_record

if TYPE_CHECKING:
    from partition.testing.cluster import Cluster


@dataclass(slots=True)
class PendingRequest:
    """A request, and the `group` that it was sent to."""

    call: HttpCall
    group: int
    sequence: int = 1
    answer: Message | None = None


class HttpClients:
    """The HTTP requests to a cluster that have no answer yet, by connection."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._pending: dict[int, PendingRequest] = {}

    def ask(self, call: HttpCall) -> Message:
        """Send a request; returns the reply. TimeoutError if there is none before time passes."""
        pending = PendingRequest(call, 0)
        self._send(self._cluster.gateway.new_connection(), pending)
        self._cluster.settle()
        self._cluster.wait(lambda: pending.answer is not None)
        connection = next((number for number, other in self._pending.items() if other is pending), 0)
        self._pending.pop(connection, None)
        if pending.answer is None:
            raise TimeoutError(f"{call.method} {call.target}: no answer; if it needs time, call advance()")
        return pending.answer

    def _send(self, connection: int, pending: PendingRequest) -> None:
        self._pending[connection] = pending
        what = f"{pending.call.method} {pending.call.target.partition('?')[0]}"
        data = pack_record(pending.call)
        self._cluster.request(pending.group, connection, RequestKind.HTTP, pending.sequence, data, what)

    def receive(self, connection: int, reply: Message) -> None:
        """A worker has replied."""
        pending = self._pending.pop(connection, None)
        if pending is None:
            return
        if "elsewhere" not in reply:
            pending.answer = reply
            return
        call = pending.call
        if reply.get("other_name") and (login := call.identity()):
            call = replace(call, login=login.under_next_name().fields())
        pending.call = call
        pending.group = int(str(reply["elsewhere"]))
        pending.sequence += 1
        self._send(connection, pending)

    def worker_crashed(self, group: int) -> None:
        """Repeat the requests that this group has not answered."""
        for connection, pending in list(self._pending.items()):
            if pending.group == group:
                self._send(connection, pending)

    def gateway_crashed(self) -> None:
        """Send all requests again, through another gateway."""
        previous, self._pending = self._pending, {}
        for pending in previous.values():
            pending.group = 0
            pending.sequence = 1
            self._send(self._cluster.gateway.new_connection(), pending)
