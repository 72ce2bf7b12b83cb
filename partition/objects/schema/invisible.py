"""Invisible data: what is stored with an object although its kind no longer declares it.

Plugins and clients do not see it, and every change of the object preserves it. It reappears when it is
declared again. Two things can be invisible: fields of the object, and members (keys) of the TypedDicts in its
visible fields.

A TypedDict is a plain map, which plugins change, move and copy. Its invisible members are therefore kept
beside it, in a `Part`. `partition.objects.tracking.moves` finds out where they belong after a transaction.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, TypeAlias

from msgspec import Struct, field

from partition.objects.schema.remainders import REMAINDERS

Steps: TypeAlias = tuple[str | tuple[int, int], ...]
"""The location of a value in a field: keys in maps, and (index, length) in lists."""


class Part(Struct, frozen=True, eq=False):
    """The invisible `members` of one map. `path` is the map's location in messages, such as "*.spot".

    `is_complete`: the map was stored with all the members that are declared now.
    """

    visible: dict[str, Any]
    members: dict[str, Any]
    steps: Steps
    path: str
    is_complete: bool


class Reading(Struct, frozen=True):
    """A cursor in a stored value that is being read, with the invisible `parts` found so far."""

    steps: Steps = ()
    path: str = ""
    parts: list[Part] = field(default_factory=list)

    def item(self, index: int, length: int) -> Reading:
        """Descend into an item of a list."""
        return Reading((*self.steps, (index, length)), f"{self.path}*.", self.parts)

    def entry(self, name: str) -> Reading:
        """Descend into an entry of a map."""
        return Reading((*self.steps, name), f"{self.path}*.", self.parts)

    def member(self, name: str) -> Reading:
        """Descend into a member of a TypedDict."""
        return Reading((*self.steps, name), f"{self.path}{name}.", self.parts)

    def trial(self) -> Reading:
        """Return a cursor at the same location that collects its parts separately."""
        return Reading(self.steps, self.path)

    def keep(self, visible: dict[str, Any], members: dict[str, Any], *, is_complete: bool) -> None:
        """Record the invisible members of the map at this location."""
        self.parts.append(Part(visible, members, self.steps, self.path, is_complete))

    @property
    def invisible(self) -> int:
        """How many members are invisible."""
        return sum(len(part.members) for part in self.parts)


class Invisible(Struct, eq=False):
    """The invisible data of an object: its own `fields`, and the `parts` in each visible field."""

    fields: dict[str, Any] = field(default_factory=dict)
    parts: dict[str, Iterable[Part]] = field(default_factory=dict)
    packed: dict[str, bytes] = field(default_factory=dict)
    """A cache of the stored forms of the invisible fields, and of those with parts."""
    origins: dict[str, Any] = field(default_factory=dict)
    """During a transaction, the `Origins` of the fields with parts that it has used."""

    def with_parts(self, name: str, parts: Iterable[Part]) -> Invisible | None:
        """Return a copy with other parts for one field, or None if no invisible data is left."""
        others = {other: field_parts for other, field_parts in self.parts.items() if other != name}
        packed = {other: data for other, data in self.packed.items() if other != name}
        if parts:
            others[name] = parts
        return Invisible(self.fields, others, packed) if self.fields or others else None

    def stored_value(self, name: str, value: Any) -> Any:
        """Return the committed value of a visible field with its invisible members."""
        return merged(value, {part.steps: part for part in self.parts.get(name, ())})

    def paths(self) -> Iterator[str]:
        """Yield the path of each invisible field and member, such as "ships" or "merchants.*.wins"."""
        yield from (name for name in self.fields if name != REMAINDERS)
        for name, parts in self.parts.items():
            yield from (f"{name}.{part.path}{member}" for part in parts for member in part.members)

    def values(self) -> dict[str, Any]:
        """Return all invisible data by location, for comparisons."""
        parts = {
            (name, part.steps): part.members
            for name, field_parts in self.parts.items()
            for part in field_parts
        }
        return {"fields": self.fields, "parts": parts}


def merged(value: Any, parts: Mapping[Steps, Part], steps: Steps = ()) -> Any:
    """Return a value with the members of these parts, or the value itself if there are none."""
    if not parts or not isinstance(value, list | dict):
        return value
    if isinstance(value, list):
        return [merged(child, parts, (*steps, (index, len(value)))) for index, child in enumerate(value)]
    members = {name: merged(child, parts, (*steps, name)) for name, child in dict.items(value)}
    if steps in parts:
        members.update((name, child) for name, child in parts[steps].members.items() if name not in members)
    return members
