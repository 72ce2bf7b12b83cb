"""Invisible data: what is stored with an object although its kind no longer declares it.

Plugins and clients do not see it, and every change of the object preserves it. It reappears when it is
declared again. Two things can be invisible: fields of the object, and members (keys) of the TypedDicts in its
visible fields.

A TypedDict is a plain map, which plugins change, move and copy. Its invisible members are therefore kept
beside it, in a `Part`. When the object is stored, `stored_value` gives them to the same map, wherever it is
now; failing that, to the map that has taken its place; and failing that, to an equal map.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, TypeAlias

import msgpack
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
    parts: dict[str, list[Part]] = field(default_factory=dict)
    packed: dict[str, bytes] = field(default_factory=dict)
    """A cache of the stored forms of the invisible fields, and of those with parts."""

    def known(self, names: Iterable[str]) -> Parts:
        """Index the parts of these fields by the identity of their visible maps."""
        return {id(part.visible): part for name in names for part in self.parts.get(name, ())}

    def with_parts(self, name: str, parts: list[Part]) -> Invisible | None:
        """Return a copy with other parts for one field, or None if no invisible data is left."""
        others = {other: field_parts for other, field_parts in self.parts.items() if other != name}
        if parts:
            others[name] = parts
        return Invisible(self.fields, others) if self.fields or others else None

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


Parts: TypeAlias = Mapping[int, Part]
"""The parts of the fields that a transaction uses, by the id of the visible map."""


def stored_value(value: Any, own: Iterable[Part], known: Parts) -> Any:
    """Return a field's value with the invisible members of its maps, or the value itself if it has none.

    `own` holds the parts that were in this field. `known` holds all parts, because a plugin can move a map to
    another field or object.
    """
    placed: dict[Steps, Part] = {}
    new: dict[Steps, dict[str, Any]] = {}
    for steps, child in _maps(value, ()):
        part = known.get(id(child))
        if part is None:
            new[steps] = child
        else:
            placed[steps] = part
    taken = set(map(id, placed.values()))
    unplaced = {part.steps: part for part in own if id(part) not in taken}
    for steps in unplaced.keys() & new.keys():
        placed[steps] = unplaced.pop(steps)
        del new[steps]
    if unplaced and new:
        equal: dict[bytes, list[Part]] = {}
        for part in unplaced.values():
            equal.setdefault(_packed(part.visible), []).append(part)
        for steps, child in new.items():
            if parts := equal.get(_packed(child)):
                placed[steps] = parts.pop(0)
    return _merged(value, (), placed) if placed else value


def _maps(value: Any, steps: Steps) -> Iterator[tuple[Steps, dict[str, Any]]]:
    if type(value) is dict:
        yield steps, value
        for name, child in value.items():
            yield from _maps(child, (*steps, name))
    elif type(value) is list:
        for index, child in enumerate(value):
            yield from _maps(child, (*steps, (index, len(value))))


def _packed(value: dict[str, Any]) -> bytes:
    data: bytes = msgpack.packb(value)
    return data


def _merged(value: Any, steps: Steps, placed: Mapping[Steps, Part]) -> Any:
    if type(value) is list:
        return [_merged(child, (*steps, (index, len(value))), placed) for index, child in enumerate(value)]
    if type(value) is not dict:
        return value
    merged = {name: _merged(child, (*steps, name), placed) for name, child in value.items()}
    if steps in placed:
        merged.update((name, child) for name, child in placed[steps].members.items() if name not in merged)
    return merged
