"""Converts the values that a client sent to the types that a callback's annotations require.

JSON and msgpack are typed, so their values are only validated. Classic and XML values arrive as strings, and
the annotation determines how they are parsed:

* Boolean: `true` or `1`, `false` or `0`. Integer and float: decimal, with an optional sign and exponent.
  Bytes: base64 with padding. Object id: 16 hex digits or `partition:local`.
* An empty string is an empty list, map or bytes where the annotation requires one, and null where only null
  fits. Classic and XML can also mark null and empty values explicitly.
* A single value is accepted as a list of one item, and repeated XML elements only as a list. A client that
  repeats elements therefore also works when there is just one.
* A float without a fractional part is accepted as an integer, because some client languages have only one
  number type. An integer is accepted as a float. Numbers are never rounded.
* For `A | B`, a value that already has one of the types is kept; otherwise the types are tried in order.

An invalid value raises ValueError, with a message that is meant to follow the argument's name.
"""

from __future__ import annotations

import re
import typing
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from copy import deepcopy
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import lru_cache
from itertools import repeat
from math import isfinite
from typing import Any, Final, TypeAlias, assert_never

from connserver.limits import LARGEST_INTEGER
from connserver.protocol.annotations import (
    NO_DEFAULT,
    Boundable,
    Bounds,
    Choice,
    ListOf,
    MapOf,
    OneOf,
    Primitive,
    Record,
    TupleOf,
    Type,
    Unknown,
    read_annotation,
)
from connserver.protocol.ids import is_oid, named_id, parse_oid
from connserver.protocol.model import Siblings, Value, shown
from connserver.protocol.plain_values import plain_key, plain_set, scalar_of

Converter: TypeAlias = Callable[[Value], Value]
Resolver: TypeAlias = Callable[[str, tuple[Any, ...]], int]
"""Returns the ID for `KIND:NAME`, given the type arguments of a `Ref`. Raises ValueError."""

_resolver: ContextVar[Resolver | None] = ContextVar("resolver", default=None)

_INTEGER = re.compile(r"[+-]?[0-9]{1,20}\Z")
_FLOAT = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]{1,4})?\Z")
_BOOLEANS: Final = {"true": True, "1": True, "false": False, "0": False}


def convert(value: Value, annotation: Any) -> Value:
    """Convert a value to the type of `annotation`. Raises ValueError if it does not fit.

    The result is in plain form, so a tuple is a list. Supports ObjectId and all annotations of object fields;
    any other raises TypeError.
    """
    return _compile_cached(annotation).convert(value)


def converter(annotation: Any) -> Converter:
    """Compile an annotation into a function that behaves like `convert`."""
    return _compile(read_annotation(annotation)).convert


def convert_with_names(convert: Converter, value: Value, resolve: Resolver | None) -> Value:
    """Run a converter so that its references, at any depth, also accept `KIND:NAME`."""
    before = _resolver.set(resolve)
    try:
        return convert(value)
    finally:
        _resolver.reset(before)


def type_name(annotation: Any) -> str:
    """The name of the type in messages to client authors, such as "list of integer"."""
    return _compile(read_annotation(annotation)).name


def named_converter(type_: Type) -> tuple[str, Converter]:
    """Return the `type_name` and the `converter` of an annotation that is already parsed."""
    compiled = _compile(type_)
    return compiled.name, compiled.convert


def key_reader(type_: Type, *, is_checked: bool = False) -> Converter:
    """Compile the type of a map's keys into a function that returns the plain value for a key.

    `is_checked`: it also enforces bounds and constraints.
    """
    read = _compile(type_ if is_checked else _unconstrained(type_)).convert
    return (lambda key: read([*str(key).split(",")])) if isinstance(type_, TupleOf) else read


def key_text(plain: Value) -> str:
    """Return the map key for a result of `key_reader`."""
    return str(plain_key(tuple(plain) if type(plain) is list else plain))


def _unconstrained(type_: Type) -> Type:
    if isinstance(type_, TupleOf):
        type_ = replace(type_, items=tuple(map(_unconstrained, type_.items)))
    return replace(type_, bounds=None, constraints=()) if isinstance(type_, Boundable) else type_


def violation(type_: Boundable, plain: Value) -> str:
    """Describe the first constraint of a type itself that a plain value violates, or return ""."""
    scalar = type_.cls and scalar_of(type_.cls)
    value = scalar.read(plain) if scalar else plain
    for constraint in type_.constraints:
        if not constraint.allows(value):
            actual = f", not {value}" if isinstance(value, int | float | Decimal) else ""
            return f"must {constraint.requirement}{actual}"
    return ""


