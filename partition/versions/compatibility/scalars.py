"""The rules of `comparison` for numbers, strings, enums and constraints."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, Final

from msgspec.structs import replace

from partition.versions.compatibility.differences import Difference, Effect, Place
from partition.versions.compatibility.shapes import Shape, dotted

_BOUND: Final = re.compile(r"(.*(?:least|most|than)) (-?[0-9]+(?:\.[0-9]+)?)")
MAX_NAMED_MEMBERS: Final = 5


def is_wider(old: Shape, new: Shape) -> bool:
    """Whether `new` takes every value of the old scalar, apart from limits and the members of enums."""
    if new.form == "any" or (old.form == new.form and old.name == new.name):
        return True
    if new.form in ("choice", "flags"):
        return old.form in ("choice", new.form)
    is_plain = new.form in ("text", "integer", "number", "boolean", "bytes", "null") and not new.name
    return is_plain and old.classes <= new.classes


def compare_limits(old: Shape, new: Shape, place: Place) -> Iterator[Difference]:
    """Yield the constraints that no old one implies."""
    for limit in new.limits:
        if not any(_implies(each, limit) for each in old.limits):
            remedy = place.migration(f'converted={{"{place.member}": (FUNCTION, FUNCTION_BACK)}}')
            yield Difference(Effect.LIMITS, place, f"{place} must now {limit}", remedy)


def _implies(old: str, new: str) -> bool:
    before, after = _BOUND.fullmatch(old), _BOUND.fullmatch(new)
    if not before or not after or before[1] != after[1]:
        return old == new
    growth = float(after[2]) - float(before[2])
    return growth <= 0 if before[1].endswith(("least", "greater than")) else growth >= 0


def compare_members(
    old: Shape, new: Shape, place: Place, retired: Mapping[str, Shape]
) -> Iterator[Difference]:
    """Yield the values of an enum that are gone, or stand for another member."""
    names, moved = set(new.members.values()) - {""}, {}
    spellings = {repr(name.lower()) for name in names}
    for value, name in (old.former | old.members).items():
        here, holds = replace(place, member=f"={value}"), _is_one_of(old, [value])
        if value in new.members:
            # A rollback brings back a member that a migration has merged or dropped.
            name_then = retired.get(dotted((*place.old, here.member)), Shape("")).name
            if _keeps_meaning(old, new, value, name) or (
                value not in old.members and name_then == new.members[value]
            ):
                continue
            if value in old.members and new.former.get(repr(name), name) in names:
                moved[value] = name
            else:
                yield Difference(Effect.MISREADS, place, *_describe_replacement(old, new, value), holds)
        elif value in new.former:
            if value in old.members or new.former[value] != name:
                gone = Shape("choice", name) if value in old.members else None
                effect = Effect.MIGRATES if new.former[value] else Effect.DROPS
                yield Difference(effect, here, f"{new}.{name} is no longer declared", "", holds, gone)
        elif value in old.members and name in names:
            moved[value] = name
        elif value in old.members or value.lower() not in spellings:  # else a name, which was never stored
            # Flags may read a removed number as a combination.
            effect = Effect.MISREADS if new.form == "flags" != old.form else Effect.UNLISTED
            yield Difference(effect, place, *_describe_removal(old, new, place, value), holds)
    if moved:
        yield Difference(Effect.MISREADS, place, *_describe_move(new, moved), _is_one_of(old, moved))


def _keeps_meaning(old: Shape, new: Shape, value: str, name: str) -> bool:
    now = new.members[value]
    is_declared = now in (new.former.get(repr(name), name), new.former.get(value))
    is_alias = f"{name}={now}" in new.labels or f"{now}={name}" in old.labels
    is_restored = value not in old.members and old.former.get(repr(now)) == name
    return not (old.name and new.name) or is_declared or is_alias or is_restored


def _is_one_of(shape: Shape, values: Collection[str]) -> Callable[[Any], bool]:
    bits = sum(int(value) for value in values if value.isdigit()) if shape.form == "flags" else 0
    return lambda value: bool(value & bits) if bits and type(value) is int else repr(value) in values


def _describe_move(new: Shape, moved: dict[str, str]) -> tuple[str, str]:
    value, name = next(iter(moved.items()))
    change = f"is read as {new.members[value]}" if value in new.members else "has another value"
    kept = _listed(f"{name} = {value}" for value, name in moved.items())
    return (
        f"{new}.{name} {change}",
        f"give the members their stored values, and new ones other values: {kept}",
    )


def _describe_replacement(old: Shape, new: Shape, value: str) -> tuple[str, str]:
    name, now = old.members.get(value), new.members[value]
    remedy = f"give {now} another value"
    if name and now not in old.members.values():
        remedy = f'add plugin.migrate({new}, renamed={{"{name}": "{now}"}}), or if it is unrelated, {remedy}'
    return f"{new}.{name or value} is read as {now}", remedy


def _describe_removal(old: Shape, new: Shape, place: Place, value: str) -> tuple[str, str]:
    name = old.members.get(value, "")
    if not new.name:
        remedy = place.migration(f'converted={{"{place.member}": (FUNCTION, FUNCTION_BACK)}}')
        return f"{place} no longer allows {value}", remedy
    key = f'"{name}"' if value in (repr(name), repr(name.lower())) else value
    added = set(new.members.values()) - set(old.members.values())
    successor = old.former.get(value) or (added.pop() if len(added) == 1 else "OTHER MEMBER")
    return (
        f"{new} no longer has {name or value}",
        f'add plugin.migrate({new}, renamed={{{key}: "{successor}"}}), or dropped=[{key}] to delete it',
    )


def _listed(texts: Iterable[str]) -> str:
    listed = list(texts)
    return ", ".join(listed[:MAX_NAMED_MEMBERS]) + (", and so on" if len(listed) > MAX_NAMED_MEMBERS else "")
