"""The *plain form* of a Python value: the strings, numbers, lists and maps that are stored and sent for it.

The plain form depends only on the value. The way back needs an annotation; see
`partition.objects.schema.codecs`.
"""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Callable, Iterable, Mapping, Set
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from itertools import groupby
from typing import Any, Final
from uuid import UUID

from msgspec import Struct

from connserver.protocol.model import shown

MAX_DECIMAL_DIGITS: Final = 100
"""On each side of the point. Without a limit, `int(Decimal("1e999999999"))` would stall a handler."""

_PLAIN_SCALARS: Final = frozenset({str, int, float, bool, bytes, type(None)})


class Scalar(Struct, frozen=True):
    """A class whose values are stored as a `primitive` of the type model."""

    primitive: str
    description: str
    parse: Callable[[Any], Any]
    format: Callable[[Any], Any]

    def read(self, plain: Any) -> Any:
        """Return the value for a plain form, or raise ValueError."""
        try:
            return self.parse(plain)
        except ValueError, TypeError, ArithmeticError, AttributeError:
            actual = plain if type(plain) in (int, float) else shown(plain)
            raise ValueError(f"must be {self.description}, not {actual}") from None

    def normalize(self, plain: Any) -> Any:
        """Return the one plain form that is stored for a value, given any that can be read."""
        return self.format(self.read(plain))


def _in_utc(moment: datetime) -> datetime:
    return moment if moment.tzinfo is None else moment.astimezone(UTC)


def _format_datetime(moment: datetime) -> str:
    """UTC and a fixed width make the strings sort like the times."""
    return _in_utc(moment).isoformat(timespec="microseconds").replace("+00:00", "Z")


def _format_time(value: time) -> str:
    if value.tzinfo is not None and value.utcoffset() is None:
        raise ValueError("a time cannot keep a named time zone; store the zone's name separately")
    return value.isoformat()


def _is_moderate(number: Decimal) -> bool:
    exponent = number.as_tuple().exponent
    return isinstance(exponent, int) and max(-exponent, number.adjusted() + 1) <= MAX_DECIMAL_DIGITS


def _parse_decimal(plain: Any) -> Decimal:
    if not _is_moderate(number := Decimal(str(plain))):
        raise ValueError(plain)
    return number


_SCALARS: Final[dict[type, Scalar]] = {
    datetime: Scalar(  # before `date`, its base class
        "text",
        "a datetime such as 2030-01-31T18:00:00Z",
        lambda text: _in_utc(datetime.fromisoformat(text)),
        _format_datetime,
    ),
    date: Scalar("text", "a date such as 2030-01-31", date.fromisoformat, date.isoformat),
    time: Scalar("text", "a time such as 18:00:00", time.fromisoformat, _format_time),
    timedelta: Scalar(
        "number", "a duration in seconds", lambda seconds: timedelta(seconds=seconds), timedelta.total_seconds
    ),
    Decimal: Scalar(
        "text",
        f"a decimal with at most {MAX_DECIMAL_DIGITS} digits on each side of the point",
        _parse_decimal,
        lambda number: f"{number:f}" if _is_moderate(number) else str(number),
    ),
    UUID: Scalar("text", "a UUID", UUID, str),
}
SCALARS_BY_NAME: Final = {cls.__name__: scalar for cls, scalar in _SCALARS.items()}


def scalar_of(cls: Any) -> Scalar | None:
    """Return how the values of a class are stored, if each is a string or number that has to be parsed."""
    if not isinstance(cls, type):
        return None
    if not issubclass(cls, Flag):
        return _SCALARS.get(cls)
    declared = 0
    for member in cls.__members__.values():
        declared |= member.value

    def parse(bits: Any) -> Flag:
        if bits & ~declared:  # an IntFlag would accept any number, and keep a member for it forever
            raise ValueError(bits)
        return cls(bits)

    return Scalar("integer", f"a combination of the flags of {cls.__name__}", parse, plain_member)


