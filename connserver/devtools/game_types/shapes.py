"""Converts annotations to client-side types, and gives each record and enum a unique name."""

from __future__ import annotations

import re
from collections.abc import Iterable, Set
from dataclasses import dataclass, replace
from enum import Enum, EnumType
from typing import Any, Final

from connserver.protocol.annotations import (
    Choice,
    ListOf,
    MapOf,
    Member,
    OneOf,
    Primitive,
    Record,
    TupleOf,
    Type,
    Unknown,
    read_annotation,
)
from connserver.protocol.objects import Object
from connserver.protocol.plain_values import plain_member

ANY: Final = Primitive("any")


@dataclass(frozen=True, slots=True)
class Enumeration:
    """An enum: the type of its plain values, and each value by its member's name in upper case."""

    type: Type
    members: dict[str, Any]


class Shapes:
    """Collects the members of every record in `records`, by name. No record gets a `reserved` name.

    It also collects `enums`, and the `cls` of a `Choice` of a whole enum is its name.
    """

    def __init__(self, reserved: Set[str]) -> None:
        self.records: dict[str, tuple[Member, ...]] = {}
        self.enums: dict[str, Enumeration] = {}
        self._reserved = reserved

    def add(self, preferred: str, members: tuple[Member, ...]) -> Record:
        """Register a record. A number is appended to its name if a different record already has it."""
        others = {name for name, known in self.records.items() if known != members}
        name = unique_name(preferred, self._reserved | others | self.enums.keys())
        self.records[name] = members
        return Record(name, members)

    def of(self, annotation: Any, hidden: str = "") -> Type:
        """Return the type for an annotation, or `any` if it cannot be determined.

        `hidden` names a property of a map's entries that clients do not receive.
        """
        type_ = read_annotation(annotation)
        if hidden and isinstance(type_, MapOf) and isinstance(entry := type_.item, Record):
            members = tuple(member for member in entry.members if member.name != hidden)
            type_ = replace(type_, item=replace(entry, members=members))
        return self._named(type_)

    def _add_enum(self, cls: type[Enum]) -> str:
        enum = Enumeration(read_annotation(cls), {})
        for name, member in cls.__members__.items():
            # In upper case, no name is a keyword.
            identifier = re.sub(r"\W|^(?=\d)", "_", name.upper())
            enum.members[unique_name(identifier, enum.members.keys())] = plain_member(member)
        others = {name for name, known in self.enums.items() if known != enum}
        name = unique_name(cls.__name__, self._reserved | others | self.records.keys())
        self.enums[name] = enum
        return name

    def _named(self, type_: Type) -> Type:
        match type_:
            case Choice(_, (Enum() as first, *_) as members):
                name = self._add_enum(type(first))
                return replace(type_, cls=name) if members == tuple(type(first)) else type_
            case Primitive(cls=flags) if isinstance(flags, EnumType):
                self._add_enum(type_.cls)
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
            case MapOf(item, key):
                return MapOf(self._named(item), key and self._named(key))
            case Unknown(annotation) if isinstance(annotation, type) and issubclass(annotation, Object):
                return Primitive("reference")  # an object is sent as its id
        return type_


def unique_name(preferred: str, taken: Set[str]) -> str:
    """Return `preferred`, with a number appended if it is taken."""
    name = preferred
    number = 1
    while name in taken:
        number += 1
        name = f"{preferred}{number}"
    return name


def one_of(options: Iterable[Type]) -> Type:
    """Return the union of these types, simplified if possible."""
    distinct = tuple(dict.fromkeys(options))
    if ANY in distinct:
        return ANY
    return distinct[0] if len(distinct) == 1 else OneOf(distinct)
