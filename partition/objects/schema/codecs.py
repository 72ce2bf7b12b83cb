"""Converts between plain values and the classes of an annotation: enums, dataclasses, sets and so on.

`decode` expects a value that has been checked, and shares no list or map with it. `encode` passes on what it
does not recognize, such as a value that is plain already, and leaves the verdict to the field's check.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping, Set
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from functools import cached_property
from typing import Any, Final, Literal, TypeAlias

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
    has_classes,
)
from connserver.protocol.conversion import key_reader
from connserver.protocol.objects import copied
from connserver.protocol.plain_values import (
    ArgumentTuple,
    builtin_scalar,
    plain_key,
    plain_set,
    scalar_of,
)
from partition.objects.schema.fields import FieldType, compile_type
from partition.objects.tracking.watched_maps import normalized

Convert: TypeAlias = Callable[[Any], Any]
Origin: TypeAlias = Literal["field", "plugin", "client"]
"""Where plain values come from. Only a client's are new, so only they run the constructors of dataclasses."""


class Codec(Struct, frozen=True):
    """The conversions of one type, whose values are instances of `cls`. Collections have more codecs."""

    decode: Convert
    encode: Convert
    cls: Any = ()
    item: Codec | None = None
    decode_key: Convert | None = None


def _same(value: Any) -> Any:
    return value


_SCALAR: Final = Codec(_same, _same)
_PLAIN: Final = Codec(copied, _same)


def codec_of(type_: Type, origin: Origin = "field") -> Codec | None:
    """Return the codec of a type, or None if its values are plain."""
    return _codec(type_, origin) if has_classes(type_) else None


def _codec(type_: Type, origin: Origin) -> Codec:
    if not has_classes(type_):
        return _without_classes(type_, origin)
    match type_:
        case Primitive():
            return _scalar(type_.cls)
        case Choice():
            return _enum(type_)
        case ListOf(item):
            return _collection(_codec(item, origin), type_.cls or list, origin)
        case TupleOf((item,), repeats=True):
            return _collection(_codec(item, origin), tuple, origin)
        case TupleOf(items):
            return _tuple([_codec(item, origin) for item in items], type_.cls, origin)
        case MapOf():
            return _map(type_, origin)
        case Record():
            return _record(type_, origin)
    assert isinstance(type_, OneOf)
    return _union(type_, origin)


def _without_classes(type_: Type, origin: Origin) -> Codec:
    """Return the codec of a plain type inside one with classes. It only copies what is mutable."""
    if isinstance(type_, ListOf):
        return Codec(copied, _same, list, item=_codec(type_.item, origin))
    if isinstance(type_, MapOf):
        return Codec(copied, _same, dict, item=_codec(type_.item, origin), decode_key=_same)
    is_scalar = isinstance(type_, Primitive | Choice) and type_ != Primitive("any")
    return _SCALAR if is_scalar else _PLAIN


def _scalar(cls: Any) -> Codec:
    scalar = scalar_of(cls)
    assert scalar is not None

    def encode(value: Any) -> Any:
        if isinstance(value, cls) and not (cls is date and isinstance(value, datetime)):
            return scalar.format(value)
        if cls is Decimal and isinstance(value, float):
            raise ValueError("must be a Decimal, not a float; write Decimal(str(…))")
        return scalar.normalize(builtin_scalar(value))

    return Codec(scalar.parse, encode, cls)


def _enum(choice: Choice) -> Codec:
    members = dict(zip(choice.values, choice.members, strict=True))
    values = {id(member): value for value, member in members.items()}  # an enum's hash is a Python call

    def encode(value: Any) -> Any:
        plain = values.get(id(value), value)
        if plain is value and isinstance(value, Enum):
            raise ValueError(f"must be one of {', '.join(map(repr, choice.members))}, not {value!r}")
        return plain

    return Codec(members.__getitem__, encode, tuple(set(map(type, choice.members))))


