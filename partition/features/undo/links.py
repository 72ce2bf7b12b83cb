"""Checks that moving items in an inventory leaves the rest of the object consistent. Pure.

The game produced three states of the object: before the change, after it, and now. A relation that holds in
all three may be an invariant, so it must also hold in the state that the undo would produce.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any, NamedTuple, TypeAlias

import msgpack

Path: TypeAlias = tuple[Any, ...]
"""A field name, followed by keys of nested maps."""


class Conflict(Exception):
    """A change cannot be reversed. The message follows the object's name and says why.

    `counters` names the integers that prevent the reversal only because they are not known to be counters.
    """

    def __init__(self, reason: str, counters: tuple[str, ...] = ()) -> None:
        super().__init__(reason)
        self.counters = counters


class States(NamedTuple):
    """The states of an object that the game produced."""

    before: Mapping[str, Any]
    after: Mapping[str, Any]
    present: Mapping[str, Any]


def describe_path(path: Path) -> str:
    """Format a path for people, such as `offers.sword`."""
    return ".".join(map(str, path))


def check_links(
    states: States, result: Mapping[str, Any], is_counter: Callable[..., bool], sensitive: Collection[str]
) -> None:
    """Raise Conflict if `result` breaks a relation that holds in all `states`."""

    def flatten(fields: Mapping[str, Any], path: Path = ()) -> dict[Path, Any]:
        """Map each path to its value, or to None for maps and counters. No path has a sensitive key."""
        values: dict[Path, Any] = {}
        for name, value in fields.items():
            here = (*path, name)
            if isinstance(value, dict) and here[0] not in sensitive:
                values |= {here: None, **flatten(value, here)}
            else:
                values[here] = None if is_counter(here, value) else value
        return values

    known = [flatten(state) for state in states]
    merged = flatten(result)
    _check_references([_fields_by_identifier(state) for state in known], _fields_by_identifier(merged))
    for path, items in merged.items():
        versions = [state.get(path) for state in known]
        if all(isinstance(version, list) for version in (items, *versions)) and items != versions[-1]:
            _check_items(describe_path(path), [version or [] for version in versions], items)
            _check_positions(path, known, items)


def _fields_by_identifier(values: Mapping[Path, Any]) -> dict[str, set[str]]:
    """Map each string and integer in an object to the fields in which it occurs."""
    fields: dict[str, set[str]] = {}
    for path, value in values.items():
        contents = [value]
        if len(path) > 1:
            contents.append(path[-1])  # the key of a map's entry can name an item too
        for identifier in _identifiers(contents):
            fields.setdefault(identifier, set()).add(path[0])
    return fields


def _identifiers(value: Any) -> Iterator[str]:
    if type(value) in (str, int) and value != "":
        yield str(value)
    elif isinstance(value, dict):
        yield from _identifiers(list(value.values()))
    elif isinstance(value, list):
        for item in value:
            yield from _identifiers(item)


def _check_references(known: Sequence[Mapping[str, set[str]]], merged: Mapping[str, set[str]]) -> None:
    """An identifier must occur in a combination of fields in which the game has had it.

    This keeps `ship` in `ships`, and keeps an item from being both in a bag and equipped.
    """
    for identifier, fields in merged.items():
        if all(fields != state.get(identifier) for state in known):
            names = sorted(fields | known[-1].get(identifier, set()))
            raise Conflict(f"has {' and '.join(names)} that refer to the same item now")


def _check_items(name: str, versions: Sequence[list[Any]], items: list[Any]) -> None:
    """A list without duplicates must get none, and a list of sorted records must stay sorted."""
    if _has_duplicates(items) and not any(map(_has_duplicates, versions)):
        raise Conflict(f"has the same item in {name} again, which may be a set")
    has_records = items and isinstance(items[0], dict)
    if not has_records:
        return
    for member in items[0]:
        orders = set.intersection(*(_orders(version, member) for version in versions))
        if orders - _orders(items, member):
            raise Conflict(f"has a different {name} now, which may be sorted by {member}")


def _has_duplicates(items: list[Any]) -> bool:
    return len(set(map(msgpack.packb, items))) < len(items)


def _orders(records: list[Any], member: str) -> set[str]:
    """The directions in which records are sorted by one of their members."""
    try:
        pairs = list(pairwise(record[member] for record in records))
        holds = {"ascending": all(a <= b for a, b in pairs), "descending": all(a >= b for a, b in pairs)}
    except (KeyError, TypeError):
        return set()
    return {order for order, is_sorted in holds.items() if is_sorted}


def _check_positions(path: Path, known: Sequence[Mapping[Path, Any]], items: list[Any]) -> None:
    """No other list may be parallel to the list at `path`, and no integer may lose the item it indexes."""
    before, after, present = (state[path] for state in known)
    for other, value in known[-1].items():
        if other == path:
            continue
        has_same_lengths = all(
            isinstance(state.get(other), list) and len(state[other]) == len(state[path]) for state in known
        )
        if has_same_lengths:
            raise Conflict(f"may have {describe_path(path)} and {describe_path(other)} as parallel lists")
        if type(value) is not int or not 0 <= value < len(present):
            continue
        former = known[1].get(other)  # right after the change
        if former == value:
            # It has always been a valid index, and would now point past the end.
            is_broken = len(items) <= value < min(len(before), len(after))
        else:
            # For example, `selected` was set after the change, and would now point at another item.
            was_index = type(former) is not int or former < max(1, len(after))
            is_broken = was_index and items[value : value + 1] != [present[value]]
        if is_broken:
            reason = f"may use {describe_path(other)} as an index into {describe_path(path)}"
            raise Conflict(reason, (str(other[-1]),))
