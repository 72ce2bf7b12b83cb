"""What is stored with an object although its kind does not declare it any more: the invisible data.

Plugins and clients do not see it, and every change of the object keeps it. When the field or member is
declared again, it is there. Two things can be invisible: fields of the object, and members of TypedDicts in
its visible fields.

A TypedDict is a plain map, which plugins change, move and copy. So its invisible members are kept beside it
(`Part`), and `stored_value` finds out where they belong when the object is stored: to the same map, wherever
it is now, else to the one that has taken its place, else to an equal one.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, TypeAlias

import msgpack
from msgspec import Struct, field

Steps: TypeAlias = tuple[str | tuple[int, int], ...]
"""Where a value is in a field: keys of maps, and (position, length) in lists."""


class Part(Struct, frozen=True, eq=False):
    """The invisible `members` of one map. `path`: of the map for people, such as "*.spot"."""

    visible: dict[str, Any]
    members: dict[str, Any]
    steps: Steps
    path: str


class Reading(Struct, frozen=True):
    """Where in a field a stored value is being read, and the invisible `parts` that were found so far."""

    steps: Steps = ()
    path: str = ""
    parts: list[Part] = field(default_factory=list)

    def item(self, index: int, length: int) -> Reading:
        """Inside an item of a list."""
        return Reading((*self.steps, (index, length)), f"{self.path}*.", self.parts)

    def entry(self, name: str) -> Reading:
        """Inside an entry of a map."""
        return Reading((*self.steps, name), f"{self.path}*.", self.parts)

    def member(self, name: str) -> Reading:
        """Inside a member of a TypedDict."""
        return Reading((*self.steps, name), f"{self.path}{name}.", self.parts)

    def trial(self) -> Reading:
        """The same steps, with nothing found yet."""
        return Reading(self.steps, self.path)

    def keep(self, visible: dict[str, Any], members: dict[str, Any]) -> None:
        """The map here has invisible members."""
        self.parts.append(Part(visible, members, self.steps, self.path))

    @property
    def invisible(self) -> int:
        """How many members are invisible."""
        return sum(len(part.members) for part in self.parts)


class Invisible(Struct, eq=False):
    """The invisible data of an object: its own `fields`, and the `parts` in each visible field."""

    fields: dict[str, Any] = field(default_factory=dict)
    parts: dict[str, list[Part]] = field(default_factory=dict)

    def with_parts(self, name: str, parts: list[Part]) -> Invisible | None:
        """The same with other parts in a field; None if nothing is invisible any more."""
        others = {other: field_parts for other, field_parts in self.parts.items() if other != name}
        if parts:
            others[name] = parts
        return Invisible(self.fields, others) if self.fields or others else None

    def paths(self) -> Iterator[str]:
        """The names of all that is invisible, such as "ships" or "merchants.*.wins"."""
        yield from self.fields
        for name, parts in self.parts.items():
            yield from (f"{name}.{part.path}{member}" for part in parts for member in part.members)

    def values(self) -> dict[str, Any]:
        """All of it by steps, to compare it."""
        parts = {
            (name, part.steps): part.members
            for name, field_parts in self.parts.items()
            for part in field_parts
        }
        return {"fields": self.fields, "parts": parts}


Parts: TypeAlias = Mapping[int, Part]
"""The parts of all objects of a transaction, by the id of the visible map."""


def parts_of(invisible: Iterable[Invisible | None]) -> Parts:
    """The parts of these objects."""
    return {
        id(part.visible): part
        for hidden in invisible
        if hidden is not None
        for parts in hidden.parts.values()
        for part in parts
    }


def stored_value(value: Any, own: Iterable[Part], known: Parts) -> Any:
    """A field's value with the invisible members of its maps; the value itself if there are none.

    `own`: the parts that were in this field; `known`: all, because a plugin can move a map to another field
    or object.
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
