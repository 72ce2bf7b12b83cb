"""The checks that a gateway applies before a worker sees a request."""

from __future__ import annotations

from connserver.errors import ClientError
from connserver.limits import Limits
from connserver.protocol.encodings import Encoding, decode
from connserver.protocol.model import Message, check_message, pack


def check_request(message: Message, limits: Limits) -> None:
    """Raise the ClientError with which a gateway would reject this message."""
    check_message(message, limits)
    _check_size(
        pack(message), limits.login_message_bytes if message["msg"] == "login" else limits.message_bytes
    )


def read_http_arguments(body: bytes, limits: Limits, *, is_call: bool) -> Message:
    """The arguments in the body of an HTTP request; ClientError if a gateway would reject it."""
    _check_size(body, limits.message_bytes)
    return decode(Encoding.JSON, body or b"{}", limits, False) if is_call else {}


def _check_size(data: bytes, max_bytes: int) -> None:
    if len(data) > max_bytes:
        raise ClientError("too_large", f"the message has {len(data)} bytes; at most {max_bytes} are allowed")
