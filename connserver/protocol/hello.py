"""The reply to `hello`, which gateways send before the login and workers after it."""

from __future__ import annotations

from connserver import __version__
from connserver.errors import ClientError
from connserver.limits import PROTOCOL_VERSION, Limits
from connserver.protocol.conversion import convert
from connserver.protocol.model import Message, Value

SERVER = f"connserver/{__version__}"


def hello_fields(message: Message, limits: Limits, keepalive_ms: int, wall: float) -> Message:
    """Return the fields of the reply: protocol version, limits and time.

    A client that requests a later protocol version gets the newest one that this server supports. `wall` is
    Unix time in seconds. Raises ClientError `bad_argument` if the version is invalid.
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
        "time_ms": int(wall * 1000),
    }
