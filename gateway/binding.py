"""The binding of a connection to its session's worker, and batches of requests for a worker."""

from __future__ import annotations

from math import inf
from typing import Final, TypeAlias

from connserver.cluster.messages import RequestKind, Requests
from connserver.limits import BATCH_ITEMS
from connserver.protocol.model import pack
lazy from gateway.input_schedule import Cycle

BATCH_BYTES: Final = 4 << 20
"""Size of the requests in one message to a worker. A worker reads a message in one go; WIRE_MESSAGE_BYTES is
far larger."""

Pending: TypeAlias = tuple[int, bytes, float]
"""An unanswered request: (kind, body, time when it was received)."""

LOGINS: Final = (int(RequestKind.LOGIN), int(RequestKind.RESUME))
"""Requests that bind a connection to a session."""


class Binding:
    """The state that ties a connection to a worker.

    `WorkerLink` maintains the fields about requests, `InputRouter` those that keep inputs and calls in order,
    and `PendingReceipts` those about receipts. Times are those of the event loop.
    """

    __slots__ = (
        "address",
        "barrier",
        "bound_at",
        "cycle",
        "encoding",
        "group",
        "last_event",
        "link_attempt",
        "number",
        "pending",
        "receipt_at",
        "receipts",
        "receipts_group",
        "sequence",
        "token",
    )

    def __init__(self, number: int) -> None:
        self.number = number
        """The connection's number, which this gateway never reuses."""
        self.group = -1
        """The group whose worker gets the requests, or -1 while the connection has no link."""
        self.sequence = 0
        """The sequence number of the latest request or input. The first is 1."""
        self.pending: dict[int, Pending] = {}
        """The unanswered requests by sequence number, oldest first."""
        self.token = ""
        """The session's newest resume token, hashed. It is empty before login."""
        self.address = ""
        self.encoding = 0
        """The client's `Encoding`, which is set at login."""
        self.last_event = 0
        """The number of the last direct event that was sent to the client."""
        self.link_attempt = 0
        """The `WorkerLink.attempt` on which the worker was told about this connection, or 0 for none."""
        # An input goes straight to its room's group, and may wait here for the room's tick. A call goes
        # through the session's group. `cycle` keeps a call behind earlier inputs. `barrier` keeps a call that
        # could travel as an input (see `input_router`) behind earlier calls.
        self.cycle: Cycle | None = None
        """The timer that forwards the latest input before its tick. If it is set, a call first flushes the
        waiting inputs. None if that input was sent at once, dropped, or flushed by a call."""
        self.barrier = 0
        """A sequence number. While a request up to it is unanswered, such as the join of a room, no call is
        converted to an input."""
        self.bound_at = 0.0
        """When the connection got its session."""
        self.receipts: list[str] = []
        """The methods of the calls that were converted to inputs and await a receipt, oldest first."""
        self.receipts_group = -1
        """The group that owes the `receipts`. It is meaningless while there are none."""
        self.receipt_at = 0.0
        """When the wait for the next receipt began."""

    @property
    def oldest_since(self) -> float:
        """When the oldest unanswered request was received; infinite if there is none."""
        return next(iter(self.pending.values()))[2] if self.pending else inf

    def bind(self, token: str, n: int) -> None:
        """Bind the connection to the session of this resume token.

        Direct events are numbered per session. `n`: the last one that the client already has of a new
        session.
        """
        is_other_session = token.partition(".")[0] != self.token.partition(".")[0]
        if is_other_session:
            self.last_event = n
        self.token = token

    def rebind_body(self) -> bytes:
        """The body of a RESUME request that tells a new worker which session this connection has."""
        return pack(
            {
                "resume": self.token,
                "rebind": True,
                "encoding": self.encoding,
                "n": self.last_event,
                "address": self.address,
            }
        )


class RequestBatch:
    """The requests of one loop turn for one worker, as the parallel arrays of `Requests`. `size`: the bytes
    of their bodies."""

    __slots__ = ("_bodies", "_connections", "_kinds", "_sequences", "size")

    def __init__(self) -> None:
        self._connections: list[int] = []
        self._kinds: list[int] = []
        self._sequences: list[int] = []
        self._bodies: list[bytes] = []
        self.size = 0

    def __len__(self) -> int:
        return len(self._connections)

    @property
    def is_full(self) -> bool:
        """Whether the batch has reached the size of one message."""
        return len(self._connections) >= BATCH_ITEMS or self.size >= BATCH_BYTES

    def add(self, connection: int, kind: int, sequence: int, body: bytes) -> None:
        self._connections.append(connection)
        self._kinds.append(kind)
        self._sequences.append(sequence)
        self._bodies.append(body)
        self.size += len(body)

    def parts(self) -> list[tuple[int, int]]:
        """Split the batch into messages of at most BATCH_ITEMS requests and about BATCH_BYTES. Returns the
        half-open index range of each.
        """
        count = len(self._connections)
        if count <= BATCH_ITEMS and self.size <= BATCH_BYTES:
            return [(0, count)] if count else []
        ranges = []
        first = 0
        size = 0
        for index, body in enumerate(self._bodies):
            if index > first and (index - first >= BATCH_ITEMS or size + len(body) > BATCH_BYTES):
                ranges.append((first, index))
                first = index
                size = 0
            size += len(body)
        return [*ranges, (first, count)]

    def requests(self, first: int, after: int, grant: int, number: int, acked: int) -> Requests:
        """The message for one range of `parts`. `Duplex.send` supplies `number` and `acked`."""
        return Requests(
            grant,
            number,
            acked,
            self._connections[first:after],
            self._kinds[first:after],
            self._sequences[first:after],
            self._bodies[first:after],
        )
