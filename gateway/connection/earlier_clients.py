"""Compatibility with old Python clients, which disconnect if a key in a message is not a valid name.

Such keys are replaced by a name derived from their hash, which is the same in all messages.
"""

from __future__ import annotations

from functools import lru_cache
from hashlib import blake2b
from typing import Any, Final

from connserver.protocol.model import Message, Value, is_name

NAMES_ONLY: Final = "connserver-python/0.1.0"
"""The `client` field in the `hello` of these clients. Current clients send a longer string."""

_DERIVED_NAME_CHARS: Final = 34


def with_names(message: Message) -> Message:
    """The message with invalid keys replaced; the same object if it has none."""
    renamed = _named(message)
    if message.get("msg") in ("room.shared", "session.shared"):  # their paths consist of keys, too
        gone = message.get("gone")
        splices = message.get("splice")
        if isinstance(gone, list):
            renamed["gone"] = [_path(path) for path in gone]
        if isinstance(splices, list):
            renamed["splice"] = [_splice(splice) for splice in splices]
    return renamed if renamed != message else message


def _splice(splice: Value) -> Value:
    if not isinstance(splice, list) or not splice:
        return splice
    path, *change = splice
    return [_path(path), *_named(change)]


def _path(path: Value) -> Value:
    if not isinstance(path, list):
        return path  # a plugin's own event with the same name
    return [_name_for(key) if isinstance(key, str) else key for key in path]


def _named(value: Any) -> Any:
    if isinstance(value, dict):
        return {_name_for(key): _named(item) for key, item in value.items()}
    return [_named(item) for item in value] if isinstance(value, list) else value


@lru_cache(4_096)
def _name_for(key: str) -> str:
    """The key if it is a valid name, otherwise a derived one. A key that looks like a derived name is
    replaced too, to prevent collisions.
    """
    looks_derived = len(key) == _DERIVED_NAME_CHARS and key.startswith("_.")
    if is_name(key) and not looks_derived:
        return key
    return f"_.{blake2b(key.encode(), digest_size=(_DERIVED_NAME_CHARS - 2) // 2).hexdigest()}"
