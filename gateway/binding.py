"""The binding of a connection to its session's worker, and batches of requests for a worker."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final, TypeAlias

from connserver.cluster.messages import RequestKind, Requests
from connserver.limits import BATCH_ITEMS
from connserver.protocol.model import pack

if TYPE_CHECKING:
    from gateway.input_schedule import Cycle

BATCH_BYTES: Final = 4 << 20
"""Size of the requests in one message to a worker. A worker reads a message in one go; WIRE_MESSAGE_BYTES is
far larger."""

Pending: TypeAlias = tuple[int, bytes, float]
"""An unanswered request: (kind, body, time when it was received)."""

LOGINS: Final = (int(RequestKind.LOGIN), int(RequestKind.RESUME))
"""Requests that bind a connection to a session."""


class Binding:
    """The state that ties a connection to a worker. `pending`: its unanswered requests, by sequence number.

    `group`: the group whose worker gets the requests, or -1. `token`: the session's newest resume token,
    hashed; empty before login. `last_event`: the number of the last direct event sent to the client.
    `link_attempt`: the attempt of the worker link on which the worker was told about this connection.

    For inputs: `cycle` forwards the connection's latest input, unless that was sent immediately or a call
    followed it. `barrier`: the last request that a call converted to an input must not overtake. `bound_at`:
    when the connection got its session. `receipts`: the methods of the unanswered calls that went to
    `receipts_group` as inputs. `receipt_at`: when the wait for the next receipt began.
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
        self.group = -1
        self.sequence = 0
        self.pending: dict[int, Pending] = {}
        self.token = ""
        self.address = ""
        self.encoding = 0
        self.last_event = 0
        self.link_attempt = 0
        self.cycle: Cycle | None = None
        self.barrier = 0
        self.bound_at = 0.0
        self.receipts: list[str] = []
        self.receipts_group = -1
        self.receipt_at = 0.0

    @property
    def oldest_since(self) -> float:
        """When the oldest unanswered request was received; infinite if there is none."""
        return next(iter(self.pending.values()))[2] if self.pending else inf

    def bind(self, token: str, n: int) -> None:
        """Bind the connection to the session of this resume token.

        Direct events are numbered per session. `n`: the last one that the client already has of a new
        session.
        """
        if token.partition(".")[0] != self.token.partition(".")[0]:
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
        """One part of the batch as a message of the stream."""
        return Requests(
            grant,
            number,
            acked,
            self._connections[first:after],
            self._kinds[first:after],
            self._sequences[first:after],
            self._bodies[first:after],
        )
