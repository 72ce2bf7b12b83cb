"""Compiles the annotations of a kind's fields into functions that check values and read stored ones.

When a callback ends, the fields that it changed are checked against their annotations. Values are not
coerced: a string in a numeric field is an error.

Most types also have a msgspec schema, with which one typed decode checks and copies a value. A schema may
refuse a valid value, but never accepts an invalid one. If it refuses, the ordinary check decides.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from math import isfinite
from sys import float_info
from types import GenericAlias
from typing import Annotated, Any, Final, Literal, NotRequired, TypeAlias, TypedDict, Union, assert_never

from msgspec import Meta, ValidationError

from connserver.errors import ClientError
from connserver.limits import KEY_CHARS, LARGEST_INTEGER, OBJECT_BYTES
from connserver.protocol.annotations import (
    NO_DEFAULT,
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
from connserver.protocol.conversion import key_reader, key_text
from connserver.protocol.model import (
    MAX_NESTING_DEPTH,
    bad_key,
    bad_text,
    describe_type,
    is_key,
    is_name,
    measure,
    shown,
)
from connserver.protocol.objects import copied
from connserver.protocol.plain_values import scalar_of
from connserver.protocol.references import Ref
from partition.objects.exact_form import PACK_ERRORS, Decode, pack_exact, typed_decoder
from partition.objects.schema.invisible import Reading

Check: TypeAlias = Callable[[Any], None]
"""Raises ValueError if a value is not allowed."""

_is_known_key = lru_cache(4_096)(is_key)  # the same keys are checked again and again

LARGE = 32
"""Containers with more entries are first checked with their schema."""

Convert: TypeAlias = Callable[[Any], Any]
Adapt: TypeAlias = Callable[[Any, Reading], Any]

ANY_MEMBER = "**"
"""The path of everything inside a value of any type."""


@dataclass(frozen=True, slots=True)
class FieldType:
    """A compiled annotation.

    * `convert`: turns a stored value into the field's value; None if they are identical.
    * `container`: values may be lists or maps, which can change in place.
    * `nested`: these containers may hold other containers.
    * `schema`, `decode`: the msgspec type, and the typed decoder of a container, if there are any.
    * `levels`: how deep a value can hold something that packing does not fully capture, such as a list to
      which the plugin still has a reference.
    * `depth`: how many levels of lists and maps every value has, not counting records and tuples.
    * `is_list`: every value is a list.
    * `values`: if every value is a map, the type of a list of its values.
    * `entry`: if every value is a map, the type of one of its values.
    * `members`: the path and type name of each TypedDict key in a value, such as `*.name` inside a list.
    * `adapt`: like `convert`, for values stored when a TypedDict had other keys; None without TypedDicts.
    * `has_defaults`: some TypedDict key in it has a default.
    * `check_key`: the check of a map's keys, if they are not arbitrary strings.
    """

    name: str
    check: Check
    convert: Convert | None = None
    container: bool = False
    nested: bool = False
    schema: Any = None
    decode: Decode | None = None
    levels: int = 0
    depth: int = 0
    is_list: bool = False
    values: FieldType | None = None
    entry: FieldType | None = None
    members: tuple[tuple[str, str], ...] = ()
    adapt: Adapt | None = None
    has_defaults: bool = False
    check_key: Check | None = None

    @property
    def has_any(self) -> bool:
        """Whether some part of a value can have any type."""
        return any(path.endswith(ANY_MEMBER) for path, _ in self.members)

    def accepts(self, value: Any) -> bool:
        """Whether a value has this type. Unlike `check`, it adds no defaults to the value."""
        try:
            self.check(copied(value) if self.has_defaults else value)
        except ValueError:
            return False
        return True

    def checked(self, value: Any, exact: bytes) -> Any:
        """Return a copy of a container with this exact form if its schema accepts it, else None."""
        if self.decode is None:
            return None
        try:
            copy = self.decode(exact)
        except ValidationError, ValueError:
            return None
        if copy != value:  # msgspec drops unknown members of a TypedDict
            return None
        if self.values is not None and not "".join(copy).isprintable():  # see `_OUTER_KEY`
            return None
        return copy

    def fits_schema(self, value: Any) -> bool:
        """Whether the schema accepts a container."""
        try:
            return self.decode is not None and self.checked(value, pack_exact(value)) is not None
        except PACK_ERRORS:
            return False

    def narrowed(self, cls: type) -> FieldType | None:
        """Return the type of those values that are a `cls`, if that is a uniform list or map."""
        if cls is not list and cls is not dict:
            return None
        if self.name == _PRIMITIVES["any"].name:
            item = replace(self, check=partial(_check_inside_any, self.levels - 1), levels=self.levels - 1)
            return _list_of(item) if cls is list else _map_of(item, None)
        if cls is list:
            return self if self.is_list else None
        return self if self.entry else None

    def from_stored(self, value: Any) -> Any:
        """Convert a stored value to the field's value."""
        return self.convert(value) if self.convert else value

    def adapted(self, value: Any, reading: Reading) -> Any:
        """Convert a stored value whose TypedDicts may have had other keys."""
        return self.adapt(value, reading) if self.adapt else self.from_stored(value)