def to_text(value: Value) -> str:
    """Format a scalar for the classic and XML encodings. Null becomes an empty string."""
    write = _WRITERS.get(type(value))
    if write is None:
        raise TypeError(f"{shown(value)} has no text form")
    return write(value)


_WRITERS: Final[dict[type, Callable[[Any], str]]] = {
    str: lambda text: text,
    bool: lambda truth: "true" if truth else "false",
    int: int.__repr__,
    float: float.__repr__,
    bytes: lambda data: b64encode(data).decode(),
    type(None): lambda null: "",
}


@dataclass(frozen=True, slots=True)
class _Compiled:
    """A compiled annotation. Values of the `native` types need no conversion."""

    name: str
    convert: Converter
    native: frozenset[type]


def _mismatch(expected: str, value: Value) -> ValueError:
    return ValueError(f"must be {expected}, not {shown(value)}")


def _text(value: Value) -> Value:
    if type(value) is str:
        return value
    raise _mismatch("text", value)


def _integer(value: Value) -> Value:
    kind = type(value)
    if kind is int:
        return value
    number: int | None = None
    if kind is str:
        text = typing.cast(str, value)
        if _INTEGER.match(text):
            number = int(text)
        elif _FLOAT.match(text) and float(text).is_integer():
            number = int(float(text))
    elif kind is float and typing.cast(float, value).is_integer():
        number = int(typing.cast(float, value))
    if number is None:
        raise _mismatch("an integer", value)
    if not -LARGEST_INTEGER <= number <= LARGEST_INTEGER:
        raise ValueError("must be an integer within ±(2^53-1)")
    return number


def _float(value: Value) -> Value:
    kind = type(value)
    if kind is float:
        return value
    if kind is int:
        return float(typing.cast(int, value))
    if kind is str and _FLOAT.match(typing.cast(str, value)):
        number = float(typing.cast(str, value))
        if isfinite(number):
            return number
    raise _mismatch("a number", value)


def _boolean(value: Value) -> Value:
    if type(value) is bool:
        return value
    if type(value) is str and value in _BOOLEANS:
        return _BOOLEANS[value]
    raise _mismatch("true or false", value)


def _bytes(value: Value) -> Value:
    if type(value) is bytes:
        return value
    if type(value) is str:
        try:
            return b64decode(value, validate=True)
        except ValueError:
            pass
    raise _mismatch("base64", value)


def _null(value: Value) -> Value:
    if value is None or (type(value) is str and not value):
        return None
    raise _mismatch("null", value)


def _object_id(value: Value) -> Value:
    if type(value) is str:
        return parse_oid(value)
    raise _mismatch("an object id (16 hex digits)", value)


def _anything(value: Value) -> Value:
    """Like the other converters, return a copy: a handler that changes an argument may have to run again."""
    if isinstance(value, dict):
        out: dict[str, Value] = {}
        for name, member in value.items():
            if type(member) is Siblings:
                raise ValueError(f"the element {name!r} occurs {len(member)} times")
            out[name] = _anything(member) if isinstance(member, (dict, list)) else member
        return out
    if isinstance(value, list):
        if type(value) is Siblings:
            raise ValueError(f"an element occurs {len(value)} times")
        return [_anything(item) if isinstance(item, (dict, list)) else item for item in value]
    return value


def _compile_reference(targets: tuple[Any, ...]) -> _Compiled:
    """A reference is an object id as a string, or "user:NAME" for a user's object."""
    from connserver.protocol.references import Ref  # as in `annotations`: only for plugins

    def to_reference(value: Value) -> Value:
        if isinstance(value, Ref):
            return value
        if type(value) is not str:
            raise _mismatch("an object id (16 hex digits)", value)
        if value.startswith("user:"):
            return Ref(named_id("user", value[5:]), value[5:])
        if ":" in value and not is_oid(value) and (resolve := _resolver.get()):
            return Ref(resolve(value, targets))
        try:
            return Ref(value)
        except ValueError as error:
            raise ValueError(f"{error}, or user:NAME for a player") from None

    return _Compiled("object id", to_reference, frozenset({str, Ref}))


