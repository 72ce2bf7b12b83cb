"""Typed access to the fields of received messages. A field of the wrong type is treated as missing."""

from __future__ import annotations

from connserver.errors import ERROR_CODES, ClientError, Refused
from connserver.limits import Limits
from connserver.protocol.model import Message, Value

REPLY_LIMITS = Limits(nesting_levels=64, fields=100_000)
"""Replies can be deeper and have more fields than requests. CLIENT_MESSAGE_BYTES limits their size."""


def integer(message: Message, name: str, default: int = 0) -> int:
    """A non-negative integer field."""
    value = message.get(name)
    return value if type(value) is int and value >= 0 else default


def text(message: Message, name: str, default: str = "") -> str:
    value = message.get(name)
    return value if type(value) is str else default


def number(message: Message, name: str) -> float:
    value = message.get(name)
    return float(value) if isinstance(value, (int, float)) else 0.0


def seconds(message: Message) -> float:
    """The timestamp `t` of a state update, or 0 if it has none."""
    return number(message, "t")


def error_of(reply: Message) -> ClientError:
    """The error in a reply. An unknown code becomes `Refused` with that code."""
    error = text(reply, "error")
    reason = text(reply, "reason", "no reason given")
    retry_after_ms = integer(reply, "retry_after_ms") if "retry_after_ms" in reply else None
    if error == "refused":
        return Refused(text(reply, "code", "refused"), reason, retry_after_ms=retry_after_ms)
    if error not in ERROR_CODES:
        return Refused(error or "unnamed", reason)
    return ClientError(
        error,
        reason,
        code=text(reply, "code") or None,
        retry_after_ms=retry_after_ms,
        incident=text(reply, "incident") or None,
    )


def maps_in(value: Value) -> list[Message]:
    """The items of a list that are maps; empty if `value` is not a list."""
    return [item for item in value if isinstance(item, dict)] if isinstance(value, list) else []
