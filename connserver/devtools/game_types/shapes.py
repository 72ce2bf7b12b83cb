"""The types of values that clients get and send, with a name for each record."""

from __future__ import annotations

from collections.abc import Iterable, Set
from dataclasses import replace
from typing import Any, Final

from connserver.protocol.annotations import (
    ListOf,
    MapOf,
    Member,
    OneOf,
    Record,
    TupleOf,
    Type,
    Unknown,
    Word,
    read_annotation,
)
from connserver.protocol.objects import Object

ANY: Final = Word("any")


class Shapes:
    """Turns annotations into types for clients. `records`: the members of all records, by name. `reserved`:
    names that no record can have."""

    def __init__(self, reserved: Set[str]) -> None:
        self.records: dict[str, tuple[Member, ...]] = {}
        self._reserved = reserved

    def add(self, preferred: str, members: tuple[Member, ...]) -> Record:
        """A record of this name, or with a number if another one has it."""
        others = {name for name, known in self.records.items() if known != members}
        name = unique_name(preferred, self._reserved | others)
        self.records[name] = members
        return Record(name, members)

    def of(self, annotation: Any) -> Type:
        """The type for an annotation; `any` for what it cannot tell."""
        return self._named(read_annotation(annotation))

    def _named(self, type_: Type) -> Type:
        match type_:
            case Record(name, members):
                return self.add(
                    name, tuple(replace(member, type=self._named(member.type)) for member in members)
                )
            case OneOf(options):
                return one_of(map(self._named, options))
            case ListOf(item):
                return ListOf(self._named(item))
            case TupleOf((item,), repeats=True):
                return ListOf(self._named(item))
            case TupleOf(items):
                return TupleOf(tuple(map(self._named, items)))
            case MapOf(item):
                return MapOf(self._named(item))
            case Unknown(annotation) if isinstance(annotation, type) and issubclass(annotation, Object):
                return Word("reference")  # an object is sent as its id
        return type_


def unique_name(preferred: str, taken: Set[str]) -> str:
    """This name, or with a number if it is taken."""
    name, number = preferred, 1
    while name in taken:
        number += 1
        name = f"{preferred}{number}"
    return name


def one_of(options: Iterable[Type]) -> Type:
    """One of these types; the type itself if there is just one."""
    distinct = tuple(dict.fromkeys(options))
    return ANY if ANY in distinct else distinct[0] if len(distinct) == 1 else OneOf(distinct)
