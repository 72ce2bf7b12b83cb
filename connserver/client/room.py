"""The client's copy of one room, and the application's interface to it.

The session drives a room through the methods that begin with an underscore. A room has no sockets, tasks or
timers.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from types import MappingProxyType
from typing import Any

from connserver.client.calls import with_envelope
from connserver.client.events import (
    Change,
    Loss,
    RoomChange,
    RoomEvent,
    RoomGap,
    RoomLeft,
    RoomLost,
    RoomMessage,
)
from connserver.client.inputs import Inputs
from connserver.client.reading import integer, maps_in, number, seconds, text
from connserver.client.shares import S, Shares, local_time
from connserver.client.streams import Stream
from connserver.client_constants import LIVE_TICK_HZ
from connserver.errors import ClientError
from connserver.limits import CLIENT_BUFFERED_EVENTS, LARGEST_INTEGER
from connserver.protocol.model import Message, Value

Ask = Callable[[str, Message], Awaitable[Message]]
"""Makes a call, given its method and fields, and returns its result."""
Submit = Callable[["Room[Any]", str, Message], int]
"""Sends an input, given its room, method and fields, and returns its number, or 0 if it was dropped."""
_EVENT_ENVELOPE = ("msg", "room", "seq", "from")


class Room(Shares[S]):
    """A room that the client has joined, returned by `Client.join`.

    * `name`: the room's name.
    * `key`: this user's member key in the dicts of `shared`. Empty in a room without shared state.
    * `tick_hz`, `send_hz`: how many times a second the room runs its fastest tick, and sends its fast fields.
      0 if it has none, or if the server does not report them.

    The methods raise the same exceptions as `Client.call`.

    Example:

        room = await me.join("race")
        await room.call("race.run")
        print(await room.who(), room.shared)
    """

    def __init__(
        self, name: str, ask: Ask, most: int, submit: Submit = lambda room, method, fields: 0
    ) -> None:
        super().__init__()
        self.name = name
        self.key = ""
        self.tick_hz = self.send_hz = 0.0
        # `most` is the queue's capacity. `stream.last` is -1 while the room's `seq` is unknown.
        self.stream: Stream[RoomEvent] = Stream(most, partial(RoomGap, name), last=-1)
        self._send_call = ask
        self._send_input = submit
        self._inputs = Inputs(name)
        self._is_member = False
        """Whether the client is a member and, in a room with shared state, has received the full state."""
        self._was_returned = False
        """Whether a join has returned this room to the application."""
        self._was_requested = False
        """Whether `Client.room` has returned this room to the application."""
        self._end_reason = ""
        """Why the membership has ended: `closed`, `removed` or `left`."""
        self._join_request: Message | None = None
        """The join request, for rejoining after a new login."""
        self._start_seq = LARGEST_INTEGER
        """The room's `seq` when the membership began. Missing events before it are not reported as a gap."""
        self._early_events: deque[Message] = deque(maxlen=CLIENT_BUFFERED_EVENTS)
        """Events that arrived on this connection before the join reply."""
        self._values: dict[str, dict[str, Value]] = {}
        """The volatile values, by key and sender."""
        self._is_live = False
        """Whether this is a real-time room; see `Session.live`."""
        self._mirrors_values = False
        """Whether `shared` mirrors the volatile values. That costs CPU time, so it starts on first use."""

    # --- for the application --------------------------------------------------------------------------------

    @property
    def shared(self) -> S:
        """The room's shared state, by field name. It stays up to date; do not modify it."""
        if not self._mirrors_values:
            self._mirrors_values = True
            self._change(
                {"set": {key: dict(by_sender) for key, by_sender in self._values.items()}}, is_volatile=True
            )
        return super().shared

    def events(self) -> Stream[RoomEvent]:
        """Return an async iterator over the room's events, with its messages in order.

        Only one task can read it at a time. Iteration stops when the client leaves or is removed from the
        room, and raises `SessionOver` if the session ends.
        """
        return self.stream

    @property
    def state(self) -> Mapping[str, Mapping[str, Value]]:
        """The latest volatile values, as `state[key][sender]`. Read-only, and kept up to date."""
        return MappingProxyType(self._values)

    @property
    def seq(self) -> int:
        """The sequence number of the newest event in `events()`, or of a later one for other members."""
        return max(0, self.stream.last)

    async def call(self, method: str, /, **fields: Value) -> Message:
        """Call a room method declared with `@method`, and return the fields of its result.

        Once the client is out of the room, it raises `ClientError` with `forbidden` and the reason.
        """
        return await self._request(method, fields)

    def input(self, method: str, /, **fields: Value) -> int:
        """Send player input to a method declared with `fast=True`, and return the input's number.

        There is no reply, and the input is never resent: while the client is reconnecting, or after the
        membership has ended, it is dropped and the number is 0. If the server rejects an input, the client
        logs a warning. Raises `ClientError` if the fields are not a valid message of up to 4 KiB.
        """
        return self._send_input(self, method, fields)

    @property
    def ack(self) -> int:
        """The number of the last input that `shared` includes, or that the server dropped or rejected."""
        return self._inputs.ack

    @property
    def time(self) -> float:
        """The server's timestamp of the newest update, in Unix seconds; 0 before the first one."""
        return self._timeline.time

    @property
    def render_time(self) -> float:
        """The time on the server's clock that `smooth` is drawing now; 0 until there is a `time`."""
        return self._timeline.time and self._timeline.read(local_time())

    async def _request(self, method: str, fields: Message) -> Message:
        try:
            return await self._send_call(method, with_envelope(fields, room=self.name))
        except ClientError as error:
            if error.error != "forbidden" or not self._end_reason:
                raise
            raise ClientError("forbidden", self._ended_message) from None

    @property
    def _ended_message(self) -> str:
        return f"no longer a member of {self.name}: {self._end_reason}"

    async def send(self, **fields: Value) -> int:
        """Broadcast a message to all members, and return its sequence number in the room."""
        return integer(await self._request("room.send", fields), "seq")

    async def update(self, key: str, value: Value) -> None:
        """Set a volatile value, or remove it with None.

        Members receive only the latest value for each sender and key.
        """
        await self._request("room.update", {"key": key, "value": value})

    async def who(self) -> list[str]:
        """Return the sorted names of the members."""
        names: list[str] = []
        more: Value = True
        while more:
            after: Message = {"after": names[-1]} if names else {}
            page = await self._request("room.who", after)
            members = page.get("members")
            page_names = (
                [name for name in members if isinstance(name, str)] if isinstance(members, list) else []
            )
            names += page_names
            more = page.get("more") if page_names else False
        return names

    async def leave(self) -> None:
        """Leave the room."""
        if self._end_reason:  # don't end a newer membership of the same room
            raise ClientError("not_found", self._ended_message)
        await self._request("room.leave", {})

    # --- for the session ------------------------------------------------------------------------------------

    def _joined(self, join: Message, reply: Message, *, fresh: bool) -> None:
        """Apply a join reply. `fresh`: the join was sent only once, so buffered events predate it."""
        self._begin(integer(reply, "seq"), integer(join, "history"))
        if "key" in reply:  # shared state: the membership starts with the full state
            self.key = text(reply, "key")
            return
        self._is_member = True
        held, self._early_events = self._early_events, deque(maxlen=CLIENT_BUFFERED_EVENTS)
        if not fresh:
            for message in held:
                self._received(message)

    def _begin(self, seq: int, history: int) -> None:
        """Position the stream for a membership that began at `seq`, with up to `history` replayed events."""
        is_position_unknown = self.stream.last < 0
        was_recreated = seq < self.stream.last and not self._is_member
        if is_position_unknown or was_recreated:
            self.stream.last = max(0, seq - history)
            self._start_seq = seq

    def _received(self, message: Message, history: int = 0) -> None:
        """Handle a room event. `history`: the largest that a pending join of this room has requested."""
        msg = message.get("msg")
        seq = integer(message, "seq")
        if msg == "room.shared":
            if message.get("all") is True:
                if "seq" in message and seq < self.stream.last:
                    self.stream.last = -1  # the room was recreated
                self._begin(seq, history)
                self._early_events.clear()
                self.key = text(message, "key", self.key)
                self.tick_hz, self.send_hz = number(message, "tick_hz"), number(message, "send_hz")
                self._is_live = message.get("live") is True or self.tick_hz >= LIVE_TICK_HZ
                if self.send_hz > 0:
                    self._timeline.set_rates(self.send_hz, self.tick_hz)
            elif not self._is_member:
                return
            self._inputs.state_received(message)
            self._change(message)
        elif msg == "room.message" and seq > max(0, self.stream.last):
            # The room may replay less history than the join has asked for, which is no gap.
            self.stream.last = max(self.stream.last, min(seq - 1, self._start_seq))
            self._start_seq = min(seq, self._start_seq)
            fields = {key: value for key, value in message.items() if key not in _EVENT_ENVELOPE}
            self.stream.number(seq, RoomMessage(self.name, seq, text(message, "from"), fields))
        elif msg == "room.gap" and message.get("hidden") and integer(message, "to") > self.stream.last:
            self.stream.skip(self._start_seq + 1, integer(message, "from") - 1, Loss.SKIPPED)
            self._start_seq = min(integer(message, "from"), self._start_seq)
            self.stream.last = integer(message, "to")  # silently, because the events are for other members
        elif msg == "room.gap" and self.stream.last >= 0:
            self.stream.skip(integer(message, "from"), integer(message, "to"), Loss.GONE)
        elif msg == "room.anew":
            self.stream.last = min(self.stream.last, seq)
        elif msg == "room.state":
            changes = [
                Change(text(item, "from"), text(item, "key"), item.get("value"))
                for item in maps_in(message.get("changes"))
            ]
            self._set_values(changes, seconds(message), whole=message.get("all") is True)
        elif msg == "room.left":
            self.stream.put(RoomLeft(self.name, text(message, "reason")))
            self._end(text(message, "reason"))
            return
        self._is_member = True

    def _set_values(self, changes: list[Change], time: float = 0.0, *, whole: bool = False) -> None:
        """Apply changes to volatile values. With `whole`, values that are not listed are removed."""
        if whole:
            listed = {(change.key, change.sender) for change in changes}
            existing = [(key, sender) for key, by_sender in self._values.items() for sender in by_sender]
            changes = [
                *(Change(sender, key, None) for key, sender in existing if (key, sender) not in listed),
                *changes,
            ]
        updated: dict[str, Message] = {}
        for change in changes:
            by_sender = self._values.setdefault(change.key, {})
            if change.value is None:
                by_sender.pop(change.sender, None)
            else:
                by_sender[change.sender] = change.value
                updated.setdefault(change.key, {})[change.sender] = change.value
            if not by_sender:
                del self._values[change.key]
        if changes:
            self.stream.put(RoomChange(self.name, time, tuple(changes)))
        if changes and self._mirrors_values:
            gone: list[Value] = [[change.key, change.sender] for change in changes]
            self._change({"gone": gone, "set": {**updated}, "t": time}, is_volatile=True)
        else:
            self._timeline.receive(time, local_time(), is_volatile=True)

    def _forget_session(self) -> None:
        """Reset the room after the session has expired. It is rejoined if the application had joined it."""
        self._is_member = False
        self._early_events.clear()
        self._set_values([], whole=True)
        if self._join_request is None:  # a plugin may add the user again later
            self._start_seq = LARGEST_INTEGER
            if not self.key:  # otherwise the full state shows whether the room was recreated
                self.stream.last = -1

    def _rejoin_failed(self, error: ClientError, *, is_awaited: bool) -> None:
        """Report that rejoining after a new login has failed. `is_awaited`: a join will try again."""
        self._join_request = None
        self._start_seq = LARGEST_INTEGER
        if self._was_returned or not is_awaited:  # otherwise, that join would return a lost room
            self.stream.put(RoomLost(self.name, error))

    def _end(self, reason: str) -> None:
        """End the membership and its event stream."""
        self._is_member = False
        self._end_reason = reason or "removed"
        self._inputs.disconnected()
        self.stream.end(None)

    def _claim(self) -> bool:
        """Mark the room as returned by a join, or return False if that join must be repeated.

        If an earlier join returned the room and the application has left it since, the leave ended that
        earlier membership. The later join needs a new one.
        """
        if self._end_reason == "left" and self._was_returned:
            return False
        self._was_returned = not self._end_reason
        return True
