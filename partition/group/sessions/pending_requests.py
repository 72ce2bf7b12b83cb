"""A client's request until it has its reply.

It is passed on with the calls that it causes, also to other groups, so that the last of them can reply.
Invariant: a request gets one reply, and that one is stored.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from connserver.errors import ClientError
from connserver.limits import LARGEST_INTEGER
from connserver.protocol.model import Message, Value, pack
from partition.group.sessions.reply_cache import RequestKey, RequestSource

REPEATED_S: Final = 600
"""How long answers are kept for HTTP requests without a key: only a gateway repeats them, after a
failover."""


class PendingRequest(msgspec.Struct, frozen=True, gc=False):
    """A request and where its reply goes. Its fields are stored with the continuations of calls.

    `source`: where it came from: (gateway boot, connection, sequence). `kept_s`: how long the answer to an
    HTTP request is kept, 0 for those of clients. Then `session` and `key` are a `Place` of `http_answers`,
    and `content` is a hash of what was sent, or 0 if it can differ when the request is sent again.
    `new_user`: the user's object was created for this HTTP request.
    """

    session: int
    key: RequestKey
    source: RequestSource = msgspec.field(name="place")
    msg: str
    id: Any
    kept_s: int = 0
    content: int = 0
    new_user: bool = False

    @property
    def has_key(self) -> bool:
        """Whether this is an HTTP request with an idempotency key, which its sender may retry."""
        return self.kept_s > REPEATED_S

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
    """What identifies a request in its session: its integer id, else where it came from.

    A float without a fraction is the same integer: some languages have no other numbers.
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
