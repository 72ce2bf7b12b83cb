"""Expands compact state updates, which docs/reference/protocol.md specifies, into `room.shared` messages."""

from __future__ import annotations

import struct
import time
from typing import Any, Final

import msgpack
import msgspec

from connserver.errors import ClientError
from connserver.protocol.conversion import to_text
from connserver.protocol.model import Message, Value

TIME_RANGE_MS: Final = 1 << 32
"""An update's timestamp is in milliseconds, modulo this."""
FLOAT32_LIMIT: Final = 65_536
"""An update that contains a float of this magnitude has 64-bit floats."""

_FLOAT32: Final = struct.Struct("f")
_decode_msgpack: Final = msgspec.msgpack.Decoder().decode


def is_compact(frame: bytes) -> bool:
    """Whether a frame is a compact update: a short MessagePack list, which no JSON text starts like."""
    return b"\x90" <= frame[:1] <= b"\x9f"


def is_world_frame(frame: bytes) -> bool:
    """Whether a frame on a JSON connection is a world's frame: a short MessagePack map."""
    return b"\x80" <= frame[:1] <= b"\x8f"


def decode_world_frame(frame: bytes) -> Message:
    """Return the message as JSON would have delivered it; ClientError if the frame is invalid."""
    try:
        message: Message = msgspec.to_builtins(_decode_msgpack(frame), str_keys=True)
    except (msgspec.DecodeError, ValueError, TypeError, RecursionError) as error:
        raise ClientError("bad_message", f"invalid world frame: {error!r}") from None
    return message


class CompactDecoder:
    """The name tables of one connection."""

    def __init__(self) -> None:
        self._tables: dict[int, dict[int, str]] = {}
        """By room number. Name 0 of a table is the room's name."""
        self._reference_s = time.time()
        """A timestamp that is within 24 days of those of the updates."""

    def observe(self, message: Message) -> None:
        """Take the server's time from an ordinary message, because the local clock can be far off."""
        timestamp = message.get("t")
        if isinstance(timestamp, (int, float)) and message.get("msg") == "room.shared":
            self._reference_s = timestamp

    def decode(self, frame: bytes) -> Message:
        """Return the equivalent `room.shared` message; ClientError if the frame is invalid."""
        try:
            return self._expand(*msgpack.unpackb(frame, strict_map_key=False))
        except (ValueError, TypeError, LookupError, AttributeError, RecursionError) as error:
            raise ClientError("bad_message", f"invalid compact update: {error!r}") from None

    def _expand(self, room: int, time_ms: int, changed: Any, *rest: Any) -> Message:
        ack = rest[-1] if rest and type(rest[-1]) is int else None
        gone, new_names = (*(rest if ack is None else rest[:-1]), None, None)[:2]
        if new_names and 0 in new_names:
            self._tables = {number: old for number, old in self._tables.items() if old[0] != new_names[0]}
            self._tables[room] = {}
        names = self._tables[room]
        if new_names:
            names.update(new_names)
        wraps = round((self._reference_s * 1000 - time_ms) / TIME_RANGE_MS)
        self._reference_s = (time_ms + wraps * TIME_RANGE_MS) / 1000
        message: Message = {"msg": "room.shared", "room": names[0], "t": self._reference_s}
        message["set"] = _with_names(changed, names)
        if gone:
            message["gone"] = [[names[number] for number in path] for path in gone]
        if ack is not None:
            message["ack"] = ack
        return message


def _with_names(value: Any, names: dict[int, str]) -> Value:
    """The value as JSON would have delivered it."""
    kind = type(value)
    if kind is float:
        return _shortest_decimal(value)
    if kind is dict:
        return {names[number]: _with_names(item, names) for number, item in value.items()}
    if kind is list:
        return [_with_names(item, names) for item in value]
    return to_text(value) if kind is bytes else value


def _shortest_decimal(value: float) -> float:
    """Round a 32-bit float to six or seven significant digits, so that 0.1 stays 0.1."""
    if abs(value) > FLOAT32_LIMIT or _as_float32(value) != value:
        return value
    rounded = float(f"{value:.6g}")
    return rounded if _as_float32(rounded) == value else float(f"{value:.7g}")


def _as_float32(value: float) -> float:
    return _FLOAT32.unpack(_FLOAT32.pack(value))[0]  # type: ignore[no-any-return]
