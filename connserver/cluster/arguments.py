"""Arguments of operators' commands, which the command line sends as a map to gossip processes and workers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

from connserver.limits import ADMIN_ROWS
from connserver.protocol.records import Meta, convert

Arguments = Mapping[str, Any]


def argument(arguments: Arguments, name: str, kind: Any, what: str) -> Any:
    """An argument of this type, None if it is missing. `what`: the type in words.

    ValueError says what the argument must be; also if it is missing and the type does not include None.
    """
    try:
        return convert(arguments.get(name), kind)
    except ValueError:
        raise ValueError(f"`{name}` must be {what}") from None


def fields_argument(arguments: Arguments) -> dict[str, Any]:
    """The values of an object's fields."""
    fields: dict[str, Any] = argument(arguments, "fields", dict[str, Any], "a map of field names to values")
    return fields


def limit_argument(arguments: Arguments, default: int = ADMIN_ROWS) -> int:
    """The most rows of an answer."""
    kind = Annotated[int, Meta(ge=1, le=ADMIN_ROWS)] | None
    return argument(arguments, "limit", kind, f"an integer from 1 to {ADMIN_ROWS}") or default
