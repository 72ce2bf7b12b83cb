"""Parses the type annotations of plugins into a small type model.

Object fields, arguments and results all support the same types, so this is the only module that interprets
annotations. From its model, `conversion` converts what clients send, `partition.objects.schema.fields`
validates what is stored, and `cs-cluster types` generates types for clients.

The model describes plain values. A class such as an enum or a dataclass is the type of its plain form with a
`cls`, which only `partition.objects.schema.codecs` needs.
"""

from __future__ import annotations

import dataclasses
import inspect
import types
import typing
from collections import Counter, abc, defaultdict, deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from datetime import datetime
from decimal import Decimal
from enum import Enum
from typing import Any, Final, TypeAlias

from msgspec import Meta, Struct

from connserver.protocol.constraints import Constraint, is_pydantic_field, read_constraints, with_field
from connserver.protocol.ids import ObjectId
from connserver.protocol.introspection import cache_built_in, is_built_in
from connserver.protocol.model import Value
from connserver.protocol.pages import Page, PageItem
from connserver.protocol.plain_values import is_value_class, plain_member, scalar_of, to_plain

NO_DEFAULT: Final = object()
"""The `default` of a TypedDict member that has none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Bounds:
    """Limits for an argument, in `typing.Annotated`, which are checked before the handler runs.

    A call that violates them is rejected with the error `bad_argument`. They can also annotate the items of
    a list or dict, and the members of a dataclass or `TypedDict`. They have no effect on the fields of
    objects, unlike the constraints of annotated-types, pydantic and msgspec.

    * `min_length`, `max_length`: the number of characters, bytes, items or keys.
    * `min`, `max`: inclusive limits for a number.

    Example:

        from typing import Annotated

        @plugin.method("shop.order")
        def order(
            ctx: Context,
            me: Object,
            count: Annotated[int, Bounds(min=1, max=99)] = 1,
            note: Annotated[str, Bounds(max_length=200)] = "",
        ) -> None:
            ctx.log.info("ordered", note=note, count=count)
    """

    min_length: int | None = None
    max_length: int | None = None
    min: float | None = None
    max: float | None = None


@dataclass(frozen=True, slots=True)
class Boundable:
    """What a type has besides the shape of its plain values. None of it affects type equality.

    `bounds` restrict arguments, and `constraints` fields too. `cls` is the class that handlers see, if that
    is not the plain one.
    """

    bounds: Bounds | None = field(default=None, compare=False, kw_only=True, repr=False)
    constraints: tuple[Constraint, ...] = field(default=(), compare=False, kw_only=True, repr=False)
    cls: Any = field(default=None, compare=False, kw_only=True, repr=False)


@dataclass(frozen=True, slots=True)
class Primitive(Boundable):
    """A primitive type: text, integer, number, boolean, bytes, null, any, reference (`Ref`) or id
    (`ObjectId`). `targets` has the type argument of a reference.
    """

    name: str
    targets: tuple[Any, ...] = field(default=(), compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class ListOf(Boundable):
    item: Type


@dataclass(frozen=True, slots=True)
class TupleOf(Boundable):
    """A tuple, sent as a list. It has one type per position, or a single type for all items if `repeats` is
    set.
    """

    items: tuple[Type, ...]
    repeats: bool = False


@dataclass(frozen=True, slots=True)
class MapOf(Boundable):
    """A map with string keys. `key` is the type that they stand for, unless they are arbitrary."""

    item: Type
    key: Type | None = field(default=None, compare=False, repr=False)


class OneOf(Struct, frozen=True):
    """A union of types."""

    options: tuple[Type, ...]


@dataclass(frozen=True, slots=True)
class Choice(Boundable):
    """A `Literal` or an enum: one of these values. With a `cls`, handlers see `members` instead."""

    values: tuple[Any, ...]
    members: tuple[Any, ...] = field(default=(), compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class Member:
    """A member of a record. If it is missing, it gets its `default`, or stays absent if `is_optional`."""

    name: str
    type: Type
    is_optional: bool = False
    default: Any = field(default=NO_DEFAULT, compare=False)
    factory: Callable[[], Any] | None = field(default=None, compare=False, repr=False)
    """Makes a default that can differ each time, such as a UUID. It runs when the record is decoded."""

    @property
    def is_required(self) -> bool:
        """Whether a value must have it."""
        return not self.is_optional and self.default is NO_DEFAULT


@dataclass(frozen=True, slots=True)
class Record(Boundable):
    """A map with known members: a TypedDict or a dataclass."""

    name: str
    members: tuple[Member, ...]


class Unknown(Struct, frozen=True):
    """An annotation that the data model does not support. `advice` says what to write instead."""

    annotation: Any
    advice: str

    def __str__(self) -> str:
        return format_annotation(self.annotation)


Type: TypeAlias = Primitive | ListOf | TupleOf | MapOf | OneOf | Choice | Record | Unknown

_PRIMITIVES: Final[dict[Any, Primitive]] = {
    str: Primitive("text"),
    int: Primitive("integer"),
    float: Primitive("number"),
    bool: Primitive("boolean"),
    bytes: Primitive("bytes"),
    None: Primitive("null"),
    type(None): Primitive("null"),
    Any: Primitive("any"),
    object: Primitive("any"),
    inspect.Parameter.empty: Primitive("any"),
    "Value": Primitive("any"),
    typing.ForwardRef("Value"): Primitive("any"),
    ObjectId: Primitive("id"),
    PageItem: Primitive("any"),
}
_ANY: Final = Primitive("any")
_PLAIN_CLASSES: Final = {"text": str, "integer": int, "number": float, "bytes": bytes, "reference": str}
_SEQUENCES: Final = {list: None, abc.Sequence: None, set: set, abc.Set: set, frozenset: frozenset}
_CONSTANT_FACTORIES: Final = (list, dict, set, frozenset, tuple, Counter)
_RECURSIVE: Final = "it contains itself: write Any for the inner one"
_MEMBER_QUALIFIERS: Final = (typing.Required, typing.NotRequired, typing.ReadOnly)
MAX_ALIAS_DEPTH: Final = 4
"""A generic alias can occur in its own arguments, as in `Pair[Pair[int]]`; deeper, it is recursive."""


def read_annotation(annotation: Any, enclosing: tuple[Any, ...] = ()) -> Type:
    """Parse an annotation. `enclosing` holds the enclosing TypedDicts and aliases, to detect recursion."""
    try:
        return _PRIMITIVES[annotation]
    except KeyError, TypeError:  # the metadata of `Annotated` need not be hashable
        pass
    if is_built_in(annotation):  # it cannot contain a plugin's class, which must stay out of the cache's key
        enclosing = tuple(filter(is_built_in, enclosing))
    if annotation == Value:
        return _ANY
    if isinstance(annotation, typing.NewType):
        return read_annotation(annotation.__supertype__, enclosing)
    if isinstance(annotation, type) and (known := _class(annotation, enclosing)) is not None:
        return known
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if isinstance(origin or annotation, typing.TypeAliasType):
        return _alias(origin or annotation, arguments, enclosing)
    if origin is typing.Annotated:
        return _annotated(annotation, enclosing)
    if origin in _MEMBER_QUALIFIERS:
        return read_annotation(arguments[0], enclosing)
    if origin is typing.Literal:
        return _choice(annotation, arguments)
    inner = tuple(read_annotation(argument, enclosing) for argument in arguments if argument is not Ellipsis)
    if origin is typing.Union or origin is types.UnionType:
        return _union(annotation, tuple(option for each in inner for option in options_of(each)))
    return _container(annotation, origin or annotation, inner) or _reference(annotation, origin)


def options_of(type_: Type) -> tuple[Type, ...]:
    """Return the options of a union, or else the type alone."""
    return type_.options if isinstance(type_, OneOf) else (type_,)


def walk(type_: Type) -> Iterator[Type]:
    """Yield a type and all types in it."""
    yield type_
    if type(type_) is Primitive:
        return
    children: tuple[Type | None, ...] = ()
    match type_:
        case ListOf(item):
            children = (item,)
        case MapOf(item, key):
            children = (item, key)
        case TupleOf(items) | OneOf(items):
            children = items
        case Record(_, members):
            children = tuple(member.type for member in members)
    for child in children:
        if child is not None:
            yield from walk(child)


def unenforced(type_: Type) -> list[str]:
    """Return a sentence for each mark in a type that the server cannot enforce."""
    constraints = (each for node in walk(type_) if isinstance(node, Boundable) for each in node.constraints)
    ignored = dict.fromkeys(each.requirement for each in constraints if each.test is None)
    return [f"{mark} is not enforced; remove it, and check the value in the handler" for mark in ignored]


def has_constraints(type_: Type) -> bool:
    """Whether any part of a type has a constraint that is enforced."""
    return any(each.test for node in walk(type_) if isinstance(node, Boundable) for each in node.constraints)


def has_typed_keys(type_: Type) -> bool:
    """Whether a type is a map whose keys are not of the class `str`."""
    if not isinstance(type_, MapOf) or (key := type_.key) is None:
        return False
    is_text = key == _PRIMITIVES[str] or (isinstance(key, Choice) and type(key.values[0]) is str)
    return has_classes(key) or not is_text


def has_classes(type_: Type) -> bool:
    """Whether handlers see anything but the plain values of a type."""
    return any(getattr(each, "cls", None) or has_typed_keys(each) for each in walk(type_))


def format_annotation(annotation: Any) -> str:
    """Format an annotation for an error message."""
    return annotation.__name__ if isinstance(annotation, type) else str(annotation).replace("typing.", "")


def _union(annotation: Any, options: tuple[Type, ...]) -> Type:
    for forms in (("text", "reference"), ("integer", "number")):
        if len({each.cls for each in options if isinstance(each, Primitive) and each.name in forms}) > 1:
            return Unknown(annotation, "its options are stored alike and cannot be told apart; choose one")
    return OneOf(options)


def _container(annotation: Any, cls: Any, inner: tuple[Type, ...]) -> Type | None:
    if cls is Page:
        return _page(inner[0])
    if cls is tuple:
        if annotation is tuple:
            return TupleOf((_ANY,), repeats=True, cls=tuple)
        return TupleOf(inner, repeats=Ellipsis in typing.get_args(annotation), cls=tuple)
    if cls in (dict, abc.Mapping, Counter):
        key = inner[0] if inner else _PRIMITIVES[str]
        if not _is_key(key):
            return Unknown(annotation, "a key must be a str, int, enum, Ref, UUID, date or tuple of int")
        item = _PRIMITIVES[int] if cls is Counter else inner[1] if inner else _ANY
        return MapOf(item, None if key is _PRIMITIVES[str] else key, cls=Counter if cls is Counter else None)
    if not isinstance(cls, type) or cls not in _SEQUENCES:
        return None
    item = inner[0] if inner else _ANY
    if _SEQUENCES[cls] and not all(map(_is_hashable, walk(item))):
        advice = "a set needs a hashable type for its items, such as str, a tuple or a frozen dataclass"
        return Unknown(annotation, advice)
    return ListOf(item, cls=_SEQUENCES[cls])


def _page(item: Type) -> Record:
    members = Member("items", ListOf(item)), Member("next", read_annotation(str | None))
    return Record(f"{item.name if isinstance(item, Record) else ''}Page", members, cls=Page)


def _is_key(type_: Type) -> bool:
    match type_:
        case Primitive("text" | "integer" | "reference"):
            return type_.cls is not Decimal  # 1.0 and 1.00 are one key, but two strings
        case Choice(values):
            return set(map(type, values)) in ({str}, {int})
        case TupleOf(items, repeats=False):
            return bool(items) and all(item == _PRIMITIVES[int] for item in items)
    return False


def _is_hashable(type_: Type) -> bool:
    if isinstance(type_, Record):
        return type_.cls is not None and bool(type_.cls.__dataclass_params__.frozen)
    if isinstance(type_, ListOf | MapOf):
        return type_.cls is not None and type_.cls.__hash__ is not None
    return type_ != _ANY


def _choice(annotation: Any, members: tuple[Any, ...]) -> Type:
    if not any(isinstance(member, Enum) for member in members):
        return Choice(members) if members else Unknown(annotation, "it has no members")
    values = tuple(plain_member(member) if isinstance(member, Enum) else member for member in members)
    if len(set(values)) < len(values):
        return Unknown(annotation, "two of its members would be stored as the same value")
    return Choice(values, members, cls=Enum)


@cache_built_in
def _class(cls: Any, enclosing: tuple[Any, ...]) -> Type | None:
    """Parse a class that is no container of the standard library."""
    if cls in enclosing:
        return Unknown(cls, _RECURSIVE)
    enclosing = (*enclosing, cls)
    if typing.is_typeddict(cls):
        return _record(cls, enclosing)
    if (scalar := scalar_of(cls)) is not None:
        return Primitive(scalar.primitive, cls=cls)
    if cls.__module__ == "pydantic.types" and cls.__name__ in ("AwareDatetime", "NaiveDatetime"):
        return read_annotation(typing.Annotated[datetime, Meta(tz=cls.__name__ == "AwareDatetime")])
    if issubclass(cls, Enum):
        return _choice(cls, tuple(cls))
    is_named_tuple = issubclass(cls, tuple) and hasattr(cls, "_fields")
    if not (is_named_tuple or is_value_class(cls)):
        return None
    try:
        hints = typing.get_type_hints(cls, include_extras=True)
    except NameError as error:
        return Unknown(cls, f"an annotation in it cannot be evaluated: {error}")
    if is_named_tuple:
        return TupleOf(
            tuple(read_annotation(hints.get(name, Any), enclosing) for name in cls._fields), cls=cls
        )
    if any(isinstance(hint, dataclasses.InitVar) and not hasattr(cls, name) for name, hint in hints.items()):
        return Unknown(cls, "an InitVar is neither stored nor sent: give it a default, or make it a field")
    members = (_dataclass_member(each, hints[each.name], enclosing) for each in dataclasses.fields(cls))
    return Record(cls.__name__, tuple(members), cls=cls)


def _dataclass_member(declared: dataclasses.Field[Any], hint: Any, enclosing: tuple[Any, ...]) -> Member:
    default: Any = declared.default
    factory = None if declared.default_factory is dataclasses.MISSING else declared.default_factory
    if is_pydantic_field(default):
        hint, factory = with_field(hint, default), default.default_factory
        default = dataclasses.MISSING if factory or default.is_required() else default.default
    if factory is not None and factory in _CONSTANT_FACTORIES:
        default = factory()
    type_ = read_annotation(hint, enclosing)
    if default is not dataclasses.MISSING:
        return Member(declared.name, type_, default=_plain_default(default, type_))
    return Member(declared.name, type_, is_optional=bool(factory) or not declared.init, factory=factory)


def _plain_default(default: Any, type_: Type) -> Any:
    is_reference = Primitive("reference") in options_of(type_) and isinstance(default, str)
    return default if is_reference or not has_classes(type_) else to_plain(default)


def _annotated(annotation: Any, enclosing: tuple[Any, ...]) -> Type:
    inner, *marks = typing.get_args(annotation)
    type_ = read_annotation(inner, enclosing)
    if bounds := [mark for mark in marks if isinstance(mark, Bounds)]:
        type_ = _bounded(type_, bounds[-1], annotation)
    for constraint in read_constraints(mark for mark in marks if not isinstance(mark, Bounds)):
        type_ = _constrained(type_, constraint)
    return type_


def _constrained(type_: Type, constraint: Constraint) -> Type:
    """The type with a constraint. In a union it applies to each option whose values it can test."""
    options = list(options_of(type_))
    fitting = [number for number, option in enumerate(options) if _can_test(constraint, option)]
    if not fitting and constraint.test is not None:
        constraint = Constraint(
            f"the constraint 'must {constraint.requirement}', which does not fit the type,"
        )
    for number in fitting or [0]:
        if isinstance(option := options[number], Boundable):
            options[number] = replace(option, constraints=(*option.constraints, constraint))
    return OneOf(tuple(options)) if isinstance(type_, OneOf) else options[0]


def _can_test(constraint: Constraint, type_: Type) -> bool:
    """Constraints see plain containers, so a predicate cannot be given one that should hold classes."""
    if isinstance(type_, Primitive):
        cls = type_.cls or _PLAIN_CLASSES.get(type_.name, object)
        return type_ == _ANY or (type_.name != "null" and issubclass(cls, constraint.classes))
    if constraint.classes == (object,):
        return not has_classes(type_)
    if isinstance(type_, Choice):
        return all(isinstance(value, constraint.classes) for value in type_.values)
    return isinstance(type_, ListOf | TupleOf | MapOf) and list in constraint.classes


def _bounded(type_: Type, bounds: Bounds, annotation: Any) -> Type:
    """The type with these bounds. In a union they apply to each option that has a length or is a number."""
    if isinstance(type_, Unknown):
        return type_
    options = options_of(type_)
    has_length = any(
        isinstance(option, ListOf | TupleOf | MapOf) or option in (_PRIMITIVES[str], _PRIMITIVES[bytes], _ANY)
        for option in options
    )
    if not has_length and (bounds.min_length, bounds.max_length) != (None, None):
        return Unknown(annotation, "`min_length` and `max_length` are for str, bytes, lists and dicts")
    is_number = any(option in (_PRIMITIVES[int], _PRIMITIVES[float], _ANY) for option in options)
    is_number = is_number or any(getattr(option, "cls", None) is Decimal for option in options)
    if not is_number and (bounds.min, bounds.max) != (None, None):
        return Unknown(annotation, "`min` and `max` are for int and float")
    limited = tuple(
        replace(option, bounds=bounds) if isinstance(option, Primitive | ListOf | TupleOf | MapOf) else option
        for option in options
    )
    return OneOf(limited) if isinstance(type_, OneOf) else limited[0]


def _reference(annotation: Any, origin: Any) -> Type:
    """Parse `Ref`. Any other annotation that gets this far is `Unknown`."""
    # Imported lazily: gateways convert only numbers, and need not load the plugin API.
    from connserver.protocol.objects import Object
    from connserver.protocol.references import Ref

    if annotation is Ref or origin is Ref:
        return Primitive("reference", typing.get_args(annotation))
    advice = (
        "use str, int, float, bool, bytes, None, Ref, an enum, a dataclass, datetime, Decimal, UUID, list, "
        "dict, set, tuple, TypedDict, Literal or a union"
    )
    if typing.is_typeddict(origin):
        advice = "a TypedDict cannot be generic: declare one for each type"
    elif dataclasses.is_dataclass(origin):
        advice = "a dataclass cannot be generic: declare one for each type"
    elif (origin or annotation) is deque:
        advice = "write list[…]"
    elif (origin or annotation) is defaultdict:
        advice = "write dict[…] and use setdefault, or Counter[…]"
    elif isinstance(annotation, type) and issubclass(annotation, Object):
        advice = f"write Ref[{annotation.__name__}], a reference to the object"
    return Unknown(annotation, advice)


def _alias(alias: Any, arguments: tuple[Any, ...], enclosing: tuple[Any, ...]) -> Type:
    """The type that a `type` statement names, with the arguments of a generic alias filled in."""
    if enclosing.count(alias) > (MAX_ALIAS_DEPTH if arguments else 0):
        return Unknown(alias, _RECURSIVE)
    value = alias.__value__
    bindings = dict(zip(alias.__type_params__, arguments, strict=False))
    if isinstance(value, typing.TypeVar):
        return read_annotation(bindings.get(value, Any), enclosing)
    if parameters := getattr(value, "__parameters__", ()):
        value = value[tuple(bindings.get(parameter, Any) for parameter in parameters)]
    return read_annotation(value, (*enclosing, alias))


def _record(record: Any, enclosing: tuple[Any, ...]) -> Type:
    members = []
    # With string annotations (PEP 563), only the evaluated hints show Required and NotRequired.
    for name, hint in typing.get_type_hints(record, include_extras=True).items():
        qualifier = typing.get_origin(hint)
        can_be_missing = qualifier is typing.NotRequired or (
            name in record.__optional_keys__ and qualifier is not typing.Required
        )
        default = vars(record).get(name, NO_DEFAULT)  # Python does not inherit a TypedDict's defaults
        is_optional = can_be_missing and default is NO_DEFAULT
        type_ = read_annotation(hint, enclosing)
        members.append(Member(name, type_, is_optional, _plain_default(default, type_)))
    return Record(record.__name__, tuple(members))
