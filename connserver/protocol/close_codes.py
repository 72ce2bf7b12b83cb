"""WebSocket close codes, which tell a client why its connection was closed.

Codes below 4000 are those of RFC 6455 and its IANA registry, the others are our own. TCP connections have no
close codes; there the code is in the last message, `goodbye`.
"""

from __future__ import annotations

from enum import IntEnum


class CloseCode(IntEnum):
    """What a client should do after its connection was closed."""

    NORMAL = 1000
    UNSUPPORTED = 1003
    """A type of frame that this connection does not allow."""
    NOT_UTF8 = 1007
    POLICY = 1008
    """The client did something that is refused; repeating it would be refused again."""
    TOO_LARGE = 1009
    RECONNECT = 1012
    """Connect again and resume: the gateway is stopping, or events were lost."""
    OVERLOADED = 1013
    """Too much output or too many requests are waiting. Resume later."""
    SESSION_EXPIRED = 4001
    REPLACED = 4002
    """Another connection has resumed the session."""
    KICKED = 4003
