"""Finds the items of a decoded list or map that a handler may have changed, without encoding them.

An item's *fingerprint* has its structure, and refers to the immutable values in it. These are compared by
identity, which is fast for every type and tells 1 from 1.0 and True.

Invariant: an item matches its fingerprint only if it has the same plain form as when that was taken, and
nothing else refers to a mutable part of it. A mismatch proves nothing; it only costs a conversion.

As in `dataclasses`, the functions are generated, because a loop over members takes several times as long.
The only text that goes into their source is the names of declared fields. For a dataclass `Item` with a
`name: str` and a `count: int`, they contain roughly:

    take:  (item.name, item.count)
    test:  references <= owned and type(item) is Item
           and item.name is fingerprint[0] and item.count is fingerprint[1]
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection, Iterable
from enum import Enum
from operator import is_
from sys import getrefcount
from types import MemberDescriptorType
from typing import Any, Final
from weakref import getweakrefcount

from msgspec import Struct

from connserver.protocol.annotations import (
    Choice,
    ListOf,
    MapOf,
    OneOf,
    Primitive,
    Record,
    TupleOf,
    Type,
    walk,
)
from connserver.protocol.objects import IMMUTABLE_TYPES

UNKNOWN: Final = object()
"""A fingerprint that matches nothing."""

OWNED: Final = max(map(getrefcount, [object()]))
"""The reference count of a value to which only its container refers."""

_END: Final = object()
_SOURCE: Final = """
def take(items):
    return [{take} for item in items]

def mismatches(items, fingerprints, owned):
    found, position = [], -1
    for references, item, fingerprint in zip(map(getrefcount, items), items, fingerprints):
        position += 1
        try:
            if {test}:
                continue
        except (AttributeError, TypeError):  # a deleted member, or UNKNOWN
            pass
        found.append(position)
    return found
"""


class Fingerprints(Struct, frozen=True):
    """The functions for the items of one type.

    * `take(items)` returns the fingerprints of items that have just been decoded.
    * `mismatches(items, fingerprints, owned)` returns the positions of those that do not match. `owned` is
      OWNED, plus one if `items` is a temporary list.
    """

    take: Callable[[Iterable[Any]], list[Any]]
    mismatches: Callable[[Collection[Any], Iterable[Any], int], list[int]]


def fingerprints_of(item: Type) -> Fingerprints:
    """Generate the functions for items of this type."""
    generator = _Generator()
    take, test = generator.expressions(item, "item", "fingerprint", "references <= owned")
    exec(_SOURCE.format(take=take, test=test), generator.names)
    return Fingerprints(generator.names["take"], generator.names["mismatches"])


def is_immutable(type_: Type) -> bool:
    """Whether the decoded values of a type cannot change in place. Even a frozen dataclass can."""
    return all(
        isinstance(each, Primitive | Choice | TupleOf | OneOf) and each != Primitive("any")
        for each in walk(type_)
    )


class _Generator:
    def __init__(self) -> None:
        self.names: dict[str, Any] = {"getrefcount": getrefcount, "is_": is_, "flattened": _flattened}

    def expressions(self, type_: Type, value: str, taken: str, is_owned: str = "") -> tuple[str, str]:
        """Return the expression that takes the fingerprint of `value`, and the one that tests `taken`."""
        is_owned = is_owned or f"getrefcount({value}) <= {OWNED}"
        if is_immutable(type_):
            return value, f"{value} is {taken}"
        match type_:
            case OneOf((only, Primitive("null"))):
                take, test = self.expressions(only, value, taken, is_owned)
                return (
                    f"(None if {value} is None else {take})",
                    f"({value} is None if {taken} is None else {test})",
                )
            case ListOf(item):
                cls = type_.cls or list
                take, test = self._items(item, value, taken)
            case MapOf(item):
                cls = type_.cls or dict
                take, test = self._items(item, f"{value}.values()", f"{taken}[1]")
                take, test = f"(tuple({value}), {take})", f"{test} and all(map(is_, {value}, {taken}[0]))"
            case Record() if type_.cls and all(
                each.factory or not each.is_optional for each in type_.members
            ):
                cls = type_.cls
                take, test = self._members(type_, value, taken)
            case _:
                return f"flattened(True, {value})", f"all(map(is_, flattened({is_owned}, {value}), {taken}))"
        return take, f"{is_owned} and type({value}) is {self._name(cls)} and {test}"

    def _items(self, item: Type, items: str, taken: str) -> tuple[str, str]:
        if is_immutable(item):
            take, test = f"tuple({items})", f"all(map(is_, {items}, {taken}))"
        else:
            inner = self._name(fingerprints_of(item))
            take, test = f"{inner}.take({items})", f"not {inner}.mismatches({items}, {taken}, {OWNED})"
        return take, f"len({items}) == len({taken}) and (not {taken} or {test})"

    def _members(self, record: Record, value: str, taken: str) -> tuple[str, str]:
        takes = []
        tests = []
        if not record.members:
            tests.append(f"{taken} == ()")  # otherwise it would match UNKNOWN
        for position, member in enumerate(record.members):
            assert member.name.isidentifier()
            take, test = self.expressions(member.type, f"{value}.{member.name}", f"{taken}[{position}]")
            takes.append(f"{take},")
            tests.append(test)
        if record.cls.__dictoffset__:  # a handler can add an attribute, or keep `vars(item)`
            size = len(record.members) - len(_slots(record.cls))
            tests += f"len({value}.__dict__) == {size}", f"getrefcount({value}.__dict__) <= {OWNED}"
        if record.cls.__weakrefoffset__:
            tests.append(f"{value}.__weakref__ is None")
        return f"({' '.join(takes)})", " and ".join(tests)

    def _name(self, value: Any) -> str:
        name = f"constant_{len(self.names)}"
        self.names[name] = value
        return name


def _slots(cls: Any) -> list[str]:
    names = (field.name for field in dataclasses.fields(cls))
    return [name for name in names if isinstance(getattr(cls, name, None), MemberDescriptorType)]


def _flattened(is_owned: bool, value: Any) -> list[Any]:
    """The fingerprint of a value of any type, such as a union of dataclasses.

    No such fingerprint is a prefix of another, so comparing two needs no test of their lengths.
    """
    cls = type(value)
    owned = OWNED
    if cls in IMMUTABLE_TYPES or isinstance(value, Enum) or (cls is tuple and not value):
        return [value]
    flat: list[Any] = [_END, cls]
    children: Collection[Any]
    if isinstance(value, dict):
        flat += *value, _END
        children = value.values()
    elif isinstance(value, list | tuple | set | frozenset):
        children = value
    elif dataclasses.is_dataclass(cls):
        children = [getattr(value, name, UNKNOWN) for name in ("__dict__", *_slots(cls))]
        owned = OWNED + 1  # this list refers to them too
    else:
        return [value]
    if not is_owned or getweakrefcount(value):
        return [object()]  # this also ends the descent into a value that contains itself
    for references, child in zip(map(getrefcount, children), children, strict=True):
        flat += _flattened(references <= owned, child)
    return [*flat, _END, _END]