def _collection(item: Codec, cls: Any, origin: Origin) -> Codec:
    is_set = cls in (set, frozenset)
    build = ArgumentTuple if cls is tuple and origin != "field" else cls
    accepted: Any = (Set, list) if is_set else (list, tuple)

    def decode(plain: Any) -> Any:
        return build(plain if item is _SCALAR else map(item.decode, plain))

    def encode(value: Any) -> Any:
        if not isinstance(value, accepted):
            return value
        items = value if item.encode is _same else map(item.encode, value)
        return plain_set(items) if is_set else list(items)

    return Codec(decode, encode, (set, frozenset) if is_set else cls, None if cls is tuple else item)


def _tuple(items: list[Codec], cls: Any, origin: Origin) -> Codec:
    build = ArgumentTuple if cls is tuple and origin != "field" else cls
    is_flat = all(item is _SCALAR for item in items)

    def decode(plain: Any) -> Any:
        if not is_flat:
            plain = [item.decode(value) for item, value in zip(items, plain, strict=True)]
        return tuple.__new__(build, plain)

    def encode(value: Any) -> Any:
        if not isinstance(value, (tuple, list)):
            return value
        if is_flat or len(value) != len(items):
            return list(value)
        return [item.encode(element) for item, element in zip(items, value, strict=True)]

    return Codec(decode, encode, cls)


def _map(type_: MapOf, origin: Origin) -> Codec:
    item = _codec(type_.item, origin)
    cls = type_.cls
    decode_key: Convert = _same
    if type_.key == Primitive("integer") and not has_classes(type_.key):
        decode_key = int
    elif type_.key is not None:
        read_key = key_reader(type_.key)
        key = _codec(type_.key, "field")

        def decode_key(text: Any, /) -> Any:
            return key.decode(read_key(text))

    def decode(plain: Any) -> Any:
        entries = {decode_key(key): item.decode(value) for key, value in dict.items(plain)}
        return cls(entries) if cls else entries

    def encode(value: Any) -> Any:
        if not isinstance(value, Mapping):
            return value
        plain = {plain_key(key): item.encode(element) for key, element in value.items()}
        if len(plain) != len(value):
            raise ValueError("two of its keys are stored as the same string, such as 1 and '1'")
        return plain

    return Codec(decode, encode, dict) if cls else Codec(decode, encode, dict, item, decode_key)


def _record(record: Record, origin: Origin) -> Codec:
    codecs = {member.name: _codec(member.type, origin) for member in record.members}
    decoders = [(name, codec.decode) for name, codec in codecs.items() if codec is not _SCALAR]
    encoders = [(name, codec.encode) for name, codec in codecs.items() if codec.encode is not _same]
    cls = record.cls
    build: Convert
    if cls is None:
        build = _same  # a TypedDict
    elif origin == "client":
        build = _constructor(cls)
    else:
        build = _restorer(record)
    read = _reader(cls, tuple(codecs))

    def decode(plain: Any) -> Any:
        members = plain.copy()
        for name, convert in decoders:
            if name in members:
                members[name] = convert(members[name])
        return build(members)

    def encode(value: Any) -> Any:
        if type(value) is cls:
            members = read(value)
        elif isinstance(value, dict):
            members = dict(value)
        elif cls is not None and isinstance(value, cls):
            subclass = type(value).__name__
            raise ValueError(
                f"a {subclass} would come back as a {record.name}; add `| {subclass}` to the type"
            )
        else:
            return value
        for name, convert in encoders:
            if name in members:
                try:
                    members[name] = convert(members[name])
                except ValueError as error:
                    raise ValueError(f"{name!r}: {error}") from None
        return members

    if cls is None or origin == "client" or not _has_dict(record):
        return Codec(decode, encode, cls or dict)
    names = list(codecs)
    new = object.__new__
    assign = object.__setattr__

    # Shortcuts for the usual dataclass, which has exactly its declared attributes.

    def decode_complete(plain: Any) -> Any:
        if len(plain) != len(names):
            return decode(plain)
        instance = new(cls)
        members = plain.copy()
        for name, convert in decoders:
            members[name] = convert(members[name])
        assign(instance, "__dict__", members)
        return instance

    def encode_complete(value: Any) -> Any:
        if type(value) is not cls:
            return encode(value)
        members = value.__dict__.copy()
        if [*members] != names:
            return encode(value)
        try:
            for name, convert in encoders:
                members[name] = convert(members[name])
        except ValueError:
            return encode(value)  # its error names the member
        return members

    return Codec(decode_complete, encode_complete, cls)