def field_type(annotation: Any) -> FieldType:
    """Compile an annotation. Raises TypeError, with advice, if such values cannot be stored."""
    return compile_type(read_annotation(annotation))


def compile_type(type_: Type, *, takes_ids: bool = False) -> FieldType:
    """Compile a type, for its plain values. `takes_ids` allows ObjectId, as in arguments."""
    inner = partial(compile_type, takes_ids=takes_ids)
    match type_:
        case Primitive("id") if not takes_ids:
            raise TypeError("ObjectId cannot be stored; write Ref")
        case Primitive(name):
            return _scalar(type_.cls) if type_.cls else _PRIMITIVES[name]
        case OneOf(options):
            return _union([inner(option) for option in options])
        case Choice(values):
            return _literal(values)
        case ListOf(item) | TupleOf((item,), repeats=True):
            return _list_of(inner(item))
        case TupleOf(items):
            return _tuple_of([inner(item) for item in items])
        case MapOf(item, key):
            return _map_of(inner(item), key)
        case Record():
            return _record(type_, {member.name: inner(member.type) for member in type_.members})
        case Unknown():
            raise TypeError(f"{type_} cannot be stored; {type_.advice}")
        case _:
            assert_never(type_)


def _mismatch(allowed: str, value: object) -> ValueError:
    return ValueError(f"must be {allowed}, not {shown(value)}")


def _too_long(value: str | bytes) -> ValueError:
    """Refuse a value by its length, because scanning and packing a huge one could outlast the watchdog."""
    return ValueError(f"has a length of {len(value)}, but an object has at most {OBJECT_BYTES} bytes")


def _check_string(value: Any) -> None:
    if type(value) is not str and type(value) is not Ref:
        raise _mismatch("text", value)
    if len(value) > OBJECT_BYTES:
        raise _too_long(value)
    if not value.isprintable():
        _check_any(str(value))


def _check_integer(value: Any) -> None:
    if type(value) is not int:
        raise _mismatch("an integer", value)
    if not -LARGEST_INTEGER <= value <= LARGEST_INTEGER:
        raise ValueError("must be an integer within ±(2^53-1)")


def _check_number(value: Any) -> None:
    if type(value) is float and isfinite(value):
        return
    if type(value) is int:
        _check_integer(value)
    elif type(value) is not float:
        raise _mismatch("a number", value)
    elif not isfinite(value):
        raise ValueError("must be a finite number")


def _check_boolean(value: Any) -> None:
    if type(value) is not bool:
        raise _mismatch("True or False", value)


def _check_bytes(value: Any) -> None:
    if type(value) is not bytes:
        raise _mismatch("bytes", value)
    if len(value) > OBJECT_BYTES:
        raise _too_long(value)


def _check_null(value: Any) -> None:
    if value is not None:
        raise _mismatch("None", value)


def _check_reference(value: Any) -> None:
    if type(value) is not Ref:
        raise _mismatch("a Ref", value)


def _check_id(value: Any) -> None:
    if type(value) not in (int, str):  # it is a string in stored arguments
        raise _mismatch("an ObjectId", value)


def _check_any(value: Any) -> None:
    if type(value) is Ref:
        value = str(value)
    _check_inside_any(MAX_NESTING_DEPTH, value)


def _check_inside_any(levels: int, value: Any) -> None:
    try:
        measure([value], levels, OBJECT_BYTES)
    except ClientError as error:
        if error.error != "too_large":  # such a value may contain itself
            _explain(value)
        raise ValueError(error.reason) from None


