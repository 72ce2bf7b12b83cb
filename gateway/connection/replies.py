"""Replies and events that the gateway creates itself: `hello`, `ping`, `time`, errors and `goodbye`.

Every reply has the `msg` and the `id` of its request, and `status`.
"""

from __future__ import annotations

from connserver.errors import ClientError
from connserver.limits import Limits
from connserver.protocol.conversion import convert
from connserver.protocol.hello import hello_fields, time_fields
from connserver.protocol.model import RESERVED, Message, Value
from connserver.runtime.clock import ClusterClock

UNNAMED = "error"
"""`msg` of an error reply if the method of the request could not be read."""


def reply(message: Message, fields: Message) -> Message:
    """A reply to this request. `fields` begin with `status`."""
    head: Message = {"msg": message["msg"]}
    if "id" in message:
        head["id"] = message["id"]
    return {**head, **fields}


def error_reply(message: Message, error: ClientError) -> Message:
    """The error reply to a request, whose `msg` may be missing if it was unreadable."""
    return reply({"msg": UNNAMED, **message}, {**error.fields()})


def hello(message: Message, limits: Limits, keepalive_ms: int, clock: ClusterClock) -> Message:
    """The reply to `hello`: protocol version and limits."""
    return reply(
        message, {"status": 0, **hello_fields(message, limits, keepalive_ms, clock(), clock.world_offset)}
    )


def ping(message: Message) -> Message:
    """The reply to `ping`, which echoes its fields."""
    same = {name: value for name, value in message.items() if name not in RESERVED}
    return reply(message, {"status": 0, **same})


def time(message: Message, clock: ClusterClock) -> Message:
    """The reply to `time`."""
    return reply(message, {"status": 0, **time_fields(clock(), clock.world_offset)})


def goodbye(code: int, reason: str) -> Message:
    """The last event on a connection without close frames: why the gateway closes it."""
    return {"msg": "goodbye", "code": int(code), "reason": reason}  # a CloseCode has no text form


KEEPALIVE: Message = {"msg": "keepalive"}
"""Sent if nothing else was sent for `keepalive_ms`, so that clients and proxies keep the connection."""

LOGIN_WAITING: Message = {"msg": "login.waiting"}
"""The keepalive for a client that waits in line."""


def integer_argument(message: Message, name: str, default: int) -> int:
    """An integer argument, also from an encoding without types; ClientError `bad_argument` if it is none."""
    if name not in message:
        return default
    try:
        value = convert(message[name], int)
    except ValueError as error:
        raise ClientError("bad_argument", f"{name}: {error}") from None
    assert type(value) is int
    return value


def resume_arguments(message: Message) -> Message:
    """The arguments `n` and `rooms` of `session.resume`, checked, with integers as such in every encoding."""
    arguments: Message = {}
    if message.get("n") not in (None, ""):
        arguments["n"] = _event_number(message, "n")
    rooms = message.get("rooms")
    if rooms in (None, ""):
        return arguments
    if isinstance(rooms, dict):
        rooms = [rooms]
    if not isinstance(rooms, list):
        raise ClientError("bad_argument", "rooms: must be a list of {room, seq}")
    seen: list[Value] = []
    for entry in rooms:
        if not isinstance(entry, dict) or not isinstance(entry.get("room"), str):
            raise ClientError("bad_argument", "rooms: must be a list of {room, seq}")
        seen.append({"room": entry["room"], "seq": _event_number(entry, "seq")})
    arguments["rooms"] = seen
    return arguments


def _event_number(message: Message, name: str) -> int:
    """The number of an event, which begins at 1; 0 stands for none."""
    value = integer_argument(message, name, 0)
    if value < 0:
        raise ClientError("bad_argument", f"{name}: must be 0 or the number of an event, not {value}")
    return value
