"""Reads the constraints that annotated-types, pydantic and msgspec put into `Annotated`.

The three libraries name their options alike, so marks are read by attribute and only msgspec is imported.
"""

from __future__ import annotations

import dataclasses
import operator
import re
from collections.abc import Callable, Iterable, Iterator
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from fractions import Fraction
from typing import Annotated, Any, Final
from uuid import UUID

from msgspec import Meta, Struct

_NUMBERS: Final = (int, float, Decimal)
_ORDERED: Final = (*_NUMBERS, str, date, time, timedelta)
_SIZED: Final = (str, bytes, list, dict)


class Constraint(Struct, frozen=True):
    """A condition on the values of some `classes`. It has no `test` if the server cannot enforce it."""

    requirement: str
    """What follows "must" in an error. Without a `test`, it names the ignored mark instead."""
    test: Callable[[Any], Any] | None = None
    classes: tuple[type, ...] = (object,)
    limits_length: bool = False
    """Whether it is a `max_length`."""

    def allows(self, value: Any) -> bool:
        """Whether a value meets the condition."""
        try:
            return self.test is None or bool(self.test(value))
        except Exception:  # a predicate may raise anything, and naive and aware times cannot be compared
            return False


def _matches(text: str, pattern: str | re.Pattern[str]) -> bool:
    """In pydantic a final `$` is the end of the string, but `re` also finds it before a last newline."""
    compiled = re.compile(pattern)
    match = compiled.search(text)
    is_anchored = re.search(r"(?<!\\)\$\Z", compiled.pattern) and not compiled.flags & re.MULTILINE
    return match is not None and not (is_anchored and text[match.end() :] == "\n")


def _digits(number: Decimal) -> tuple[int, int]:
    """Count the digits before and after the point, without leading and trailing zeros."""
    whole, _, fraction = f"{number:f}".partition(".")
    return len(whole.lstrip("-0")), len(fraction.rstrip("0"))


def _is_multiple(number: Any, step: Any) -> bool:
    return not Fraction(str(number)) % Fraction(str(step))  # as written, so that 0.3 is a multiple of 0.1


# For each option: its requirement, its `test(value, limit)`, and the classes that it applies to.
_RULES: Final[dict[str, tuple[str, Callable[[Any, Any], bool], tuple[type, ...]]]] = {
    "gt": ("be greater than {}", operator.gt, _ORDERED),
    "ge": ("be at least {}", operator.ge, _ORDERED),
    "lt": ("be less than {}", operator.lt, _ORDERED),
    "le": ("be at most {}", operator.le, _ORDERED),
    "multiple_of": ("be a multiple of {}", _is_multiple, _NUMBERS),
    "min_length": ("have a length of at least {}", lambda value, n: len(value) >= n, _SIZED),
    "max_length": ("have a length of at most {}", lambda value, n: len(value) <= n, _SIZED),
    "max_digits": ("have at most {} digits", lambda value, n: sum(_digits(value)) <= n, (Decimal,)),
    "decimal_places": ("have at most {} decimal places", lambda value, n: _digits(value)[1] <= n, (Decimal,)),
    "uuid_version": ("be a UUID of version {}", lambda value, n: value.version == n, (UUID,)),
    "pattern": ("match {}", _matches, (str,)),
}
_SATISFIED: Final = frozenset({"allow_inf_nan", "fail_fast"})
"""Options that need neither a test nor a warning."""
_DOCUMENTATION: Final = frozenset({"Doc", "DocInfo", "Unit", "deprecated", "Examples", "WithJsonSchema"})
_FIELD_OPTIONS: Final = ("alias", "validation_alias", "serialization_alias", "exclude", "frozen")
"""Options of `pydantic.Field` that the server ignores, with a warning."""


def _library(mark: object) -> str:
    return type(mark).__module__.partition(".")[0]