def _has_dict(record: Record) -> bool:
    """Whether a dataclass has members, and all of them are in the `__dict__` of its instances."""
    descriptors = (getattr(record.cls, member.name, None) for member in record.members)
    return bool(record.members) and not any(hasattr(each, "__set__") for each in descriptors)


def _constructor(cls: Any) -> Convert:
    """Fields with `init=False` are the server's to compute, so what a client sends for them is dropped."""
    names = [field.name for field in dataclasses.fields(cls) if field.init]
    return lambda members: cls(**{name: members[name] for name in names if name in members})


def _restorer(record: Record) -> Convert:
    """Like `copy`, skip `__post_init__`: it has run once, and may reset a field such as hit points."""
    cls = record.cls
    factories = [(member.name, member.factory) for member in record.members if member.factory]
    has_dict = _has_dict(record)

    def restore(members: dict[str, Any]) -> Any:
        for name, factory in factories:
            if name not in members:
                members[name] = factory()
        instance = object.__new__(cls)
        if has_dict:
            instance.__dict__.update(members)
        else:
            for name, value in members.items():
                object.__setattr__(instance, name, value)
        return instance

    return restore


def _reader(cls: Any, names: tuple[str, ...]) -> Convert:
    def read(instance: Any) -> dict[str, Any]:
        attributes: dict[str, Any] = getattr(instance, "__dict__", {})
        if tuple(attributes) == names:
            return attributes.copy()
        for name in attributes.keys() - names:
            if not (name.startswith("__") or isinstance(getattr(cls, name, None), cached_property)):
                raise ValueError(f"{cls.__name__} has no field {name!r}; declare it, or use a property")
        return {name: getattr(instance, name) for name in names if hasattr(instance, name)}

    return read


def _union(union: OneOf, origin: Origin) -> Codec:
    """A plain value belongs to the first option that it fits. Options with classes come first."""
    types = [option for option in union.options if option != Primitive("null")]
    if len(types) == 1:
        only = _codec(types[0], origin)
        return Codec(
            lambda plain: None if plain is None else only.decode(plain),
            lambda value: None if value is None else only.encode(value),
            only.cls,
        )
    types.sort(key=lambda option: not has_classes(option))
    options = [(compile_type(option, takes_ids=True), _codec(option, origin)) for option in types]

    def option_of(plain: Any) -> tuple[FieldType, Codec] | None:
        return next((option for option in options if option[0].accepts(plain)), None)

    def decode(plain: Any) -> Any:
        if (option := option_of(plain)) is None:
            return copied(plain)
        type_, codec = option
        if type_.has_defaults:
            plain = copied(plain)
            type_.check(plain)  # adds them
        return codec.decode(plain)

    def encode(value: Any) -> Any:
        for type_, codec in options:
            if codec.encode is not _same and not isinstance(value, codec.cls):
                continue
            try:
                plain = normalized(codec.encode(value))
                type_.check(plain)
            except ValueError:
                continue
            first = option_of(plain)
            if first is None or first[1] is codec:
                return plain
            decoded = decode(plain)  # as an earlier option, which the plain value fits too
            if decoded != value:
                raise ValueError(
                    f"this {type(value).__name__} would come back as {type(decoded).__name__}, because they "
                    'are stored alike; remove one option, or add a field such as kind: Literal["sword"]'
                )
            return plain
        return value

    return Codec(decode, encode)
