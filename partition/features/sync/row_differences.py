"""Compares maps of *rows*, which are records whose members are all required scalars.

The result is that of `shared_changes.difference`. The loop is generated, because visiting the members by name
takes a third of the time. The only text that goes into its source is the names of declared members.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final, TypeAlias

from connserver.protocol.annotations import MapOf, Record, Type
from connserver.protocol.model import Message
from partition.objects.schema.fields import compile_type

ChangedRows: TypeAlias = Callable[[Any, Any], Message]
"""Takes the former and the current map, and returns the new rows and the changed members of the others."""

_SOURCE: Final = """
def changed_rows(former, current):
    changed = {{}}
    for key, row in current.items():
        if (old := former.get(key)) is None:
            changed[key] = row
            continue
        members = {{}}{members}
        if members:
            changed[key] = members
    return changed
"""
_MEMBER: Final = """
        if (new := row[{0!r}]) is not (before := old[{0!r}]):
            if new != before or type(new) is not type(before):
                members[{0!r}] = new"""


def changed_rows_of(type_: Type) -> ChangedRows | None:
    """Return the function for a type, if it is a map of rows."""
    if not (isinstance(type_, MapOf) and isinstance(type_.item, Record)):
        return None
    members = type_.item.members
    if any(member.is_optional or compile_type(member.type).container for member in members):
        return None
    return _generate(tuple(member.name for member in members))


@lru_cache(256)
def _generate(names: tuple[str, ...]) -> ChangedRows:
    scope: dict[str, ChangedRows] = {}
    exec(_SOURCE.format(members="".join(map(_MEMBER.format, names))), scope)
    return scope["changed_rows"]
