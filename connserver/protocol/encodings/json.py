"""JSON: one object per message. Bytes are base64 text; all other values have a type of their own.

Duplicate names are refused, although the fast parser (orjson) silently keeps the last one. Each member needs
one colon, so the number of members is compared with the number of colons. If they are equal there can be no
duplicate; otherwise the text is parsed again with the standard library.

orjson also reads an integer beyond 64 bits as a float. Therefore every message with such a large float is
parsed again, and integers out of range are refused.
"""

from __future__ import annotations

import json
import re
from itertools import islice
from typing import Any, NoReturn

import orjson

from connserver.errors import ClientError
from connserver.limits import LARGEST_INTEGER, Limits
from connserver.protocol.conversion import to_text
from connserver.protocol.model import Message, Value, check_message, unique_map

_separator = re.compile(rb'"[ \t\r\n]*:').findall

_TEXT = rb'"[^"\\]*+(?>(?:\\.[^"\\]*+)*)(?:"|\\?\Z)'
_tokens = re.compile(
    rb'[^][{}"]*+(?:([][{}])|(%b)(?>(?:[ \t\r\n]*+:[ \t\r\n]*+(?>(%b|[^][{},": \t\r\n]++(?!\Z))?))?)|\Z)'
    % (_TEXT, _TEXT),
    re.DOTALL,
).finditer
"""Tokenizes a message into brackets and strings. A name with a scalar value matches together with that value.
"""
MAX_HEAD_TOKENS = 1_024
"""Maximum number of tokens searched for `msg` and `id` in an invalid message, which could be hostile."""


def decode(data: bytes, limits: Limits, require_msg: bool = True) -> Message:
    """Decode a message; ClientError says where it is invalid."""
    try:
        message = orjson.loads(data)
    except ValueError as error:
        # orjson has one exception type, so only its text identifies excessive nesting.
        too_deep = "depth" in str(error) or "recursion" in str(error).lower()
        raise ClientError(
            "too_large" if too_deep else "bad_message", f"invalid JSON message: {error}"
        ) from None
    members = check_message(message, limits, require_msg)
    if members != data.count(b":") and members != len(_separator(data)):
        _parse_strictly(data)
    return message  # type: ignore[no-any-return]  # checked above


def is_whole(data: bytes) -> bool:
    """Whether all brackets are closed."""
    levels = 0
    for token in _tokens(data):
        if token[1] is not None:
            levels += 1 if token[1] in b"[{" else -1
    return levels <= 0


def head(data: bytes) -> list[tuple[str, Value]]:
    """Return every occurrence of the fields `msg` and `id` in an invalid message."""
    fields: list[tuple[str, Value]] = []
    levels = 0
    for token in islice(_tokens(data), MAX_HEAD_TOKENS):
        bracket, name, value = token.groups()
        if bracket is not None:
            levels += 1 if bracket in b"[{" else -1
        elif levels == 1 and value is not None and name in (b'"msg"', b'"id"'):
            try:
                fields.append((name[1:-1].decode(), json.loads(value.decode(), strict=False)))
            except ValueError:
                pass
    return fields


def encode(message: Message) -> bytes:
    """Encode a message on one line. Values must be of the model: a float that is not finite would become
    null."""
    return orjson.dumps(message, default=_base64)


def _base64(value: object) -> str:
    if type(value) is not bytes:
        raise TypeError(f"{type(value).__name__} cannot be part of a message")
    return to_text(value)


def _parse_strictly(data: bytes) -> None:
    """Parse again, rejecting duplicate names and large integers. The nesting depth is already checked."""
    try:
        json.loads(data, object_pairs_hook=unique_map, parse_int=_exact_integer, parse_constant=_no_constant)
    except ValueError as error:
        raise ClientError("bad_message", f"invalid JSON message: {error}") from None


def _exact_integer(text: str) -> Any:
    # 17 characters hold a sign and the 16 digits of the largest integer
    if len(text) > 17 or not -LARGEST_INTEGER <= int(text) <= LARGEST_INTEGER:
        raise ValueError("an integer outside ±(2^53-1)")
    return 0


def _no_constant(text: str) -> NoReturn:
    raise ValueError(f"{text} is not a JSON number")
