"""The rules of `comparison` for numbers, strings, enums and constraints."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, Final

from msgspec.structs import replace

from partition.versions.compatibility.differences import DELETES, Difference, Effect, Place
from partition.versions.compatibility.shapes import Option, Shape, dotted

_BOUND: Final = re.compile(r"(?P<words>.*(?:least|most|than)) (?P<number>-?[0-9]+(?:\.[0-9]+)?)")
MAX_NAMED_MEMBERS: Final = 5


def is_wider(old: Shape, new: Shape) -> bool:
    """Whether `new` takes every value of the old scalar, apart from limits and the members of enums."""
    if new.form == "any" or (old.form == new.form and old.name == new.name):
        return True
    if new.form in ("choice", "flags"):
        return old.form in ("choice", new.form)
    return is_plain_scalar(new) and old.classes <= new.classes


def is_plain_scalar(shape: Shape) -> bool:
    """Whether it is a scalar that handlers see as it is stored."""
    return shape.form in ("text", "integer", "number", "boolean", "bytes", "null") and not shape.name


def compare_limits(old: Shape, new: Shape, place: Place) -> Iterator[Difference]:
    """Yield the constraints that no old one implies."""
    for limit in new.limits:
        if not any(_implies(each, limit) for each in old.limits):
            remedy = place.migration(f'converted={{"{place.member}": (FUNCTION, FUNCTION_BACK)}}')
            yield Difference(Effect.LIMITS, place, f"{place} must now {limit}", remedy)


def _implies(old: str, new: str) -> bool:
    """Whether one limit implies another, as "be at most 5" implies "be at most 9"."""
    before = _BOUND.fullmatch(old)
    after = _BOUND.fullmatch(new)
    if not before or not after or before["words"] != after["words"]:
        return old == new
    growth = float(after["number"]) - float(before["number"])
    is_lower_bound = before["words"].endswith(("least", "greater than"))
    return growth <= 0 if is_lower_bound else growth >= 0


def compare_members(
    old: Shape, new: Shape, place: Place, retired: Mapping[str, Shape]
) -> Iterator[Difference]:
    """Yield the values of an enum that are gone, or stand for another member."""
    new_names = set(new.members.values()) - {""}
    lowercase_names = {repr(name.lower()) for name in new_names}
    moved = {}  # the members that get another value, as when one is inserted above an `auto()`
    for value, name in (old.former | old.members).items():
        was_declared = value in old.members  # otherwise an earlier migration has replaced it
        here = replace(place, member=f"={value}")
        holds = _is_one_of(old, [value])
        if value in new.members:
            if _keeps_meaning(old, new, value, name):
                continue
            retired_name = retired.get(dotted((*place.old, here.member)), Shape("")).name
            if not was_declared and retired_name == new.members[value]:
                continue  # a rollback brings back a member that a migration has merged or dropped
            current_name = new.former.get(repr(name), name)
            if was_declared and current_name in new_names:
                moved[value] = name
            else:
                yield Difference(Effect.MISREADS, place, *_describe_replacement(old, new, value), holds)
        elif value in new.former:
            if not was_declared and new.former[value] == name:
                continue  # both versions migrate it alike
            gone = Shape("choice", name) if was_declared else None
            effect = Effect.MIGRATES if new.former[value] else Effect.DROPS
            change = f"{new}.{name} is no longer declared"
            yield Difference(effect, here, change, "", holds, gone, outcome=_outcome_of_drop(new, place))
        elif was_declared and name in new_names:
            moved[value] = name
        elif not was_declared and value.lower() in lowercase_names:
            continue  # this entry of `former` is a member's name, which was never stored
        else:
            # Flags may read a removed number as a combination: 3 as 1 | 2.
            becomes_flags = new.form == "flags" and old.form != "flags"
            effect = Effect.MISREADS if becomes_flags else Effect.UNLISTED
            yield Difference(effect, place, *_describe_removal(old, new, place, value), holds)
    if moved:
        yield Difference(Effect.MISREADS, place, *_describe_move(new, moved), _is_one_of(old, moved))


def _outcome_of_drop(enum: Shape, place: Place) -> str:
    """Say what the translators do with a dropped member at this place."""
    if enum.form == "flags":
        return DELETES
    step = place.new[-1]
    if isinstance(step, Option):
        if type(None) in step.union.classes:
            return "replaces it with None in {}"
        step = place.new[-2]
    if step == place.member and place.has_default:
        return f"replaces it with the default of {place} in {{}}"
    return DELETES


def _keeps_meaning(old: Shape, new: Shape, value: str, name: str) -> bool:
    """Whether a value that both versions accept still stands for the member that was called `name`."""
    if not old.name or not new.name:
        return True  # the values of a `Literal` stand for themselves
    now = new.members[value]
    is_declared = now in (new.former.get(repr(name), name), new.former.get(value))
    is_alias = f"{name}={now}" in new.labels or f"{now}={name}" in old.labels
    is_restored = value not in old.members and old.former.get(repr(now)) == name
    return is_declared or is_alias or is_restored


def _is_one_of(shape: Shape, values: Collection[str]) -> Callable[[Any], bool]:
    """Return a test of whether a plain value is one of these `repr`s, or in flags, includes one."""
    bits = 0
    if shape.form == "flags":
        bits = sum(int(value) for value in values if value.isdigit())

    def is_one_of(value: Any) -> bool:
        if bits and type(value) is int:
            return bool(value & bits)
        return repr(value) in values

    return is_one_of


def _describe_move(new: Shape, moved: dict[str, str]) -> tuple[str, str]:
    value, name = next(iter(moved.items()))
    change = f"is read as {new.members[value]}" if value in new.members else "has another value"
    kept = listed(f"{name} = {value}" for value, name in moved.items())
    return (
        f"{new}.{name} {change}",
        f"give the members their stored values, and new ones other values: {kept}",
    )


def _describe_replacement(old: Shape, new: Shape, value: str) -> tuple[str, str]:
    name = old.members.get(value)
    now = new.members[value]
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
    guess = added.pop() if len(added) == 1 else "OTHER MEMBER"
    successor = old.former.get(value) or guess
    return (
        f"{new} no longer has {name or value}",
        f'keep it declared. To replace it, add plugin.migrate({new}, renamed={{{key}: "{successor}"}}), or '
        f"dropped=[{key}] to delete it",
    )


def listed(texts: Iterable[str]) -> str:
    """Join the first few texts, for a message."""
    items = list(texts)
    return ", ".join(items[:MAX_NAMED_MEMBERS]) + (", and so on" if len(items) > MAX_NAMED_MEMBERS else "")
