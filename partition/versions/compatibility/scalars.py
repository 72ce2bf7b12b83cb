"""The rules of `comparison` for numbers, strings, enums and constraints."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

from partition.versions.compatibility.differences import Difference, Effect, Place
from partition.versions.compatibility.shapes import Shape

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


def compare_members(old: Shape, new: Shape, place: Place) -> Iterator[Difference]:
    """Yield the values of an enum that are gone, or stand for another member."""
    was, now, current_names = old.former | old.members, new.former | new.members, set(new.members.values())
    moved, replaced, removed, migrated = (dict[str, str]() for _ in range(4))
    spellings = {repr(name.lower()) for name in current_names}
    for value, name in was.items():
        renamed = new.former.get(repr(name), name)
        if value not in now:
            if value not in old.members and value.lower() in spellings:
                continue  # a former name that has returned, and was never a stored value
            (moved if name and name in current_names and value in old.members else removed)[value] = name
        elif value not in new.members:
            if now[value] != name or value in old.members:
                migrated[value] = name
        elif not (old.name and new.name) or now[value] in (renamed, new.former.get(value)):
            continue
        elif f"{name}={now[value]}" not in new.labels and f"{now[value]}={name}" not in old.labels:
            (moved if renamed in current_names else replaced)[value] = name

    def difference(effect: Effect, values: dict[str, str], change: str, remedy: str = "") -> Difference:
        bits = sum(int(value) for value in values if value.isdigit()) if old.form == "flags" else 0

        def affects(value: Any) -> bool:
            return bool(value & bits) if bits and type(value) is int else repr(value) in values

        return Difference(effect, place, change, remedy, affects)

    if moved:
        value, name = next(iter(moved.items()))
        change = (
            f"{new}.{name} is read as {now[value]}" if value in now else f"{new}.{name} has another value"
        )
        kept = _listed(f"{name} = {value}" for value, name in moved.items())
        remedy = f"give the members their stored values, and new ones other values: {kept}"
        yield difference(Effect.MISREADS, moved, change, remedy)
    for value, name in replaced.items():
        remedy = f"give {now[value]} another value"
        if name and now[value] not in was.values():
            line = f'plugin.migrate({new}, renamed={{"{name}": "{now[value]}"}})'
            remedy = f"add {line}, or if it is unrelated, {remedy}"
        yield difference(
            Effect.MISREADS, {value: name}, f"{new}.{name or value} is read as {now[value]}", remedy
        )
    for value, name in removed.items():
        # Flags may read a removed number as a combination.
        effect = Effect.MISREADS if new.form == "flags" != old.form else Effect.UNLISTED
        yield difference(effect, {value: name}, *_describe_removal(old, new, place, value))
    if migrated:
        yield difference(Effect.MIGRATES, {}, f"{new} is migrated")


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