def is_pydantic_field(value: object) -> bool:
    """Whether a value is the result of `pydantic.Field(…)`."""
    return _library(value) == "pydantic" and type(value).__name__ == "FieldInfo"


def with_field(annotation: Any, field: Any) -> Any:
    """Add the constraints of a `pydantic.Field(…)` that is written as a default."""
    # `Annotated` needs at least one mark. `read_constraints` skips the None.
    return Annotated[(annotation, None, *_from_field(field))]


def _from_field(field: Any) -> Iterator[Constraint]:
    yield from read_constraints(field.metadata)
    yield from (Constraint(f"Field({each}=…)") for each in _FIELD_OPTIONS if getattr(field, each))


def read_constraints(marks: Iterable[Any]) -> Iterator[Constraint]:
    """Yield the constraints for the metadata of an `Annotated`, including those that cannot be enforced."""
    for mark in marks:
        name = type(mark).__name__
        if mark is None or isinstance(mark, str) or name in _DOCUMENTATION:
            continue
        if isinstance(mark, Constraint):
            yield mark
        elif is_pydantic_field(mark):
            yield from _from_field(mark)
            if not mark.is_required():
                yield Constraint("a default inside Annotated")
        elif isinstance(mark, Meta):
            yield from _from_options({option: getattr(mark, option, None) for option in (*_RULES, "tz")})
        elif getattr(mark, "__is_annotated_types_grouped_metadata__", False) is True:
            yield from read_constraints(mark)
        elif _library(mark) in ("annotated_types", "pydantic"):
            yield from _from_mark(mark, name)
        else:
            yield Constraint(getattr(mark, "__name__", name))


def _from_mark(mark: Any, name: str) -> Iterator[Constraint]:
    options = getattr(mark, "__dict__", {})
    if dataclasses.is_dataclass(mark):
        options = {field.name: getattr(mark, field.name) for field in dataclasses.fields(mark)}
    if name == "Predicate":
        yield Constraint(f"satisfy {getattr(mark.func, '__qualname__', 'its predicate')}", mark.func)
    elif name == "Timezone" and mark.tz in (None, ...):
        yield from _from_options({"tz": mark.tz is ...})
    elif name.endswith("GeneralMetadata") or (options and options.keys() <= _RULES.keys() | _SATISFIED):
        yield from _from_options(options)
    else:
        yield Constraint(name)


def _from_options(options: dict[str, Any]) -> Iterator[Constraint]:
    for option, limit in options.items():
        # False turns an option off, except that `tz=False` demands a value without a time zone.
        if limit is not None and option not in _SATISFIED and (limit is not False or option == "tz"):
            yield _constraint(option, limit)
    digits, places = options.get("max_digits"), options.get("decimal_places")
    if digits is not None and places is not None:
        requirement = f"have at most {digits - places} digits before the point"
        yield Constraint(requirement, lambda value: _digits(value)[0] <= digits - places, (Decimal,))


def _constraint(option: str, limit: Any) -> Constraint:
    if option == "tz":
        requirement = "have a time zone" if limit else "have no time zone"
        return Constraint(requirement, lambda value: (value.tzinfo is not None) is limit, (datetime, time))
    if option not in _RULES or (option == "pattern" and not _is_pattern(limit)):
        return Constraint(f"{option}={limit!r}")
    requirement, test, classes = _RULES[option]
    if classes is _ORDERED:
        classes = _NUMBERS if isinstance(limit, _NUMBERS) else (type(limit),)
    exact = Decimal(str(limit)) if isinstance(limit, float) else limit  # Decimal("0.1") is less than 0.1
    return Constraint(
        requirement.format(getattr(limit, "pattern", limit)),
        lambda value: test(value, exact if isinstance(value, Decimal) else limit),
        classes,
        limits_length=option == "max_length",
    )


def _is_pattern(pattern: Any) -> bool:
    try:
        re.compile(pattern)
    except re.error, TypeError:
        return False
    return True
