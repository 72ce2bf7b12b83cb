"""The events that a client delivers to the application, each a frozen dataclass.

If ordered events are lost, the application receives an event that reports the missing range.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import TypeAlias

from connserver.errors import ClientError
from connserver.protocol.model import Message, Value


class Loss(Enum):
    """The reason why events were lost.

    Example:

        async for event in room.events():
            if isinstance(event, RoomGap) and event.cause is Loss.OVERFLOW:
                print("read the events faster")
    """

    GONE = "gone"
    """The client was disconnected for too long, and the cluster discarded the events."""
    SKIPPED = "skipped"
    """The events never arrived, although later ones did."""
    OVERFLOW = "overflow"
    """The events arrived, but the application did not read them before the queue overflowed."""


@dataclass(frozen=True, slots=True)
class DirectEvent:
    """An event sent to this user only, for example with `ctx.tell`.

    `number` increases by one with each event, and is 0 if the event is unnumbered.

    Example:

        async for event in me.events():
            if isinstance(event, DirectEvent):
                print(event.name, event.fields)
    """

    name: str
    number: int
    fields: Message


@dataclass(frozen=True, slots=True)
class EventsLost:
    """The direct events numbered `first` to `last`, inclusive, were lost.

    Example:

        async for event in me.events():
            if isinstance(event, EventsLost):
                print(event.last - event.first + 1, "events are missing:", event.cause.value)
    """

    first: int
    last: int
    cause: Loss


@dataclass(frozen=True, slots=True)
class LoggedInAgain:
    """The session expired, so the client logged in again and is rejoining its rooms.

    Example:

        async for event in me.events():
            if isinstance(event, LoggedInAgain):
                print("connected again")
    """


@dataclass(frozen=True, slots=True)
class TurnedAway:
    """The game's gate has turned the client away. It is passed to the client's `on_turned_away`.

    The plugin chooses the `code`, such as `maintenance`, and `reason` is for the player. `retries` is true if
    the client tries again by itself, and false if it has ended.

    Example:

        def show(refusal: TurnedAway) -> None:
            print(refusal.reason, "- please wait" if refusal.retries else "")

        async with Client("127.0.0.1:9000", user="ann", build=7, on_turned_away=show) as me:
            print(me.user)
    """

    code: str
    reason: str
    retries: bool


@dataclass(frozen=True, slots=True)
class RoomMessage:
    """An ordered message broadcast in a room.

    `seq` is the room's sequence number. It increases, but skips the events that were sent only to other
    members. `sender` is a user name.

    Example:

        async for event in room.events():
            if isinstance(event, RoomMessage):
                print(event.seq, event.sender, event.fields["text"])
    """

    room: str
    seq: int
    sender: str
    fields: Message


@dataclass(frozen=True, slots=True)
class RoomGap:
    """The room messages numbered `first` to `last`, inclusive, were lost.

    Example:

        async for event in room.events():
            if isinstance(event, RoomGap):
                print(event.last - event.first + 1, "messages are missing:", event.cause.value)
    """

    room: str
    first: int
    last: int
    cause: Loss


@dataclass(frozen=True, slots=True)
class Change:
    """The new volatile value for one sender and key. `value` is None if the value was removed.

    Example:

        async for event in room.events():
            if isinstance(event, RoomChange):
                for change in event.changes:
                    print(change.sender, change.key, change.value)
    """

    sender: str
    key: str
    value: Value


@dataclass(frozen=True, slots=True)
class RoomChange:
    """Volatile values in a room have changed. `time` is on the cluster's clock, in Unix seconds.

    Example:

        async for event in room.events():
            if isinstance(event, RoomChange):
                print(event.time, [change.key for change in event.changes])
    """

    room: str
    time: float
    changes: tuple[Change, ...]


@dataclass(frozen=True, slots=True)
class RoomLost:
    """The client could not rejoin the room after logging in again.

    The iteration does not stop here, because a plugin or a later `join` may bring the user back.

    Example:

        async for event in room.events():
            if isinstance(event, RoomLost):
                print(event.room, event.error.reason)
                break
    """

    room: str
    error: ClientError


@dataclass(frozen=True, slots=True)
class RoomLeft:
    """The user is no longer in the room. This is the room's last event.

    `reason` is `"removed"` if a plugin removed the user, or `"closed"` if the room was closed.

    Example:

        async for event in room.events():
            if isinstance(event, RoomLeft):
                print("the match is over:", event.reason)
    """

    room: str
    reason: str


@dataclass(frozen=True, slots=True)
class SharedChange:
    """A change to a shared `field` or to one of its entries, passed to `on` listeners.

    * `key`: the key of the entry if the field is a dict, otherwise None.
    * `value`, `old`: copies of the new and the previous value, or None if there is none.
    * `time`: for fast fields, the time on the cluster's clock in Unix seconds; otherwise 0.

    Example:

        def draw(change: SharedChange) -> None:
            print(change.key, change.value)

        room.on("pawns", draw)
    """

    field: str
    key: str | None
    value: Value
    old: Value
    time: float = 0.0


ClientEvent: TypeAlias = DirectEvent | EventsLost | LoggedInAgain
"""Any event yielded by `Client.events`.

Example:

    async for event in me.events():
        match event:
            case DirectEvent("shop.sold"):
                print("sold:", event.fields)
            case EventsLost():
                print("load everything again")
"""
RoomEvent: TypeAlias = RoomMessage | RoomGap | RoomChange | RoomLost | RoomLeft
"""Any event yielded by `Room.events`.

Example:

    async for event in room.events():
        match event:
            case RoomMessage():
                print(event.sender, event.fields)
            case RoomLeft() | RoomLost():
                print("the room is closed")
"""
Event: TypeAlias = ClientEvent | RoomEvent
"""Any event that a client delivers.

Example:

    def show(event: Event) -> None:
        print(type(event).__name__)

    async for event in room.events():
        show(event)
"""
