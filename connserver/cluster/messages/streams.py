"""The messages of the numbered streams between gateways and workers, and between workers.

`Requests`, `Outputs` and the two outbox messages carry the stream's `grant`, their own sequence `number`, and
`acked`, the last number received in the opposite direction. `connserver.cluster.stream` implements
acknowledgement and retransmission.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any, Final

from connserver.protocol.model import Message, unpack
from connserver.protocol.records import Record, Row, asdict, convert, field, replace


class RequestKind(IntEnum):
    """The kind of a request from a gateway. Each body is a packed canonical map, unless stated otherwise."""

    CALL = 0
    """A message from a client."""
    LOGIN = 1
    """Binds this connection to a user; answered with BOUND. The body is a `LoginRequest`."""
    RESUME = 2
    """Binds this connection to an existing session.

    The body is `{resume, next, n, rooms, encoding, address, message}`. `resume` is the hashed token (see
    `connserver.auth.resume_tokens`), and `next` is as in LOGIN. A gateway sets `rebind` and omits `message`
    to tell a new grant which session the connection has. It sets `confirmed` when it repeats the request
    after CONFIRM.
    """
    REJECTED = 3
    """A message that the gateway rejected. The body is the error reply, which the worker echoes so that
    replies stay in order.
    """
    GONE = 4
    """The connection is closed. Its session can still be resumed for a while. The body is empty."""
    HTTP = 5
    """An HTTP request. The body is an `HttpCall`.

    The reply can redirect the request: `elsewhere` names the group that must handle it. If `partition` is
    also set, the group that owns that partition must.
    """
    INPUT = 6
    """A player's input for a room of this group, which gets no REPLY; see
    `connserver.cluster.messages.inputs`.
    """
    PLAIN_UPDATES = 7
    """A hint that this connection has the full state of `room` and does not read compact updates, so the
    worker need not encode them for it. It gets no REPLY and may be lost.
    """


class OutputKind(IntEnum):
    """The kind of an output to a gateway. Each body is a packed canonical map, unless stated otherwise."""

    REPLY = 0
    """The reply to the request whose sequence number is in `answers`."""
    EVENT = 1
    """A message that the server sends on its own initiative."""
    BOUND = 2
    """This connection is logged in. The body is a `Bound`."""
    CLOSE = 3
    """Send what is queued, then close the connection. The body is a `Closing`."""
    VOLATILE = 4
    """Volatile values with `room` and `key`s. For a slow client the gateway keeps only the latest ones."""
    CONFIRM = 5
    """The client may have abandoned this RESUME. If it is still waiting, the gateway repeats the request with
    `confirmed`, followed by all later requests. The body is an empty map.
    """
    OTHER_NAME = 6
    """No user has the name in this LOGIN. The gateway repeats it and all later requests with the first of its
    `other_names`, at the group that owns that name. The body is an empty map.
    """
    INPUT_METHODS = 7
    """Which methods accept inputs; see `connserver.cluster.messages.inputs.InputMethods`."""
    RECEIVED = 8
    """Replies to calls that were sent as inputs; see `connserver.cluster.messages.inputs.Receipts`."""
    STATE = 9
    """A change of fast fields; see `connserver.cluster.messages.updates`. For
    a slow client the gateway merges them.
    """
    FRAME = 10
    """A frame of a world, including its `ack`. Clients that read compact updates get these very bytes. For a
    slow client the gateway merges them.
    """
    ARRIVED = 11
    """This LOGIN has taken over its user's earlier place in the waiting line. The gateway resends it with the
    body's `arrived`.
    """
    DATAGRAM = 12
    """An event that the gateway drops for a slow client."""


UNLOGGED_OUTPUTS: Final = frozenset(
    map(
        int,
        (
            OutputKind.VOLATILE,
            OutputKind.STATE,
            OutputKind.FRAME,
            OutputKind.DATAGRAM,
            OutputKind.INPUT_METHODS,
            OutputKind.RECEIVED,
        ),
    )
)
"""Outputs that may be lost: they are not logged, and need no proof that their sender is still the primary."""


class Bound(Record):
    """The body of `OutputKind.BOUND`. `resume` is the session's hashed token, and the client has received the
    session's direct events up to number `n`.
    """

    resume: str
    n: int = 0


class Closing(Record):
    """The body of `OutputKind.CLOSE`. `code` is a WebSocket close code."""

    code: int = 1000
    reason: str = ""


class LoginRequest(Record, kw_only=True, omit_defaults=True):
    """The body of `RequestKind.LOGIN`. HTTP requests and repeated logins have only the fields before `next`.

    * `address`: the client's address, for `ctx.address`.
    * `other_names`: alternative forms of the user's name, for OTHER_NAME.
    * `until`, `claims`: the expiry and the claims of the user's token.
    * `proof`: the client's credentials, unless the gateway has verified a token.
    * `build`: the build number from the client's `hello`.
    * `next`: the digest of the secret with which the client can resume the session on another connection.
    * `message`: the login message to reply to. Without it, the login is implicit.
    * `arrived`: when the gateway received it, in Unix seconds.
    * `line`: whether the client waits in line for any time, and wants to know its place.
    """

    user: str
    roles: list[str] | None = None
    address: str = ""
    other_names: list[str] = field(default_factory=list)
    until: float | None = None
    claims: dict[str, Any] = field(default_factory=dict)
    proof: dict[str, Any] | None = None
    build: int = 0
    next: str = ""
    encoding: int | None = None
    message: dict[str, Any] | None = None
    arrived: float = 0.0
    line: bool = False

    def under_next_name(self) -> LoginRequest:
        """Return this login for the first of its `other_names`."""
        return replace(self, user=self.other_names[0], other_names=self.other_names[1:])

    def fields(self) -> Message:
        """Return the map for `pack`, which preserves a client's repeated names, unlike `pack_record`."""
        return {name: value for name, value in asdict(self).items() if value != _OMITTED[name]}


