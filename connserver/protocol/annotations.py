"""Parses the type annotations of plugins into a small type model.

Object fields, arguments and results all support the same types, so this is the only module that interprets
annotations. From its model, `conversion` converts what clients send, `partition.objects.fields` validates
what is stored, and `cs-cluster types` generates types for clients.
"""

from __future__ import annotations

import inspect
import types
import typing
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeAlias

from msgspec import Struct

from connserver.protocol.ids import ObjectId
from connserver.protocol.model import Value

NO_DEFAULT: Final = object()
"""The `default` of a TypedDict member that has none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Bounds:
    """Limits for an argument, which are checked before the handler runs. Use it with `typing.Annotated`.

    A call that violates them is rejected with the error `bad_argument`. They can also annotate the items of
    a list or dict, and the members of a `TypedDict` argument. They have no effect on the fields of objects.

    * `min_length`, `max_length`: the number of characters, bytes, items or keys.
    * `min`, `max`: the smallest and the largest allowed number.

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
    """A type that can have `Bounds`. They restrict what callers send, but do not affect type equality."""

    bounds: Bounds | None = field(default=None, compare=False, kw_only=True, repr=False)


@dataclass(frozen=True, slots=True)
class Primitive(Boundable):
    """A primitive type: text, integer, number, boolean, bytes, null, any, reference (`Ref`) or id
    (`ObjectId`).
    """

    name: str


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
    """A map with arbitrary string keys."""

    item: Type


class OneOf(Struct, frozen=True):
    """A union of types."""

    options: tuple[Type, ...]


class Choice(Struct, frozen=True):
    """A `Literal`: one of these values."""

    values: tuple[Any, ...]


@dataclass(frozen=True, slots=True)
class Member:
    """A member of a TypedDict. If it is missing, it gets its `default`, or stays absent if `is_optional`."""

    name: str
    type: Type
    is_optional: bool = False
    default: Any = field(default=NO_DEFAULT, compare=False)

    @property
    def is_required(self) -> bool:
        """Whether a value must have it."""
        return not self.is_optional and self.default is NO_DEFAULT


class Record(Struct, frozen=True):
    """A map with known members: a TypedDict."""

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
}
_ANY: Final = Primitive("any")
_MEMBER_QUALIFIERS: Final = ("Required", "NotRequired", "ReadOnly")
"""By name, because `typing.ReadOnly` needs Python 3.13."""
MAX_ALIAS_DEPTH: Final = 4
"""A generic alias can occur in its own arguments, as in `Pair[Pair[int]]`; deeper, it is recursive."""


def read_annotation(annotation: Any, enclosing: tuple[Any, ...] = ()) -> Type:
    """Parse an annotation. `enclosing` holds the enclosing TypedDicts and aliases, to detect recursion."""
    with suppress(KeyError, TypeError):  # the metadata of `Annotated` need not be hashable
        return _PRIMITIVES[annotation]
    if annotation == Value:
        return _ANY
    if isinstance(annotation, typing.NewType):
        return read_annotation(annotation.__supertype__, enclosing)
    if typing.is_typeddict(annotation):
        return _record(annotation, enclosing)
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if type(origin or annotation).__name__ == "TypeAliasType":  # Python 3.11 lacks the class
        return _alias(origin or annotation, arguments, enclosing)
    if origin is typing.Annotated:
        inner_type = read_annotation(arguments[0], enclosing)
        bounds = [mark for mark in arguments[1:] if isinstance(mark, Bounds)]
        return _bounded(inner_type, bounds[-1], annotation) if bounds else inner_type
    if getattr(origin, "_name", "") in _MEMBER_QUALIFIERS:
        return read_annotation(arguments[0], enclosing)
    if origin is typing.Literal:
        return Choice(arguments)
    inner = tuple(read_annotation(argument, enclosing) for argument in arguments if argument is not Ellipsis)
    if origin is typing.Union or origin is types.UnionType:
        return OneOf(inner)
    if annotation is list or origin is list:
        return ListOf(inner[0] if inner else _ANY)
    if annotation is dict or (origin is dict and arguments[0] is str):
        return MapOf(inner[1] if inner else _ANY)
    if origin is tuple:
        return TupleOf(inner, repeats=Ellipsis in arguments)
    return _reference(annotation, origin)