_PRIMITIVES: Final = {
    "text": _Compiled("text", _text, frozenset({str})),
    "integer": _Compiled("integer", _integer, frozenset({int})),
    "number": _Compiled("number", _float, frozenset({float})),
    "boolean": _Compiled("boolean", _boolean, frozenset({bool})),
    "bytes": _Compiled("base64", _bytes, frozenset({bytes})),
    "null": _Compiled("null", _null, frozenset({type(None)})),
    "any": _Compiled(
        "anything", _anything, frozenset({type(None), bool, int, float, str, bytes, list, dict})
    ),
    "id": _Compiled("object id", _object_id, frozenset()),
}


@lru_cache(maxsize=4096, typed=True)
def _compile_cached(annotation: Any) -> _Compiled:
    """Compile and cache one of the server's own annotations.

    Plugins' annotations are not cached, because `A | B` equals `B | A` although the order affects conversion.
    """
    return _compile(read_annotation(annotation))


def _compile(type_: Type) -> _Compiled:
    kind = _compile_unbounded(type_)
    if not isinstance(type_, Boundable):
        return kind
    if type_.bounds is not None and type_ != Primitive("reference"):
        kind = _add_bounds(kind, type_.bounds, is_decimal=type_.cls is Decimal)
    return _add_constraints(kind, type_) if type_.constraints else kind


def _add_constraints(kind: _Compiled, type_: Boundable) -> _Compiled:
    def to_allowed(value: Value) -> Value:
        value = kind.convert(value)
        if problem := violation(type_, value):
            raise ValueError(problem)
        return value

    return _Compiled(kind.name, to_allowed, kind.native)


def _add_bounds(kind: _Compiled, bounds: Bounds, *, is_decimal: bool) -> _Compiled:
    def to_bounded(value: Value) -> Value:
        value = kind.convert(value)  # linear in the size of the value
        if is_decimal:
            lowest, highest = (each and Decimal(str(each)) for each in (bounds.min, bounds.max))
            if limit := _violated_bound(Decimal(str(value)), lowest, highest):
                raise ValueError(f"must be {limit}, not {value!s}")
        if isinstance(value, str | bytes | list | dict):
            if limit := _violated_bound(len(value), bounds.min_length, bounds.max_length):
                raise ValueError(f"its length must be {limit}, not {len(value)}")
        elif isinstance(value, int | float) and (limit := _violated_bound(value, bounds.min, bounds.max)):
            raise ValueError(f"must be {limit}, not {value}")
        return value

    return _Compiled(kind.name, to_bounded, kind.native)


def _violated_bound(
    number: float | Decimal, lowest: float | Decimal | None, highest: float | Decimal | None
) -> str:
    """Describe the bound that a number violates, or return ""."""
    if lowest is not None and number < lowest:
        return f"at least {lowest}"
    return f"at most {highest}" if highest is not None and number > highest else ""


def _compile_unbounded(type_: Type) -> _Compiled:
    match type_:
        case Primitive("reference"):
            return _compile_reference(type_.targets)
        case Primitive(name):
            return _compile_scalar(type_.cls) if type_.cls else _PRIMITIVES[name]
        case OneOf(options):
            return _compile_union([_compile(option) for option in options])
        case Choice(values):
            return _compile_literal(values)
        case ListOf(item) | TupleOf((item,), repeats=True):
            return _compile_list(_compile(item), is_set=type_.cls in (set, frozenset))
        case TupleOf(items):
            return _compile_tuple([_compile(item) for item in items])
        case MapOf(item, key):
            return _compile_map(_compile(item), None if key is None else key_reader(key, is_checked=True))
        case Record():
            return _compile_record(type_)
        case Unknown():
            raise TypeError(f"values of the type {type_} cannot be sent in messages; {type_.advice}")
        case _:
            assert_never(type_)


def _compile_scalar(cls: type) -> _Compiled:
    scalar = scalar_of(cls)
    assert scalar is not None
    plain = _PRIMITIVES[scalar.primitive]
    if scalar.primitive == "text":
        return _Compiled(cls.__name__.lower(), scalar.normalize, plain.native)
    return _Compiled(plain.name, lambda value: scalar.normalize(plain.convert(value)), plain.native)


def _items(value: Value) -> list[Value] | None:
    """The items of a value that must be a list; None if it cannot be one."""
    kind = type(value)
    if kind is list or kind is Siblings:
        return typing.cast("list[Value]", value)
    if kind is str:
        return [value] if value else []
    return [value] if kind is dict else None


