"""The short form of messages in `cs-cluster client`: `method field=value …`.

A value that is valid JSON, such as 42, is sent as JSON unless the method expects a string there.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, Final, NoReturn

from connserver.errors import ClientError
from connserver.limits import Limits
from connserver.protocol.model import Message, Value, check_value

_FIELD: Final = re.compile(
    r"""\s*([^\s=]+)(?:=(?:'([^']*)'|"((?:[^"\\]|\\.)*)"|((?!['"])(?:\\[ ]|\S)*)))?(?=\s|\Z)""", re.DOTALL
)
"""Matches `name=value`. The value is quoted, or ends at the next unescaped space."""
_STRING_TYPES: Final = frozenset({"text", "base64", "object id"})
"""The argument types that take a string, apart from enumerations such as `one of 'red', 'blue'`."""


def short_form(text: str) -> Message:
    """Parse a line into a message whose values are all strings. Raises ValueError with a message for the
    user.
    """
    method, *rest = text.split(None, 1)
    message: Message = {"msg": method}
    line = rest[0].rstrip() if rest else ""
    position = 0
    while position < len(line):
        match = _FIELD.match(line, position)
        if match is None or match.end(1) == match.end():
            word = line[position:].split()[0]
            raise ValueError(
                f"{word!r} is not a field; write name=value, and quote a value that contains spaces"
            )
        name, single, double, plain = match.groups()
        if double is not None:
            message[name] = re.sub(r'\\(["\\])', r"\1", double)
        else:
            message[name] = single if single is not None else plain.replace("\\ ", " ")
        position = match.end()
    return message


def has_json_values(message: Message) -> bool:
    """Whether any value could also be read as JSON, so that the method's argument types are needed."""
    return any(_parse_json(value) != value for name, value in message.items() if name not in ("msg", "id"))


def with_types(message: Message, types: Mapping[str, str]) -> Message:
    """Parse the values as JSON, except where the method's argument `types` call for a string."""
    return {
        name: value
        if name == "msg" or _expects_string(types.get(name, "anything"), value)
        else _parse_json(value)
        for name, value in message.items()
    }


def argument_types(reply: Message) -> dict[str, dict[str, str]]:
    """Return each method's argument types, given the reply to `methods`."""
    methods: Any = reply.get("methods", [])
    types: dict[str, dict[str, str]] = {}
    for method in methods:  # a method is listed once for each room kind that has it
        named = {argument["name"]: argument["type"] for argument in method["arguments"]}
        types.setdefault(method["name"], {}).update(named)
    return types


def _expects_string(type_name: str, value: Value) -> bool:
    options = type_name.split(" or ")
    if value == "null" and "null" in options:
        return False
    return not _STRING_TYPES.isdisjoint(options) or type_name.startswith("one of ")


def _parse_json(value: Value) -> Value:
    """Parse a string as JSON if the result is valid in a message, and otherwise return it unchanged."""
    assert isinstance(value, str)
    try:
        parsed: Value = json.loads(value, parse_constant=_reject_constant)
        check_value(parsed, Limits())
    except ValueError, ClientError, RecursionError:
        return value
    return parsed


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(name)
