"""Reads the annotations of plugins, which say what a value can be.

Fields of objects, arguments and results have the same types, so only this module reads them. Others make of
them what they need: `conversion` converts what clients send, `partition/objects/fields.py` checks what is
stored, and `cli/game_types` writes types for clients.
"""

from __future__ import annotations

import inspect
import types
import typing
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

from msgspec import Struct

from connserver.ids import ObjectId
from connserver.model import Value
from connserver.typed_dicts import NO_DEFAULT, members_of


class Word(Struct, frozen=True):
    """A simple type: text, integer, number, boolean, bytes, null or any; reference: `Ref`; id: `ObjectId`."""

    name: str


class ListOf(Struct, frozen=True):
    item: Type


class TupleOf(Struct, frozen=True):
    """A tuple, which messages carry as a list: with a type for each position, or one for all (`repeats`)."""

    items: tuple[Type, ...]
    repeats: bool = False


class MapOf(Struct, frozen=True):
    """A map with any keys."""

    item: Type


class OneOf(Struct, frozen=True):
    """One of several types."""

    options: tuple[Type, ...]


class Choice(Struct, frozen=True):
    """One of these values."""

    values: tuple[Any, ...]


@dataclass(frozen=True, slots=True)
class Member:
    """A member of a record. `is_optional`: it can be missing. A value without it gets the `default`."""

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
    """What no value of the model can be. `advice`: what to write instead."""

    annotation: Any
    advice: str

    def __str__(self) -> str:
        return shown_annotation(self.annotation)


Type: TypeAlias = Word | ListOf | TupleOf | MapOf | OneOf | Choice | Record | Unknown

_WORDS: Final[dict[Any, Word]] = {
    str: Word("text"),
    int: Word("integer"),
    float: Word("number"),
    bool: Word("boolean"),
    bytes: Word("bytes"),
    None: Word("null"),
    type(None): Word("null"),
    Any: Word("any"),
    object: Word("any"),
    inspect.Parameter.empty: Word("any"),
    "Value": Word("any"),
    typing.ForwardRef("Value"): Word("any"),
    ObjectId: Word("id"),
}
_ANY: Final = Word("any")
ALIAS_DEPTH: Final = 4
"""A generic alias can occur in its own arguments, as in `Pair[Pair[int]]`; deeper, it is recursive."""


def read_annotation(annotation: Any, inside: tuple[Any, ...] = ()) -> Type:
    """The type that an annotation means. `inside`: the TypedDicts and type aliases around it."""
    if annotation.__hash__ and annotation in _WORDS:
        return _WORDS[annotation]
    if annotation == Value:
        return _ANY
    if isinstance(annotation, typing.NewType):
        return read_annotation(annotation.__supertype__, inside)
    if typing.is_typeddict(annotation):
        return _record(annotation, inside)
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if type(origin or annotation).__name__ == "TypeAliasType":  # Python 3.11 lacks the class
        return _alias(origin or annotation, arguments, inside)
    if origin is typing.Annotated:
        return read_annotation(arguments[0], inside)
    if origin is typing.Literal:
        return Choice(arguments)
    inner = tuple(read_annotation(one, inside) for one in arguments if one is not Ellipsis)
    if origin is typing.Union or origin is types.UnionType:
        return OneOf(inner)
    if annotation is list or origin is list:
        return ListOf(inner[0] if inner else _ANY)
    if annotation is dict or (origin is dict and arguments[0] is str):
        return MapOf(inner[1] if inner else _ANY)
    if origin is tuple:
        return TupleOf(inner, repeats=Ellipsis in arguments)
    return _reference(annotation, origin)


def shown_annotation(annotation: Any) -> str:
    """An annotation as an error message shows it."""
    return annotation.__name__ if isinstance(annotation, type) else str(annotation).replace("typing.", "")


def _reference(annotation: Any, origin: Any) -> Type:
    """A reference, or what no value can be."""
    # Imported only for plugins: gateways convert numbers, and need nothing of the API for plugins.
    from connserver.plugin.objects import Object
    from connserver.plugin.references import Ref

    if annotation is Ref or origin is Ref:
        return Word("reference")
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


def _alias(alias: Any, arguments: tuple[Any, ...], inside: tuple[Any, ...]) -> Type:
    """The type that a `type` statement names, with the arguments of a generic alias filled in."""
    if inside.count(alias) > (ALIAS_DEPTH if arguments else 0):
        return Unknown(alias, "it contains itself: write Any for the inner one")
    value = alias.__value__
    given = dict(zip(alias.__type_params__, arguments, strict=False))
    if isinstance(value, typing.TypeVar):
        return read_annotation(given.get(value, Any), inside)
    if parameters := getattr(value, "__parameters__", ()):
        value = value[tuple(given.get(parameter, Any) for parameter in parameters)]
    return read_annotation(value, (*inside, alias))


def _record(record: Any, inside: tuple[Any, ...]) -> Type:
    if record in inside:
        return Unknown(record, "it contains itself: write Any for the inner one")
    inside = (*inside, record)
    members = [
        Member(one.name, read_annotation(one.annotation, inside), one.is_optional, one.default)
        for one in members_of(record)
    ]
    return Record(record.__name__, tuple(members))
