"""Enforces the constraints in a field's annotation, such as `NonNegativeInt`, on the values that are written.

Stored values can be older than a constraint, so loading ignores constraints, and a list or map may keep the
violations that it had.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sized
from itertools import repeat
from typing import Any, TypeAlias

from connserver.protocol.annotations import (
    Boundable,
    ListOf,
    MapOf,
    OneOf,
    Record,
    TupleOf,
    Type,
    has_constraints,
)
from connserver.protocol.conversion import key_reader, violation
from partition.objects.schema.fields import compile_type

Violations: TypeAlias = Callable[[Any], Iterable[str]]
"""Describes each violation in a plain value of the right type."""


def violations_of(type_: Type) -> Violations | None:
    """Compile the constraints of a type; None if it has none."""
    if not has_constraints(type_):
        return None
    if isinstance(type_, OneOf):
        return _violations_of_union(type_)
    assert isinstance(type_, Boundable)
    children = _children(type_)

    def violations(value: Any) -> Iterator[str]:
        if problem := violation(type_, value):
            # Once for each item, so that a list that was too long already can shrink, but cannot grow.
            is_long = any(each.limits_length and not each.allows(value) for each in type_.constraints)
            yield from repeat(problem, len(value) if is_long and isinstance(value, Sized) else 1)
        for label, find, child in children(value):
            if find is None:
                continue
            for problem in find(child):
                yield f"{label}: {problem}"

    return violations


def _violations_of_union(union: OneOf) -> Violations:
    """Of the options whose type a value has, the one with the fewest violations counts."""
    options = [(compile_type(option), violations_of(option)) for option in union.options]

    def violations(value: Any) -> list[str]:
        by_option = [list(find(value)) if find else [] for option, find in options if option.accepts(value)]
        return min(by_option, key=len, default=[])

    return violations


def _children(type_: Type) -> Callable[[Any], Iterable[tuple[str, Violations | None, Any]]]:
    """Return a function that lists a value's parts, each after its label and its compiled constraints.

    Items are labeled without their position, so that a violation stays the same when it moves.
    """
    match type_:
        case ListOf(item) | TupleOf((item,), repeats=True) if find := violations_of(item):
            return lambda value: zip(repeat("an item"), repeat(find), value)
        case TupleOf(items):
            finders = list(map(violations_of, items))
            return lambda value: zip(repeat("an item"), finders, value)
        case Record(_, members):
            by_name = {member.name: violations_of(member.type) for member in members}
            return lambda value: ((repr(name), by_name.get(name), each) for name, each in value.items())
        case MapOf(item):
            in_item = violations_of(item)
            in_key = type_.key and violations_of(type_.key)
            read_key = key_reader(type_.key) if type_.key else str

            def entries(value: Any) -> Iterator[tuple[str, Violations | None, Any]]:
                for key, each in dict.items(value):
                    yield repr(key), in_item, each
                    if in_key:
                        yield f"the key {key!r}", in_key, read_key(key)

            return entries
    return lambda value: ()