_OMITTED: Final = asdict(LoginRequest(user="")) | {"user": None, "address": None}


def read_login(body: bytes) -> LoginRequest:
    """Decode the body of a LOGIN request."""
    return convert(unpack(body), LoginRequest)


class HttpCall(Record, kw_only=True, omit_defaults=True):
    """The body of `RequestKind.HTTP`.

    * `headers`: with lowercase names.
    * `login`: the fields of the `identity` in the request's token; empty without a token.
    * `refusal`: why the token was rejected, or "".
    * `call`: the method to call with the `arguments` from the body; "" if a plugin's HTTP handler answers.
    * `number`: identifies the request at its gateway, and is preserved when it is redirected to another
      group.
    * `address`: the client's address.
    """

    method: str
    target: str
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""
    login: dict[str, Any] = field(default_factory=dict)
    refusal: str = ""
    call: str = ""
    arguments: dict[str, Any] = field(default_factory=dict)
    number: int = 0
    address: str = ""

    def identity(self) -> LoginRequest | None:
        """Return the `login` as a record, or None without a token."""
        return convert(self.login, LoginRequest) if self.login else None


class OpenStream(Row, tag=10):
    """Opens a stream; the first message to a worker.

    * `sender`: the name of a gateway, or "group:N" for a worker.
    * `received`: the `op` of the last `Outputs` that this gateway received from the group under any grant, or
      0. The stream resumes after it.
    * `digest`: a hash of the gateway's configuration, which determines who may log in.
    * `attempt`: increases with each `OpenStream` from a gateway to a group, so that a delayed one can be
      recognized; 0 if the sender does not count attempts.
    """

    sender: str
    boot: int
    grant: int
    received: int
    digest: str = ""
    attempt: int = 0


class StreamOpened(Row, tag=11):
    """Confirms that the worker holds this grant. Both directions start at number 1.

    * `groups`: the first partition of each group that the worker knows; empty until the first split.
    * `attempt`: copied from the `OpenStream`.
    """

    grant: int
    groups: list[int] = field(default_factory=list)
    attempt: int = 0


class WrongGrant(Row, tag=12):
    """The worker holds grant `current` (0 for none) instead of `grant`, so the sender needs a newer route."""

    grant: int
    current: int


class Requests(Row, tag=13):
    """All requests from a gateway to one worker in one turn of the event loop, as parallel arrays.

    * `connections`: assigned by the gateway, and never reused within a boot.
    * `kinds`: each a `RequestKind`.
    * `sequences`: increase per connection, starting at 1.
    """

    grant: int
    number: int
    acked: int
    connections: list[int]
    kinds: list[int]
    sequences: list[int]
    bodies: list[bytes]


class Outputs(Row, tag=14):
    """All outputs from a worker to one gateway after a commit.

    `op` is the log position that they depend on. The arrays are those of `log.OutputBatch`.
    """

    grant: int
    number: int
    acked: int
    view: int
    op: int
    targets: list[list[int]]
    kinds: list[int]
    answers: list[int]
    bodies: list[bytes]


class OutboxBatch(Row, tag=15):
    """Outbox messages: calls from group `source` to another group, each executed exactly once.

    * `numbers`: consecutive for each pair of source and target.
    * `round`: the source's archive round, which the target enters first (see `partition.objects.rounds`).
    * `groups`: the number of groups that the source knows.
    """

    grant: int
    number: int
    acked: int
    source: int
    numbers: list[int]
    bodies: list[bytes]
    round: int = 0
    groups: int = 0


class OutboxAck(Row, tag=16):
    """Group `target` has committed the source's outbox messages up to `upto`, and is in archive round
    `round`.
    """

    grant: int
    number: int
    acked: int
    target: int
    upto: int
    round: int = 0


class StreamAck(Row, tag=17):
    """Everything up to `acked` has arrived. Sent if no other message can carry it."""

    grant: int
    acked: int


class StreamProbe(Row, tag=18):
    """`last` is the newest number sent, and it was not acknowledged: request it again if it is missing."""

    grant: int
    last: int


class StreamResend(Row, tag=19):
    """Send the messages from number `first` on again."""

    grant: int
    first: int
