"""Numbered streams between gateways and workers, and between workers."""

from __future__ import annotations

from enum import IntEnum
from typing import Any, Final

from connserver.protocol.records import Record, Row, field


class RequestKind(IntEnum):
    """The kind of a request from a gateway. Each body is a packed canonical map, unless stated otherwise."""

    CALL = 0
    """A message of a client."""
    LOGIN = 1
    """`{user, roles, next, encoding, address, message?, claims?, proof?}`: bind this connection to the user;
    answer BOUND.

    `message`: the login message to reply to; without it the login is implicit. `proof`: the credentials to
    check, if a plugin is the login provider. `claims`: what a token says about the user. `other_names`:
    further forms of the name, for OTHER_NAME.
    `next`: the digest of the secret with which the client can resume the session on another connection.
    `address`: the client's, for `ctx.address`; gateways of earlier releases omit it.
    """
    RESUME = 2
    """`{resume, next, n, rooms, encoding, address, message}`: bind this connection to an existing session.

    `resume`: the hashed token, see `connserver.auth.resume_tokens`; `next`: as in LOGIN. With
    `rebind`, and without `message`, the gateway tells a new grant which session this connection has. With
    `confirmed` it repeats the request after CONFIRM.
    """
    REJECTED = 3
    """A refused message: the body is the error reply, which the worker sends back in order."""
    GONE = 4
    """The connection is closed. Its session can still be resumed for a while. The body is empty."""
    HTTP = 5
    """An HTTP request, from `Level.HTTP` on. The body is an `HttpCall`, and the reply can have the field
    `elsewhere`: the group whose worker must get it; with `partition`, the one that has that partition."""
    INPUT = 6
    """A player's input for a room of this group, which gets no REPLY; see
    `connserver.cluster.messages.inputs`.
    """
    PLAIN_UPDATES = 7
    """This connection has the whole state of `room` and reads no compact updates, so the worker need not pack
    them for it. From `Level.INPUTS` on. A hint, which gets no REPLY and may be lost."""


class OutputKind(IntEnum):
    """The kind of an output to a gateway. Each body is a packed canonical map, unless stated otherwise."""

    REPLY = 0
    EVENT = 1
    BOUND = 2
    """This connection is logged in. The body is a `Bound`."""
    CLOSE = 3
    """Send what is queued, then close the connection. The body is a `Closing`."""
    VOLATILE = 4
    """Volatile values with `room` and `key`s. For a slow client the gateway keeps only the latest ones."""
    CONFIRM = 5
    """The client may have given this RESUME up: if it still waits, repeat the request with `confirmed`, and
    those after it. The body is an empty map."""
    OTHER_NAME = 6
    """There is no user with the name of this LOGIN: repeat it, and the requests after it, with the first of
    its `other_names`, at the home of that name. The body is an empty map."""
    INPUT_METHODS = 7
    """Which methods accept inputs; see `connserver.cluster.messages.inputs.InputMethods`."""
    RECEIVED = 8
    """Replies to calls that were sent as inputs; see `connserver.cluster.messages.inputs.Receipts`."""
    STATE = 9
    """A change of fast fields, from `Level.INPUTS` on; see `connserver.cluster.messages.updates`. For a slow
    client the gateway merges them.
    """


UNLOGGED_OUTPUTS: Final = frozenset(
    map(int, (OutputKind.VOLATILE, OutputKind.STATE, OutputKind.INPUT_METHODS, OutputKind.RECEIVED))
)
"""Outputs that may be lost: they are not logged, and need no proof that their sender is still the primary."""


class Bound(Record):
    """`resume`: the hashed token of its session. Its client has the direct events up to `n`."""

    resume: str
    n: int = 0


class Closing(Record):
    """`code`: a WebSocket close code."""

    code: int = 1000
    reason: str = ""


class HttpCall(Record, kw_only=True, omit_defaults=True):
    """An HTTP request, whose headers have names in small letters.

    `login`: whom the token in it belongs to, as in a LOGIN; empty without a token. `refusal`: why that was
    not accepted, or "". `call`: the method to call with the `arguments` from the body; "" for requests that
    plugins answer. `number`: that of the request at its gateway, which stays when another group gets it.
    `address`: the client's.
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


class OpenStream(Row, tag=10):
    """The first message to a worker. `sender`: the name of a gateway, or "group:N" of a worker.

    `received`: the `op` of the last Outputs that this gateway has from the group under any grant, 0 for none.
    The stream begins after it. `digest`: the hash of the gateway's configuration, which decides who may log
    in. `attempt`: rises with each OpenStream of a gateway for a group, so that a late one is recognized; 0 if
    the sender does not count.
    """

    sender: str
    boot: int
    grant: int
    received: int
    digest: str = ""
    attempt: int = 0


class StreamOpened(Row, tag=11):
    """The worker has this grant, and both streams begin with number 1.

    `groups`: the partition groups that it knows, by the first partition of each; empty until one was divided.
    `attempt`: that of the OpenStream; 0 from a worker of an earlier release.
    """

    grant: int
    groups: list[int] = field(default_factory=list)
    attempt: int = 0


class WrongGrant(Row, tag=12):
    """The worker has another grant (0: none), so the sender needs a newer route."""

    grant: int
    current: int


class Requests(Row, tag=13):
    """All requests of a gateway for one worker in a loop turn, as parallel arrays.

    `connections`: numbers from the gateway, never used twice in a boot. `sequences`: rising per connection,
    from 1. `number` and `acked`: the number of this message, and the last one received in the other
    direction.
    """

    grant: int
    number: int
    acked: int
    connections: list[int]
    kinds: list[int]
    sequences: list[int]
    bodies: list[bytes]


class Outputs(Row, tag=14):
    """All outputs of a worker for one gateway after a commit. `op`: the log position that they depend on."""

    grant: int
    number: int
    acked: int
    view: int
    op: int
    targets: list[list[int]]
    kinds: list[int]
    answers: list[int]
    bodies: list[bytes]


class Parcels(Row, tag=15):
    """Exactly-once calls from one group to another. `numbers` have no gaps per pair of source and target.

    `round`: the one that the source is in; see `partition.objects.rounds`. `groups`: how many it knows.
    """

    grant: int
    number: int
    acked: int
    source: int
    numbers: list[int]
    bodies: list[bytes]
    round: int = 0
    groups: int = 0


class ParcelsDone(Row, tag=16):
    """The target group, which is in this `round`, has committed all parcels of this source up to `upto`."""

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
