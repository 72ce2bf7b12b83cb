"""The classic encoding: one `name:value` per line.

    msg:chat.say
    room:lobby
    text:50%25 off, 100 % sure
    pos.x:1.5
    tags.0:red
    tags.1:blue
    scores.%37 seas:3
    offers{}:
    seen[]:
    guild~:

A line is split at its first colon. `%XX` stands for a byte of UTF-8; a `%` without two hex digits stands for
itself, because old clients send it so. NUL, CR, LF and `%` are escaped, and in a name or key also `.`, `:`,
`]`, `}` and `~`, and the first digit of a key that could be an index.

A dot in a name leads one level down: into a map by name, or into a list by index (0, 1, 2 … in order). `[]`,
`{}` and `~` after a name mean an empty list, an empty map and null; they have no value. Lines end with LF or
CRLF. All other values are text until they are converted.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache
from itertools import islice, pairwise
from typing import Final, TypeAlias

from connserver.errors import ClientError
from connserver.limits import Limits
from connserver.protocol.conversion import to_text
from connserver.protocol.model import MAX_NESTING_DEPTH, Message, Value, check_message, shown

_Container: TypeAlias = dict[str, Value] | list[Value]

_index = re.compile(r"(0|[1-9][0-9]{0,5})\Z").match
_replace_escapes = re.compile(rb"(?:%[0-9A-Fa-f]{2})+").sub
_MARKS: Final[dict[str, Callable[[], Value]]] = {"[]": list, "{}": dict}
_NULL_MARK: Final = "~"
_head_lines = re.compile(rb"^(msg|id):([^\r\n]*)\r?\n", re.MULTILINE).finditer
MAX_HEAD_LINES: Final = 64
"""Maximum number of `msg` and `id` lines examined in an invalid message."""
_to_escape = re.compile("[%\0\r\n]").search
_ESCAPES: Final = {ord("%"): "%25", 0: "%00", ord("\r"): "%0D", ord("\n"): "%0A"}
_KEY_ESCAPES: Final = _ESCAPES | {ord(character): f"%{ord(character):02X}" for character in ".:]}~"}


def decode(data: bytes, limits: Limits, require_msg: bool = True) -> Message:
    """Decode a message from its lines; ClientError names the invalid line."""
    try:
        text = data.decode()
    except UnicodeDecodeError as error:
        raise ClientError("bad_message", f"invalid UTF-8 at byte {error.start}") from None
    if "\r" in text:
        text = text.replace("\r\n", "\n").removesuffix("\r")
    message: Message = {}
    levels = min(limits.nesting_levels, MAX_NESTING_DEPTH)
    containers: dict[str, _Container] = {}
    for line in text.strip("\n").split("\n"):
        name, colon, value = line.partition(":")
        if not colon:
            raise ClientError("bad_message", f"the line {shown(line)} has no colon; use name:value")
        if "%" in value:
            value = _unescape(value)
        if name.isidentifier() and name.isascii():
            if name in message:
                raise ClientError("bad_message", f"the name {shown(name)} occurs twice")
            message[name] = value
        else:
            _put_nested(message, name, value, levels, containers)
    check_message(message, limits, require_msg)
    return message


def head(data: bytes) -> list[tuple[str, Value]]:
    """Return every occurrence of the fields `msg` and `id` in an invalid message."""
    fields: list[tuple[str, Value]] = []
    for line in islice(_head_lines(data), MAX_HEAD_LINES):
        try:
            fields.append((line[1].decode(), _unescape(line[2].decode())))
        except UnicodeDecodeError, ClientError:
            pass
    return fields


def encode(message: Message) -> bytes:
    """Encode a message as lines that end with LF."""
    lines: list[str] = []
    for name, value in message.items():
        if type(value) is str:
            lines.append(f"{_name(name)}:{_escape(value)}\n")
        else:
            _write(_name(name), value, lines)
    return "".join(lines).encode()


def _escape(text: str) -> str:
    return text.translate(_ESCAPES) if _to_escape(text) else text


@lru_cache(4_096)
def _name(name: str) -> str:
    """Escape a name or key as one component of a path."""
    if _index(name):
        return f"%{ord(name[0]):02X}{name[1:]}"
    return name.translate(_KEY_ESCAPES)


def _write(path: str, value: Value, lines: list[str]) -> None:
    if isinstance(value, dict):
        for name, member in value.items():
            _write(f"{path}.{_name(name)}", member, lines)
        if not value:
            lines.append(f"{path}{{}}:\n")
    elif isinstance(value, list):
        for index, item in enumerate(value):
            _write(f"{path}.{index}", item, lines)
        if not value:
            lines.append(f"{path}[]:\n")
    elif value is None:
        lines.append(f"{path}~:\n")
    else:
        lines.append(f"{path}:{_escape(to_text(value))}\n")


def _unescape(text: str) -> str:
    try:
        return _replace_escapes(
            lambda match: bytes.fromhex(match[0].replace(b"%", b"").decode()), text.encode()
        ).decode()
    except UnicodeDecodeError:
        raise ClientError("bad_message", f"the escapes in {shown(text)} are invalid UTF-8") from None


def _put_nested(
    message: Message, path: str, text: str, levels: int, containers: dict[str, _Container]
) -> None:
    """Add a value whose name is a path, or has a mark or escapes.

    `containers` caches the containers of earlier lines by path, so that each item of a long list needs no
    traversal.
    """
    name, value = _unmark(path, text)
    last = name.rpartition(".")[2]
    outer = name.removesuffix(last)
    container = containers.get(outer)
    if container is None:
        container = containers[outer] = _container(message, name, path, levels)
    key = _key(container, last, path)
    if not _is_new(container, key):
        raise ClientError("bad_message", f"the name {shown(path)} occurs twice")
    _put(container, key, value)


def _container(message: Message, name: str, path: str, levels: int) -> _Container:
    """Return the map or list that holds the last component of a name, creating it if necessary."""
    steps = name.split(".")
    if len(steps) > levels:
        raise ClientError("too_large", "the message has too many nested maps and lists")
    container: _Container = message
    for step, following in pairwise(steps):
        key = _key(container, step, path)
        if _is_new(container, key):
            inner: _Container = [] if _index(following) else {}
            _put(container, key, inner)
            container = inner
            continue
        inside: Value = container[key]  # type: ignore[index]  # _key gives what the container takes
        # an empty container comes from a mark, so its name already has a value
        if not inside or not isinstance(inside, dict | list):
            raise ClientError("bad_message", f"{shown(path)} is inside a name that already has a value")
        container = inside
    return container


def _unmark(path: str, text: str) -> tuple[str, Value]:
    """The name without its mark, and the value of the mark or the text."""
    make = _MARKS.get(path[-2:])
    null = path.endswith(_NULL_MARK)
    if make is None and not null:
        return path, text
    if text:
        raise ClientError(
            "bad_message", f"{shown(path)} is marked as empty or null, so it must have no value"
        )
    return (path[:-1], None) if null or make is None else (path[:-2], make())


def _key(container: _Container, step: str, path: str) -> str | int:
    """The name or index that one step of a path means in this container."""
    if isinstance(container, list):
        if not _index(step) or int(step) > len(container):
            raise ClientError("bad_message", f"{shown(path)}: the next index must be {len(container)}")
        return int(step)
    return _unescape(step) if "%" in step else step


def _is_new(container: _Container, key: str | int) -> bool:
    return key == len(container) if isinstance(container, list) else key not in container


def _put(container: _Container, key: str | int, value: Value) -> None:
    if isinstance(container, list):
        container.append(value)
    else:
        container[str(key)] = value