def plain_member(member: Enum) -> Any:
    """Return the value of an enum's member if that is a string or a number, and otherwise its name."""
    return member.value if type(member.value) in (str, int, float, bool) else member.name


def builtin_scalar(value: Any) -> Any:
    """Convert a numpy scalar, or an instance of a subclass of str, int or float. Others stay as they are."""
    if type(value) in _PLAIN_SCALARS:
        return value
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int):
        return int.__int__(value)
    if isinstance(value, float):
        return float.__float__(value)
    numpy = sys.modules.get("numpy")
    if numpy is not None and isinstance(value, numpy.generic) and value.dtype.kind in "biuf":
        return value.item()
    return value


def is_value_class(cls: type) -> bool:
    """Whether a class is a dataclass, except those of the plugin API: sending a `Reply` is a mistake."""
    return hasattr(cls, "__dataclass_fields__") and not cls.__module__.startswith("connserver.plugin.")


def plain_outer(value: Any) -> Any:
    """Convert the outermost level of a value. One that has no plain form is returned as it is."""
    if (builtin := builtin_scalar(value)) is not value:
        return builtin
    if isinstance(value, Enum):
        return plain_member(value)
    if is_value_class(type(value)):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, Set):
        return plain_set(map(to_plain, value))
    return next((each.format(value) for cls, each in _SCALARS.items() if isinstance(value, cls)), value)


def to_plain(value: Any) -> Any:
    """Return a copy in plain form. Parts that have none are kept, for the caller's check to refuse."""
    if type(value) in _PLAIN_SCALARS:
        return value
    if type(value) is list:  # at some stack depths, CPython maps memory for every call, so avoid those
        return value.copy() if _PLAIN_SCALARS.issuperset(map(type, value)) else [*map(to_plain, value)]
    if type(value) is not dict:
        value = plain_outer(value)
    if isinstance(value, (dict, Mapping)):
        return {plain_key(key): to_plain(item) for key, item in value.items()}
    return [*map(to_plain, value)] if isinstance(value, list | tuple) else value


def plain_key(key: Any) -> Any:
    """Return the string for a map key, or the key itself if it has none. A tuple of integers gives "3,4"."""
    if type(key) is str:
        return key
    if type(key) is int:
        return str(key)
    plain = to_plain(key)
    parts = plain if isinstance(key, tuple) and type(plain) is list else [plain]
    if parts and all(type(part) is int for part in parts):
        return ",".join(map(str, parts))
    return plain if type(plain) is str else key


def plain_set(items: Iterable[Any]) -> list[Any]:
    """Return plain items in order and without duplicates, so that equal sets have equal plain forms."""
    ordered = list(items)
    try:
        ordered.sort()
    except TypeError:
        ordered.sort(key=repr)
    return [item for item, _ in groupby(ordered)]


def _accepting_lists(name: str) -> Any:
    operator, list_operator = getattr(tuple, name), getattr(list, name)

    def method(self: tuple[Any, ...], other: Any) -> Any:
        return list_operator([*self], other) if isinstance(other, list) else operator(self, other)

    return method


class ArgumentTuple(tuple[Any, ...]):
    """A tuple that a handler receives as an argument.

    Its plain form is a list, so it can be compared with a list, and stored in a field without a type.
    """

    __slots__ = ()
    __hash__ = tuple.__hash__
    __eq__, __ne__ = _accepting_lists("__eq__"), _accepting_lists("__ne__")
    __lt__, __le__ = _accepting_lists("__lt__"), _accepting_lists("__le__")
    __gt__, __ge__ = _accepting_lists("__gt__"), _accepting_lists("__ge__")

    def __add__(self, other: Any) -> Any:
        return [*self, *other] if isinstance(other, list) else ArgumentTuple(tuple.__add__(self, other))

    def __getitem__(self, index: Any) -> Any:
        item = tuple.__getitem__(self, index)
        return ArgumentTuple(item) if isinstance(index, slice) else item
