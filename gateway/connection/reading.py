"""Decodes a client's message, and converts its `id` to a number in untyped encodings.

Exactly-once delivery needs an `id` that is an integer or an integral float, but the classic and XML encodings
have only strings. A string in the canonical form of such a number counts as one, and the reply contains the
same string.
"""

from __future__ import annotations

import re
from typing import Final

from connserver.errors import ClientError
from connserver.limits import LARGEST_INTEGER, Limits
from connserver.protocol.encodings import BYTE_ORDER_MARK, Encoding, decode
from connserver.protocol.model import Message

_NUMBER: Final = re.compile(r"(?:0|-?[1-9][0-9]{0,15}|-?(?:0|[1-9][0-9]{0,15})\.0)\Z")
_UNTYPED: Final = frozenset({int(Encoding.CLASSIC), int(Encoding.XML)})


def read_message(encoding: int, payload: bytes, limits: Limits) -> Message:
    """Decode a message, which may begin with a byte order mark; ClientError `bad_message` or `too_large`."""
    try:
        message = decode(encoding, payload, limits)
    except ClientError:
        if not payload.startswith(BYTE_ORDER_MARK):
            raise
        message = decode(encoding, payload.removeprefix(BYTE_ORDER_MARK), limits)
    if encoding in _UNTYPED and "id" in message:
        text = message["id"]
        if type(text) is str and _NUMBER.match(text):
            number = float(text) if "." in text else int(text)
            if abs(number) <= LARGEST_INTEGER:
                message["id"] = number
    return message