def _explain(value: Any) -> None:
    """Raise a ValueError that says where the first invalid part of a value is, and what is wrong with it."""
    kind = type(value)
    if kind is dict or kind is list:
        children = value.items() if kind is dict else enumerate(value)
        for key, item in children:
            if kind is dict and not is_key(key):
                raise ValueError(bad_key(key))
            try:
                if type(item) is Ref:  # allowed only as the whole value, where `_check_any` accepts it
                    _explain(item)
                _check_any(item)
            except ValueError as error:
                raise ValueError(f"{repr(key) if kind is dict else f'item {key}'}: {error}") from None
    elif kind is str:
        raise ValueError(f"the string {bad_text(value)}")
    elif kind is int or kind is float:
        _check_number(value)
    else:
        plain = next((name for base, name in _PLAIN_FORMS if isinstance(value, base)), "")
        remedy = f"convert it with {plain}(…)" if plain else "use numbers, strings, bytes, lists and dicts"
        raise ValueError(f"{getattr(kind, 'DESCRIPTION', describe_type(value))} cannot be stored; {remedy}")


_PLAIN_FORMS: Final = ((str, "str"), (bytearray, "bytes"), (Mapping, "dict"), (Iterable, "list"))


_PLAIN_TEXT = r"\A[^\x00-\x08\x0b-\x1f\ufffe\uffff]*\Z"
_KEY = Annotated[str, Meta(max_length=KEY_CHARS, pattern=_PLAIN_TEXT)]
_OUTER_KEY = Annotated[str, Meta(max_length=KEY_CHARS)]
"""A pattern is slow, so `FieldType.checked` tests the characters of all keys of the outermost map at once."""
_INTEGER = Annotated[int, Meta(ge=-LARGEST_INTEGER, le=LARGEST_INTEGER)]
_FINITE = Annotated[float, Meta(ge=-float_info.max, le=float_info.max)]

_PRIMITIVES: Final = {
    "text": FieldType("text", _check_string, schema=Annotated[str, Meta(pattern=_PLAIN_TEXT)]),
    "integer": FieldType("integer", _check_integer, schema=_INTEGER),
    "number": FieldType("number", _check_number, schema=_INTEGER | _FINITE),
    "boolean": FieldType("boolean", _check_boolean, schema=bool),
    "bytes": FieldType("bytes", _check_bytes, levels=1),  # no schema, because a bytearray is packed the same
    "null": FieldType("None", _check_null, schema=type(None)),
    "reference": FieldType("Ref", _check_reference, Ref, schema=Ref),
    "id": FieldType("ObjectId", _check_id),
    "any": FieldType(
        "any value",
        _check_any,
        container=True,
        nested=True,
        levels=MAX_NESTING_DEPTH,
        members=((ANY_MEMBER, ""),),
    ),
}


def _scalar(cls: type) -> FieldType:
    scalar = scalar_of(cls)
    assert scalar is not None
    check_plain = _PRIMITIVES[scalar.primitive].check

    def check(value: Any) -> None:
        scalar.read(value)
        check_plain(value)

    return FieldType(cls.__name__, check, scalar.normalize)


def _tuple_of(items: list[FieldType]) -> FieldType:
    name = f"tuple of ({', '.join(item.name for item in items)})"
    length = len(items)

    def pairs(value: Any) -> Iterable[tuple[int, FieldType, Any]]:
        if type(value) is not list:
            raise _mismatch(f"a {name}", value)
        if len(value) != length:
            raise ValueError(f"must have {length} items, not {len(value)}")
        return zip(range(length), items, value, strict=True)

    def check(value: Any) -> None:
        for position, item, element in pairs(value):
            try:
                item.check(element)
            except ValueError as error:
                raise ValueError(f"item {position}: {error}") from None

    def convert(value: Any) -> Any:
        return [item.from_stored(element) for _, item, element in pairs(value)]

    def adapt(value: Any, reading: Reading) -> Any:
        return [item.adapted(element, reading.item(at, length)) for at, item, element in pairs(value)]

    any_item = _union(items or [_PRIMITIVES["null"]])
    schema = None
    if any_item.schema and all(item.schema == any_item.schema for item in items):
        of_items: Any = GenericAlias(list, any_item.schema)
        schema = Annotated[of_items, Meta(min_length=length, max_length=length)]
    return FieldType(
        name,
        check,
        convert if any_item.convert else None,
        schema=schema,
        decode=typed_decoder(schema),
        **_container_options(any_item, adapt),
    )


def _list_of(item: FieldType) -> FieldType:
    check_item = item.check
    convert_item = item.convert

    def check(value: Any) -> None:
        if type(value) is not list:
            raise _mismatch(f"a list of {item.name}", value)
        if len(value) > LARGE and prepared.fits_schema(value):
            return
        for position, element in enumerate(value):
            try:
                check_item(element)
            except ValueError as error:
                raise ValueError(f"item {position}: {error}") from None

    def convert(value: Any) -> Any:
        assert convert_item is not None
        return [convert_item(element) for element in value]

    def adapt(value: Any, reading: Reading) -> Any:
        if type(value) is not list:
            return value
        return [item.adapted(element, reading.item(index, len(value))) for index, element in enumerate(value)]

    schema = item.schema and GenericAlias(list, item.schema)
    prepared = FieldType(
        f"list of {item.name}",
        check,
        convert if convert_item else None,
        schema=schema,
        decode=typed_decoder(schema),
        depth=item.depth + 1,
        is_list=True,
        **_container_options(item, adapt),
    )
    return prepared


