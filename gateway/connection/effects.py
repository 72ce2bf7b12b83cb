"""The effects of a connection's machine, which `ClientProtocol` performs in order."""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct

from connserver.cluster.messages.inputs import InputFrame
from connserver.errors import ClientError
from connserver.protocol.model import Message
lazy from gateway.connection.exchange import Exchange


class SendMessages(Struct, frozen=True):
    """Send these messages to the client."""

    messages: list[Message]


class AssignGroup(Struct, frozen=True):
    """Forward the requests that follow to this group."""

    group: int


class Forward(Struct, frozen=True):
    """Forward these requests, as (kind, body), to the connection's group."""

    items: list[tuple[int, bytes]]


class ForwardInput(Struct, frozen=True):
    """Forward this input, which was decoded from `payload`, to the group of its room."""

    frame: InputFrame
    payload: bytes


class Pause(Struct, frozen=True):
    """Process nothing for this many seconds, because the client has exceeded its rate limit."""

    seconds: float


class ContinueSoon(Struct, frozen=True):
    """Continue with this client in the next loop turn."""


class CloseConnection(Struct, frozen=True):
    """Send what is queued, then close. `send_goodbye`: tell the reason in a `goodbye` event if there is no
    close frame."""

    code: int
    reason: str
    send_goodbye: bool


class SendKeepalive(Struct, frozen=True):
    """Nothing was sent for `keepalive_ms`: send a `keepalive` event, or else `login.waiting`."""

    is_in_line: bool = False


class SendPing(Struct, frozen=True):
    """Nothing was received for `keepalive_ms`: send a ping frame, which the client must answer."""


class TimeOutRequests(Struct, frozen=True):
    """Answer requests that the worker has not answered for REPLY_TIMEOUT_S."""


class AddressLimited(Struct, frozen=True):
    """The per-address limit with this name has refused the client: tell the operator."""

    setting: str


class Deliver(Struct, frozen=True):
    """The client's delivery options: message `numbers`, a flow control window of `unread_bytes` (0 for none),
    compact updates in MessagePack (`short`) or alongside JSON (`compact`), and long messages in `parts`. See
    `window.py` and `compact.py`.
    """

    numbers: bool
    unread_bytes: int
    short: bool
    compact: bool = False
    parts: bool = False


class Write(Struct, frozen=True):
    """Write these bytes after the queued messages."""

    data: bytes


class Answer(Struct, frozen=True):
    """Answer this HTTP request, then call the machine's `answered`. `refusal`: why the connection is not
    admitted.
    """

    exchange: Exchange
    refusal: ClientError | CloseConnection | None


ConnectionEffect: TypeAlias = (
    SendMessages
    | AddressLimited
    | Answer
    | AssignGroup
    | Forward
    | ForwardInput
    | Pause
    | ContinueSoon
    | CloseConnection
    | Deliver
    | Write
    | SendKeepalive
    | SendPing
    | TimeOutRequests
)


class EffectQueue:
    """The effects of one event, in order. Consecutive requests are combined into one effect, as are
    replies.
    """

    __slots__ = ("_answers", "_effects", "_items")

    def __init__(self) -> None:
        self._effects: list[ConnectionEffect] = []
        self._answers: list[Message] | None = None
        self._items: list[tuple[int, bytes]] | None = None

    def add(self, effect: ConnectionEffect) -> None:
        """Add an effect that comes after everything before it."""
        self._effects.append(effect)
        self._answers = self._items = None

    def send(self, message: Message) -> None:
        """Answer the client."""
        if self._answers is None:
            self._answers = [message]
            self._effects.append(SendMessages(self._answers))
        else:
            self._answers.append(message)

    def requests(self) -> list[tuple[int, bytes]]:
        """The list to which requests are added."""
        if self._items is None:
            self._items = []
            self._effects.append(Forward(self._items))
        return self._items

    def take(self) -> list[ConnectionEffect]:
        """Remove and return all effects."""
        effects, self._effects = self._effects, []
        self._answers = self._items = None
        return effects
