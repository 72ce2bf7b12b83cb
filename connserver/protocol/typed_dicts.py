"""Reads the members of a TypedDict: which types they have, which can be missing, and their defaults."""

from __future__ import annotations

import typing
from typing import Any, Final

from msgspec import Struct

NO_DEFAULT: Final = object()


class DeclaredMember(Struct, frozen=True):
    """A member as it was declared. `is_optional`: it can be missing. `default`: that of `wins: int = 0`."""

    name: str
    annotation: Any
    is_optional: bool
    default: Any


def members_of(record: Any) -> list[DeclaredMember]:
    """The members of a TypedDict. Only defaults in its own body count: Python does not inherit them."""
    # With annotations as text (PEP 563) only the evaluated hints have NotRequired, not the class.
    marked = typing.get_type_hints(record, include_extras=True)
    members = []
    for name, hint in marked.items():
        mark = typing.get_origin(hint)
        can_miss = name in record.__optional_keys__ and mark is not typing.Required
        default = vars(record).get(name, NO_DEFAULT)
        is_optional = default is NO_DEFAULT and (can_miss or mark is typing.NotRequired)
        members.append(DeclaredMember(name, hint, is_optional, default))
    return members
