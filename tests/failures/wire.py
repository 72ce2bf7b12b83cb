"""Encodes and decodes messages in JSON and the classic encoding, independently of the product's codecs.

This exposes bugs in those codecs. Only what these tests send is supported: flat values and one list of maps.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final

JSON: Final = "json"
CLASSIC: Final = "classic"
BOTH: Final = (JSON, CLASSIC)
TERMINATORS: Final = {JSON: b"\n", CLASSIC: b"\0"}
NUMBERS: Final = frozenset({"id", "status", "value", "seq", "k", "n", "given", "taken", "code", "to"})
"""Fields that are integers; the classic encoding has no types."""

Fields = dict[str, Any]


def frame(encoding: str, fields: Mapping[str, Any]) -> bytes:
    """An encoded message with its terminator."""
    if encoding == JSON:
        return json.dumps(fields, separators=(",", ":")).encode() + b"\n"
    return "".join(f"{name}:{value}\n" for name, value in _flat(fields)).encode() + b"\0"


def _flat(fields: Mapping[str, Any]) -> list[tuple[str, Any]]:
    pairs: list[tuple[str, Any]] = []
    for name, value in fields.items():
        if isinstance(value, list):
            for index, entry in enumerate(value):
                pairs += [(f"{name}.{index}.{inner}", item) for inner, item in entry.items()]
        else:
            pairs.append((name, value))
    return pairs


def fields(encoding: str, payload: bytes) -> Fields:
    """Decode a message without its terminator; ValueError if it is invalid."""
    if encoding == JSON:
        decoded = json.loads(payload)
        if not isinstance(decoded, dict):
            raise ValueError(f"expected a map: {payload!r}")
        return decoded
    pairs = [line.partition(":") for line in payload.decode().splitlines() if line]
    return {name: _value(name, value) for name, _, value in pairs}


def _value(name: str, text: str) -> Any:
    digits = text.removeprefix("-")
    return int(text) if name in NUMBERS and digits.isascii() and digits.isdigit() else text


class MessageSplitter:
    """Splits the bytes of one direction of a connection into messages; empty ones are skipped."""

    def __init__(self, encoding: str) -> None:
        self.encoding = encoding
        self._rest = b""

    def feed(self, data: bytes) -> list[Fields]:
        """The messages that these bytes complete, in order."""
        *whole, self._rest = (self._rest + data).split(TERMINATORS[self.encoding])
        return [fields(self.encoding, payload) for payload in whole if payload.strip()]
