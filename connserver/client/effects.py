"""Connection states, and the effects that the state machine returns for the I/O shell to perform."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Any, TypeAlias

from connserver.client.events import TurnedAway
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
    """Connect to the gateway at index `address`, and report the outcome tagged with `attempt`."""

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
    """A call has completed. `result` is its fields or its error; `room` is the room that a join entered."""

    ticket: int
    result: Message | Exception
    room: Room[Any] | None = None


@dataclass(frozen=True, slots=True)
class StateChanged:
    """The client has become READY, WAITING or OVER.

    For OVER, `error` is the cause: SessionClosed if the application closed the client, another SessionOver, a
    ClientError, or an exception from the application's `token` function.
    """

    state: State
    error: Exception | None = None


@dataclass(frozen=True, slots=True)
class PlaceChanged:
    """The login has a new place in the waiting line; 0 if it is unknown."""

    place: int


ClientEffect: TypeAlias = (
    Connect | Disconnect | Send | SendInput | Answered | StateChanged | TurnedAway | PlaceChanged
)
