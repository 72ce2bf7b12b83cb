"""What a world needs from its client."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from connserver.protocol.model import Message, Value


@dataclass(frozen=True, slots=True)
class Link:
    """The client's interface for its worlds.

    * `now`, `rtt`: the server's clock and the round-trip time.
    * `check_input`: raises ClientError unless a method and its arguments are a valid input to a room.
    * `send`: sends a request or an input once, and returns False if there is no session to send it in.
    """

    now: Callable[[], float]
    rtt: Callable[[], float]
    check_input: Callable[[str, str, Message], None]
    send: Callable[[Message | list[Value]], bool]
