"""A client request or a `ctx.call` that is waiting for its reply.

The record travels with the calls that the request causes, even across groups, so that the last call can
reply.

Invariant: a request gets exactly one reply, and that reply is stored.
"""

from __future__ import annotations

from typing import Any, Final, Literal

import msgspec

from connserver.errors import ClientError
from connserver.limits import LARGEST_INTEGER
from connserver.protocol.model import Message, Value, pack

RequestSource = tuple[int, int, int]
"""The origin of a request, which is the same for every retransmission: (gateway boot, connection,
sequence).
"""

RequestKey = int | RequestSource
"""The identity of a request within its session: the client's integer id, or else its source."""

RequestType = Literal["session", "http", "call"]

UNKEYED_RETENTION_S: Final = 600
"""How long to store the answer to an HTTP request without a key. Only a gateway repeats such a request, after
a failover.
"""


class PendingRequest(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A request and the destination of its reply. It is stored in continuations, so its encoding is fixed.

    `source` is (gateway boot, connection, sequence). `kept_s` is 0 for a session's request; for an HTTP
    request it is the retention time of the answer, and `session` and `key` then form a `Slot`.
    `content` is a hash of the HTTP request, or 0 if a retry may differ. `new_user` is set if this HTTP
    request created the user object.

    If `continuation` is set, the request is a `ctx.call`, and the reply is a `Return` to that continuation.
    `footprint` then names what its steps have committed so far, as in `partition.kernel.footprints`.
    """

    session: int
    key: RequestKey
    source: RequestSource = msgspec.field(name="place")
    msg: str
    id: Any
    kept_s: int = 0
    content: int = 0
    new_user: bool = False
    continuation: int = 0
    footprint: frozenset[str] = frozenset()
    awaited_by: str = ""
    """See `Return`."""

    @staticmethod
    def of_call(continuation: int, awaited_by: str = "") -> PendingRequest:
        """Return the request of a `ctx.call` whose result this continuation awaits."""
        return PendingRequest(0, 0, (0, 0, 0), "", None, continuation=continuation, awaited_by=awaited_by)

    @property
    def kind(self) -> RequestType:
        """The type of the request's sender. The encoding has no field for that."""
        return "http" if self.kept_s else "call" if self.continuation else "session"

    @property
    def has_key(self) -> bool:
        """Whether this is an HTTP request with an idempotency key, which its sender may retry."""
        return self.kept_s > UNKEYED_RETENTION_S

    def pack_reply(self, fields: Message) -> bytes:
        """The packed reply of a successful request."""
        if self.id is None:
            return pack({"msg": self.msg, "status": 0, **fields})
        return pack({"msg": self.msg, "id": self.id, "status": 0, **fields})

    def pack_error(self, error: ClientError) -> bytes:
        """The packed reply of a failed request."""
        return pack_reply(self.msg, self.id, {**error.fields()})

    def pack(self, fields: Message, error: ClientError | None) -> bytes:
        """The packed reply, of either kind."""
        return self.pack_reply(fields) if error is None else self.pack_error(error)


def request_key(request_id: Value, source: RequestSource) -> RequestKey:
    """Return the deduplication key of a request: its integer id, or its source if it has none.

    A float without a fraction counts as an integer, because some languages have only floats.
    """
    if type(request_id) is int:
        return request_id
    if type(request_id) is float and request_id.is_integer() and abs(request_id) <= LARGEST_INTEGER:
        return int(request_id)
    return source


def pack_reply(msg: str, request_id: Value, fields: dict[str, Any]) -> bytes:
    """A packed reply: the method, the client's id if it sent one, and the fields."""
    head: Message = {"msg": msg} if request_id is None else {"msg": msg, "id": request_id}
    return pack({**head, **fields})
