"""`ctx.room(…)` and `ctx.bot(…)` of a running callback: they add effects to its context.

As in the context, a value that cannot be sent raises an error at the plugin's call.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import isfinite
from typing import TYPE_CHECKING, Any

from connserver.cluster.feature_levels import FeatureLevel
from connserver.errors import InvalidName
from connserver.limits import KEY_CHARS, LARGEST_INTEGER, ROOM_NAME_CHARS, ROOM_VALUE_BYTES
from connserver.plugin.context import AccessChange, Bot, Callback, Room, Target
from connserver.plugin.results import Reply
from connserver.plugin.rooms import Member
from connserver.plugin.values import outgoing, outgoing_fields, unreserved
from connserver.protocol.model import Message, Value, is_key, pack, shown
from connserver.protocol.names import composed
from connserver.protocol.watch_rooms import WATCH_PREFIX, is_watch_room
from partition.context.recipients import recipients_of, refuse_recipient_fields
from partition.kernel.handlers.effects import (
    BotAct,
    BotUpdate,
    RoomAccess,
    RoomClose,
    RoomDatagram,
    RoomInvite,
    RoomJoin,
    RoomProtect,
    RoomSend,
    RoomStart,
    RoomUpdate,
)
from partition.objects.references import oid_of

if TYPE_CHECKING:
    from partition.context.context import RunContext


def checked_place(at: tuple[float, float]) -> tuple[float, float]:
    """Return the coordinates (x, y); ValueError if they are invalid."""
    try:
        x, y = map(float, at)
    except TypeError, ValueError:
        raise ValueError(f"a position must be two numbers (x, y), not {at!r}") from None
    if not (isfinite(x) and isfinite(y) and max(abs(x), abs(y)) <= LARGEST_INTEGER):
        raise ValueError(f"the coordinates of a position must be within ±(2^53-1), not {at!r}")
    return x, y


def checked_room_name(name: str) -> str:
    """Return the name; ValueError if it is not a valid room name."""
    rule = f"the name of a room must be a string of 1 to {ROOM_NAME_CHARS} characters"
    if not isinstance(name, str):
        raise ValueError(f"{rule}, not {name!r}")
    stored = composed(str(name))
    if not 0 < max(len(name), len(stored)) <= ROOM_NAME_CHARS:
        raise InvalidName(f"{rule}, not {shown(stored)}")
    if is_watch_room(stored):
        raise InvalidName(f"names that begin with {WATCH_PREFIX} are reserved; choose another for the room")
    return str(outgoing(stored))


def _event_fields(room: str, fields: Mapping[str, Any]) -> Message:
    """A copy of the fields of an event to a room; ValueError if one cannot be sent."""
    what = f"an event to room {room}"
    if "room" in fields:
        raise ValueError(f"{what}: the field name 'room' is reserved, because it holds the room's name")
    return unreserved(outgoing_fields(fields, what), what)


def _volatile_value(key: str, value: Any) -> Value:
    """A copy of a volatile value; ValueError if it cannot be sent under this key."""
    if not isinstance(key, str) or not key or not is_key(str.__str__(key)):
        raise ValueError(f"a key must be a string of 1 to {KEY_CHARS} characters, not {key!r}")
    checked = outgoing(value)
    if len(pack({"value": checked})) > ROOM_VALUE_BYTES:
        raise ValueError(
            f"the value of key {key!r} is larger than {ROOM_VALUE_BYTES} bytes; use `send` for large values"
        )
    return checked


class RunRoom(Room):
    """`ctx.room(name)`."""

    __slots__ = ("_context", "_name")

    def __init__(self, context: RunContext, name: str) -> None:
        self._context = context
        self._name = name

    def send(self, **fields: Any) -> None:
        event = _event_fields(self._name, fields)
        kind = self._context.plugins.room_kind(self._name).kind
        if kind is not None and kind.has_audiences:
            refuse_recipient_fields(event)
        is_anonymous = kind is not None and kind.has_secrets and not self._is_speech()
        self._context.add(RoomSend(room=self._name, fields=event, is_anonymous=is_anonymous))

    def send_to(self, audience: str | Iterable[str], /, **fields: Any) -> None:
        to = recipients_of(self._context, self._name, audience)
        event = _event_fields(self._name, fields)
        self._context.add(RoomSend(room=self._name, fields=event, to=to, is_anonymous=not self._is_speech()))

    def _is_speech(self) -> bool:
        """Whether the caller is speaking. Otherwise, they may have caused the event with a secret move."""
        return self._context.method.guard == "speech"

    def update(self, key: str, value: Any, *, at: tuple[float, float] | None = None) -> None:
        checked = _volatile_value(key, value)
        place = None if at is None else checked_place(at)
        self._context.add(RoomUpdate(room=self._name, key=key, value=checked, at=place))

    def join(self, user: Target, *others: Target, then: Callback | None = None, **fields: Any) -> Reply:
        context = self._context
        kind = self._context.plugins.room_kind(self._name)
        continuation = context.continuation(then)
        sent = outgoing_fields(fields, f"the fields of a join of room {self._name}")
        arguments: Message = {}
        if continuation is not None:
            arguments = {name: value for name, value in sent.items() if continuation.signature.takes(name)}
            continuation.signature.check_call(arguments)
            sent = {name: value for name, value in sent.items() if name not in arguments or kind.takes(name)}
        reply = context.next_reply()
        context.add(
            RoomJoin(
                room=self._name,
                user=oid_of(user),
                join=True,
                fields=sent,
                others=tuple(map(oid_of, others)),
                then=continuation.name if continuation else "",
                origin=context.me or 0,
                arguments=arguments,
            )
        )
        return reply

    def invite(self, user: Target) -> None:
        self._context.require_own(self._name, "invite")
        self._context.add(RoomInvite(room=self._name, user=oid_of(user)))

    def lock(self) -> None:
        self._context.require_own(self._name, "lock")
        if self._context.level < FeatureLevel.SAFE_RULES:  # an older primary would ignore the lock
            raise ValueError("ctx.room().lock() needs a finished upgrade; run `cs-cluster upgrade --finish`")
        self._change_access("lock")

    def unlock(self) -> None:
        self._context.require_own(self._name, "unlock")
        self._change_access("unlock")

    def _change_access(self, change: AccessChange) -> None:
        self._context.add(RoomAccess(self._name, change))

    def _send_datagram(self, session: int, peer: int, data: bytes) -> None:
        self._context.add(RoomDatagram(self._name, session, peer, data))

    def _protect(self, privacy: int) -> None:
        self._context.add(RoomProtect(room=self._name, privacy=int(privacy)))

    def leave(self, user: Target) -> None:
        self._context.add(RoomJoin(room=self._name, user=oid_of(user), join=False))

    def members(self) -> list[Member]:
        return self._context.people_in(self._name).members(self._name)

    def spectators(self) -> list[Member]:
        return self._context.people_in(self._name).spectators(self._name)

    def member(self, user: Target) -> Member | None:
        return self._context.people_in(self._name).member(self._name, oid_of(user))

    def start(self) -> None:
        self._start()

    def _start(self) -> Reply:
        self._context.require_members(self._name)
        if self._context.method.name.endswith(".on_start"):
            raise ValueError("ctx.room().start() in on_start: the room has just started")
        if refusal := self._context._drain_refusal(self._name.partition(":")[0]):
            raise refusal
        reply = self._context.next_reply()
        self._context.add(RoomStart(room=self._name))
        return reply

    def close(self) -> None:
        self._context.add(RoomClose(room=self._name))


class RunBot(Bot):
    """`ctx.bot(name)`."""

    __slots__ = ("_context", "_name")

    def __init__(self, context: RunContext, name: str) -> None:
        self._context = context
        self._name = name

    def join(self, room: str, *, hears: Callback | None = None) -> None:
        on_event = ""
        if hears is not None:
            method = self._context.internal_method(hears)
            method.signature.check_call({"room": room, "sender": "", "seq": 1, "fields": {}})
            on_event = method.name
        self._act("join", checked_room_name(room), hears=on_event)

    def leave(self, room: str) -> None:
        self._act("leave", checked_room_name(room))

    def send(self, room: str, /, **fields: Any) -> None:
        self._act("send", checked_room_name(room), fields=_event_fields(room, fields))

    def update(self, room: str, key: str, value: Any, *, at: tuple[float, float] | None = None) -> None:
        self._context.add(
            BotUpdate(
                name=self._name,
                plugin=self._context.method.plugin,
                room=checked_room_name(room),
                key=key,
                value=_volatile_value(key, value),
                at=None if at is None else checked_place(at),
            )
        )

    def remove(self) -> None:
        self._act("remove", "")

    def _act(self, act: str, room: str, *, fields: Message | None = None, hears: str = "") -> None:
        plugin = self._context.method.plugin
        self._context.add(
            BotAct(name=self._name, plugin=plugin, act=act, room=room, fields=fields, hears=hears)
        )
