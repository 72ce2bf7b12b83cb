"""The reply to `hello`, which gateways send before the login and workers after it."""

from __future__ import annotations

from connserver import __version__
from connserver.errors import ClientError
from connserver.limits import LARGEST_INTEGER, PROTOCOL_VERSION, RELAY_BYTES_FACTOR, Limits
from connserver.protocol.conversion import convert
from connserver.protocol.model import Message, Value

SERVER = f"connserver/{__version__}"

MIN_OFFSET_S = 0.01
"""Clients are not told of a smaller difference between Unix time and world time."""


def hello_fields(
    message: Message, limits: Limits, keepalive_ms: int, now: float, world_offset: float = 0.0
) -> Message:
    """Return the fields of the reply: protocol version, limits and time.

    A client that requests a later protocol version gets the newest one that this server supports. For the
    times, see `time_fields`.
    """
    requested = message.get("protocol", PROTOCOL_VERSION)
    try:
        version = convert(requested, int)
    except ValueError as error:
        raise ClientError("bad_argument", f"protocol: {error}") from None
    assert isinstance(version, int)
    if version < 1:
        raise ClientError("bad_argument", "protocol: must be 1 or more")
    client_limits: dict[str, Value] = {
        "message_bytes": limits.message_bytes,
        "messages_per_s": limits.messages_per_s,
        "bytes_per_s": limits.bytes_per_s,
        "relay_bytes_per_s": limits.bytes_per_s * RELAY_BYTES_FACTOR,
        "burst": limits.burst,
        "fields": limits.fields,
        "nesting_levels": limits.nesting_levels,
        "requests_in_flight": limits.requests_in_flight,
    }
    return {
        "protocol": min(version, PROTOCOL_VERSION),
        "server": SERVER,
        "limits": client_limits,
        "keepalive_ms": keepalive_ms,
        "time_ms": int((now + world_offset) * 1000),
        **_offset_field(world_offset),
    }


def read_build(value: Value) -> int:
    """Return a client's build number, or 0 if it is missing or invalid."""
    try:
        build = convert(value or 0, int)
    except ValueError:
        return 0
    return build if isinstance(build, int) and 0 <= build <= LARGEST_INTEGER else 0


def time_fields(now: float, world_offset: float) -> Message:
    """Return the fields of the reply to `time`. World time is `world_offset` ahead of the Unix time `now`.

    `time` is world time, because clients that do not know `unix_offset` must still be able to move.
    """
    return {"time": round(now + world_offset, 3), **_offset_field(world_offset)}


def _offset_field(world_offset: float) -> Message:
    return {"unix_offset": round(-world_offset, 3)} if abs(world_offset) >= MIN_OFFSET_S else {}