def format_annotation(annotation: Any) -> str:
    """Format an annotation for an error message."""
    return annotation.__name__ if isinstance(annotation, type) else str(annotation).replace("typing.", "")


def _bounded(type_: Type, bounds: Bounds, annotation: Any) -> Type:
    """The type with these bounds. In a union they apply to each option that has a length or is a number."""
    if isinstance(type_, Unknown):
        return type_
    options = type_.options if isinstance(type_, OneOf) else (type_,)
    has_length = any(
        isinstance(option, ListOf | TupleOf | MapOf) or option in (_PRIMITIVES[str], _PRIMITIVES[bytes], _ANY)
        for option in options
    )
    if not has_length and (bounds.min_length, bounds.max_length) != (None, None):
        return Unknown(annotation, "`min_length` and `max_length` are for str, bytes, lists and dicts")
    is_number = any(option in (_PRIMITIVES[int], _PRIMITIVES[float], _ANY) for option in options)
    if not is_number and (bounds.min, bounds.max) != (None, None):
        return Unknown(annotation, "`min` and `max` are for int and float")
    limited = tuple(
        replace(option, bounds=bounds) if isinstance(option, Boundable) else option for option in options
    )
    return OneOf(limited) if isinstance(type_, OneOf) else limited[0]


def _reference(annotation: Any, origin: Any) -> Type:
    """Parse `Ref`. Any other annotation that gets this far is `Unknown`."""
    # Imported lazily: gateways convert only numbers, and need not load the plugin API.
    from connserver.protocol.objects import Object
    from connserver.protocol.references import Ref

    if annotation is Ref or origin is Ref:
        return Primitive("reference")
    advice = (
        "use str, int, float, bool, bytes, None, Ref, list[…], dict[str, …], TypedDict, Literal or a union"
    )
    if typing.is_typeddict(origin):
        advice = "a TypedDict cannot be generic: declare one for each type"
    elif origin is dict:
        advice = "the keys of a map must be str"
    elif annotation in (tuple, set, frozenset) or origin in (set, frozenset):
        advice = "write list[…]"
    elif isinstance(annotation, type) and issubclass(annotation, Object):
        advice = f"write Ref[{annotation.__name__}], a reference to the object"
    return Unknown(annotation, advice)


def _alias(alias: Any, arguments: tuple[Any, ...], enclosing: tuple[Any, ...]) -> Type:
    """The type that a `type` statement names, with the arguments of a generic alias filled in."""
    if enclosing.count(alias) > (MAX_ALIAS_DEPTH if arguments else 0):
        return Unknown(alias, "it contains itself: write Any for the inner one")
    value = alias.__value__
    bindings = dict(zip(alias.__type_params__, arguments, strict=False))
    if isinstance(value, typing.TypeVar):
        return read_annotation(bindings.get(value, Any), enclosing)
    if parameters := getattr(value, "__parameters__", ()):
        value = value[tuple(bindings.get(parameter, Any) for parameter in parameters)]
    return read_annotation(value, (*enclosing, alias))


def _record(record: Any, enclosing: tuple[Any, ...]) -> Type:
    if record in enclosing:
        return Unknown(record, "it contains itself: write Any for the inner one")
    enclosing = (*enclosing, record)
    members = []
    # With string annotations (PEP 563), only the evaluated hints show Required and NotRequired.
    for name, hint in typing.get_type_hints(record, include_extras=True).items():
        qualifier = typing.get_origin(hint)
        can_be_missing = qualifier is typing.NotRequired or (
            name in record.__optional_keys__ and qualifier is not typing.Required
        )
        default = vars(record).get(name, NO_DEFAULT)  # Python does not inherit a TypedDict's defaults
        is_optional = can_be_missing and default is NO_DEFAULT
        members.append(Member(name, read_annotation(hint, enclosing), is_optional, default))
    return Record(record.__name__, tuple(members))