def _container_options(item: FieldType, adapt: Adapt) -> dict[str, Any]:
    """The `FieldType` arguments that a list or map derives from the type of its items."""
    return {
        "container": True,
        "nested": item.container,
        "levels": item.levels + 1,
        "members": tuple((f"*.{path}", type_name) for path, type_name in item.members),
        "adapt": adapt if item.adapt else None,
        "has_defaults": item.has_defaults,
    }


def _map_of(item: FieldType, key: Type | None) -> FieldType:
    check_key = _check_key if key is None else _key_check(key)
    check_item = item.check
    convert_item = item.convert

    def check(value: Any) -> None:
        if type(value) is not dict:
            raise _mismatch(f"a map of {item.name}", value)
        if len(value) > LARGE and prepared.fits_schema(value):
            return
        for name, element in value.items():
            check_key(name)
            try:
                check_item(element)
            except ValueError as error:
                raise ValueError(f"{name!r}: {error}") from None

    def convert(value: Any) -> Any:
        assert convert_item is not None
        return {name: convert_item(element) for name, element in value.items()}

    def adapt(value: Any, reading: Reading) -> Any:
        if type(value) is not dict:
            return value
        return {name: item.adapted(element, reading.entry(name)) for name, element in value.items()}

    prepared = FieldType(
        f"map of {item.name}",
        check,
        convert if convert_item else None,
        schema=item.schema and GenericAlias(dict, (_KEY, item.schema)),
        decode=typed_decoder(item.schema and GenericAlias(dict, (_OUTER_KEY, item.schema))),
        values=_list_of(item),
        entry=item,
        depth=item.depth + 1,
        **_container_options(item, adapt),
    )
    if key is not None:
        name = f"{prepared.name} by {compile_type(key).name}"
        prepared = replace(prepared, name=name, schema=None, decode=None, check_key=check_key)
    return prepared


def _key_check(type_: Type) -> Check:
    read = key_reader(type_)

    @lru_cache(4_096, typed=True)
    def check(key: Any) -> None:
        if type(key) is not str:
            raise ValueError(f"the key {key!r} must be of the type {compile_type(type_).name}")
        _check_key(key)
        try:
            if (written := key_text(read(key))) != key:
                raise ValueError(f"must be written as {written!r}")
        except ValueError as error:
            raise ValueError(f"the key {key!r} {error}") from None

    return check


def _check_key(key: Any) -> None:
    if type(key) is not str:
        remedy = "member.key" if type(key).__name__ == "Member" else "str(…), or annotate the keys"
        raise ValueError(f"{key!r} cannot be a map key, because it is not a string: write {remedy}")
    if not _is_known_key(key):
        raise ValueError(bad_key(key))


def _record(record: Record, members: dict[str, FieldType]) -> FieldType:
    required = {member.name for member in record.members if member.is_required}
    defaults = {member.name: member.default for member in record.members if member.default is not NO_DEFAULT}
    converted = {name: member.convert for name, member in members.items() if member.convert}
    checks = {name: member.check for name, member in members.items()}

    def check(value: Any) -> None:
        if type(value) is not dict:
            raise _mismatch(f"a {record.name}", value)
        if value.keys() == checks.keys():
            try:
                for name, element in value.items():
                    checks[name](element)
                return
            except ValueError:
                pass  # the slower check below names the member
        for name in sorted(required.difference(value)):
            raise ValueError(f"{name!r} is missing in the {record.name}")
        for name, element in value.items():
            if name not in members:
                raise ValueError(f"{record.name} has no member {name!r}")
            try:
                members[name].check(element)
            except ValueError as error:
                raise ValueError(f"{name!r}: {error}") from None
        add_defaults(value)

    def add_defaults(value: dict[str, Any]) -> None:
        for name, default in defaults.items():
            if name not in value:
                value[name] = copied(default)

    def convert(value: Any) -> Any:
        return {
            name: converted[name](element) if name in converted else element
            for name, element in value.items()
        }

    def adapt(value: Any, reading: Reading) -> Any:
        if type(value) is not dict:
            return value
        visible = {
            name: members[name].adapted(element, reading.member(name))
            for name, element in value.items()
            if name in members
        }
        add_defaults(visible)
        if not value.keys() <= members.keys():
            unknown = {name: element for name, element in value.items() if name not in members}
            reading.keep(visible, unknown, is_complete=value.keys() >= members.keys())
        return visible

    _check_members(record.name, members, defaults)
    nested = any(member.container for member in members.values())
    schema = _record_schema(record.name, members, required | defaults.keys())
    levels = 1 + max((member.levels for member in members.values()), default=0)
    paths = {name: member.name for name, member in members.items()}
    for name, member in members.items():
        paths.update((f"{name}.{path}", type_name) for path, type_name in member.members)
    return FieldType(
        record.name,
        check,
        convert if converted else None,
        container=True,
        nested=nested,
        schema=schema,
        decode=typed_decoder(schema),
        levels=levels,
        members=tuple(paths.items()),
        adapt=adapt,
        has_defaults=bool(defaults) or any(member.has_defaults for member in members.values()),
    )