def _convert_items(kinds: Iterable[_Compiled], items: list[Value]) -> list[Value]:
    """Convert each item with its converter. An error names the item's index."""
    out: list[Value] = []
    for kind, item in zip(kinds, items, strict=False):
        try:
            out.append(kind.convert(item))
        except ValueError as error:
            raise ValueError(f"item {len(out)}: {error}") from None
    return out


def _compile_list(item: _Compiled, *, is_set: bool) -> _Compiled:
    name = f"list of {item.name}"

    def to_list(value: Value) -> Value:
        items = _items(value)
        if items is None:
            raise _mismatch(f"a {name}", value)
        converted = _convert_items(repeat(item), items)
        return plain_set(converted) if is_set else converted

    return _Compiled(name, to_list, frozenset({list}))


def _compile_tuple(kinds: list[_Compiled]) -> _Compiled:
    name = f"list of ({', '.join(kind.name for kind in kinds)})"

    def to_list(value: Value) -> Value:
        items = _items(value)
        if items is None or len(items) != len(kinds):
            raise _mismatch(f"a {name}", value)
        return _convert_items(kinds, items)

    return _Compiled(name, to_list, frozenset({list}))


def _members(value: Value, name: str) -> dict[str, Value]:
    """The members of a value that must be a map."""
    if isinstance(value, dict):
        return value
    if type(value) is str and not value:
        return {}
    raise _mismatch(f"a {name}", value)


def _compile_map(item: _Compiled, read_key: Converter | None) -> _Compiled:
    name = f"map of {item.name}"

    def to_map(value: Value) -> Value:
        out: dict[str, Value] = {}
        for key, member_value in _members(value, name).items():
            try:
                out[_convert_key(key, read_key) if read_key else key] = item.convert(member_value)
            except ValueError as error:
                raise ValueError(f"{key!r}: {error}") from None
        return out

    return _Compiled(name, to_map, frozenset({dict}))


def _convert_key(key: str, read_key: Converter) -> str:
    try:
        return key_text(read_key(key))
    except ValueError as error:
        raise ValueError(f"the key {error}") from None


def _compile_record(record: Record) -> _Compiled:
    kinds = {member.name: _compile(member.type) for member in record.members}
    required = {member.name for member in record.members if member.is_required}
    defaults = {member.name: member.default for member in record.members if member.default is not NO_DEFAULT}
    name = "map of " + ", ".join(f"{key}: {kind.name}" for key, kind in kinds.items())

    def to_map(value: Value) -> Value:
        members = _members(value, name)
        missing = required - members.keys()
        if missing:
            raise ValueError(f"{min(missing)!r} is missing (must be a {name})")
        out: dict[str, Value] = {}
        for key, member_value in members.items():
            if key not in kinds:
                raise ValueError(f"{key!r} is unknown (must be a {name})")
            try:
                out[key] = kinds[key].convert(member_value)
            except ValueError as error:
                raise ValueError(f"{key!r}: {error}") from None
        for key, default in defaults.items():
            if key not in out:
                out[key] = deepcopy(default)
        return {key: out[key] for key in kinds if key in out} if record.cls else out

    return _Compiled(name, to_map, frozenset({dict}))


def _compile_union(kinds: list[_Compiled]) -> _Compiled:
    # Try null last, so that an empty string becomes the empty value of another type if possible.
    kinds.sort(key=lambda kind: kind.convert is _null)
    name = " or ".join(kind.name for kind in kinds)
    native = frozenset[type]().union(*(kind.native for kind in kinds))

    def to_first(value: Value) -> Value:
        first = [kind for kind in kinds if type(value) in kind.native]
        failure: ValueError | None = None
        for kind in first + [kind for kind in kinds if kind not in first]:
            try:
                return kind.convert(value)
            except ValueError as error:
                failure = failure or error
        if first and failure:
            raise failure
        raise _mismatch(name, value)

    return _Compiled(name, to_first, native)


def _compile_literal(options: tuple[Any, ...]) -> _Compiled:
    name = "one of " + ", ".join(repr(option) for option in options)
    option_types: list[Any] = [type(option) for option in options]
    kinds = [_compile_cached(option_type) for option_type in option_types]

    def to_option(value: Value) -> Value:
        for option, kind in zip(options, kinds, strict=True):
            try:
                converted = kind.convert(value)
            except ValueError:
                continue
            if type(converted) is type(option) and converted == option:
                return converted
        raise _mismatch(name, value)

    return _Compiled(name, to_option, frozenset(option_types))
