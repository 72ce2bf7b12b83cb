"""Messages for earlier Python clients, which give up a connection if a key in a message is no name.

They get a name made of the key in its place, the same one in all messages.
"""

from __future__ import annotations

from functools import lru_cache
from hashlib import blake2b
from typing import Any, Final

from connserver.protocol.model import Message, Value, is_name

NAMES_ONLY: Final = "connserver-python/0.1.0"
"""`client` in the `hello` of these clients. Today's client says more (`connserver/client/machine.py`)."""

_MADE_CHARS: Final = 34


def with_names(message: Message) -> Message:
    """The message with names as all keys; the same object if it has no others."""
    found = _named(message)
    if message.get("msg") in ("room.shared", "session.shared"):  # their paths consist of keys, too
        gone, splices = message.get("gone"), message.get("splice")
        if isinstance(gone, list):
            found["gone"] = [_path(path) for path in gone]
        if isinstance(splices, list):
            found["splice"] = [
                [_path(one[0]), *_named(one[1:])] if isinstance(one, list) and one else one for one in splices
            ]
    return found if found != message else message


def _path(path: Value) -> Value:
    if not isinstance(path, list):
        return path  # of a plugin's own event with this name
    return [_name_for(key) if isinstance(key, str) else key for key in path]


def _named(value: Any) -> Any:
    if isinstance(value, dict):
        return {_name_for(key): _named(item) for key, item in value.items()}
    return [_named(item) for item in value] if isinstance(value, list) else value


@lru_cache(4_096)
def _name_for(key: str) -> str:
    """The key if it is a name, else one made of it. A name that looks like a made one is replaced, too, so
    that no two keys get the same."""
    if is_name(key) and not (len(key) == _MADE_CHARS and key.startswith("_.")):
        return key
    return f"_.{blake2b(key.encode(), digest_size=(_MADE_CHARS - 2) // 2).hexdigest()}"