def _check_members(record: str, members: dict[str, FieldType], defaults: dict[str, Any]) -> None:
    for name in members:
        if not is_name(name):
            raise TypeError(f"{name!r} in {record} is not a valid field name")
    for name, default in defaults.items():
        try:
            members[name].check(default)
        except ValueError as error:
            raise TypeError(f"the default of {name!r} in {record} {error}") from None


def _record_schema(name: str, members: dict[str, FieldType], required: set[str]) -> Any:
    """Members with a default count as `required`, so that the ordinary check adds them."""
    if any(member.schema is None for member in members.values()):
        return None
    optional: Any = NotRequired
    schemas = {
        key: member.schema if key in required else optional[member.schema] for key, member in members.items()
    }
    return TypedDict(name, schemas)  # type: ignore[operator]


def _union(options: list[FieldType]) -> FieldType:
    name = " or ".join(option.name for option in options)
    values = [option for option in options if option is not _PRIMITIVES["null"]]
    lists_last = sorted(options, key=lambda option: option.is_list)  # a list would convert "" or {} to []

    def check(value: Any) -> None:
        for option in options:
            try:
                return option.check(value)
            except ValueError:
                continue
        if len(values) == 1 and values[0].container and type(value) in (list, dict):
            values[0].check(value)  # its message says which part is wrong
        raise _mismatch(name, value)

    def convert(value: Any) -> Any:
        # Strings and references are both stored as strings: take the first option that fits.
        candidates = options if type(value) is list else lists_last
        for option in candidates:
            try:
                converted = option.from_stored(value)
                option.check(converted)
            except ValueError, TypeError, AttributeError:
                continue
            return converted
        return value

    def adapt(value: Any, reading: Reading) -> Any:
        """Read the value as the option that leaves the fewest members invisible."""
        fitting: list[tuple[Any, Reading]] = []
        candidates = options if type(value) is list else lists_last
        for option in candidates:
            trial = reading.trial()
            try:
                adapted = option.adapted(value, trial)
                option.check(adapted)
            except ValueError, TypeError, AttributeError:
                continue
            fitting.append((adapted, trial))
        if not fitting:
            return value
        adapted, trial = min(fitting, key=lambda element: element[1].invisible)
        reading.parts.extend(trial.parts)
        return adapted

    schemas = tuple(option.schema for option in options)
    schema = None if None in schemas else Union[schemas]  # noqa: UP007
    return FieldType(
        name,
        check,
        convert if any(option.convert for option in options) else None,
        container=any(option.container for option in options),
        nested=any(option.nested for option in options),
        schema=schema,
        decode=typed_decoder(schema),
        levels=max(option.levels for option in options),
        members=tuple(dict.fromkeys(member for option in options for member in option.members)),
        adapt=adapt if any(option.adapt for option in options) else None,
        has_defaults=any(option.has_defaults for option in options),
    )


def _literal(choices: tuple[Any, ...]) -> FieldType:
    if not all(type(choice) in (str, int, float, bool, bytes, type(None)) for choice in choices):
        raise TypeError(f"Literal{list(choices)} cannot be stored; use strings, integers and booleans")
    name = "one of " + ", ".join(map(repr, choices))

    def check(value: Any) -> None:
        if any(type(value) is type(choice) and value == choice for choice in choices):
            return
        if type(value) is int:
            raise ValueError(f"must be {name}, not {value}")
        raise _mismatch(name, value)

    schema = Literal[choices] if {str, int, type(None)}.issuperset(map(type, choices)) else None
    return FieldType(name, check, schema=schema, levels=1 if bytes in map(type, choices) else 0)
