"""The effects of a client's machine, which its shell performs, and the states of a client."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Any, TypeAlias

from connserver.client.room import Room
from connserver.protocol.model import Message, Value


class State(Enum):
    """The connection state of a `Client`.

    Example:

        def show(state: State) -> None:
            print("online" if state is State.READY else "offline")

        async with Client("127.0.0.1:9000", user="ann", on_state=show) as me:
            print(me.state)
    """

    NEW = "new"
    """The client has not been opened yet."""
    WAITING = "waiting"
    """Waiting before the next connection attempt."""
    CONNECTING = "connecting"
    """Connecting to a gateway."""
    ENTERING = "entering"
    """Waiting for the reply to a login or resume request."""
    READY = "ready"
    """Logged in; calls are being sent."""
    LEAVING = "leaving"
    """Waiting for the reply to a logout request."""
    OVER = "over"
    """The client has ended and cannot be reopened."""


@dataclass(frozen=True, slots=True)
class Connect:
    """Connect to the gateway with this index. Report the result with the number of the attempt."""

    attempt: int
    address: int


@dataclass(frozen=True, slots=True)
class Disconnect:
    """Close the connection of this attempt."""

    attempt: int


@dataclass(frozen=True, slots=True)
class Send:
    """Send this message on the current connection."""

    message: Message


@dataclass(frozen=True, slots=True)
class SendInput:
    """Send this input on the current connection."""

    items: list[Value]


@dataclass(frozen=True, slots=True)
class Answered:
    """A call is complete. `result`: the fields of its result, or why it has failed. `room`: where a join has
    led."""

    ticket: int
    result: Message | Exception
    room: Room[Any] | None = None


@dataclass(frozen=True, slots=True)
class StateChanged:
    """The client is READY, WAITING or OVER now.

    `error`: why it is over: SessionClosed if the program closed it, another SessionOver, a ClientError, or
    what the program's `token` function raised.
    """

    state: State
    error: Exception | None = None


ClientEffect: TypeAlias = Connect | Disconnect | Send | SendInput | Answered | StateChanged
