"""`FieldPath`: a field, or a member of a record in it, as queries and searches name it: `card.design`.

The last step can be computed: `title.words` of a string, or `members.count` of a collection.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

from msgspec import Struct

from connserver.limits import SEARCH_WORDS_CHARS
from connserver.protocol.annotations import (
    NO_DEFAULT,
    ListOf,
    MapOf,
    Primitive,
    Record,
    TupleOf,
    Type,
    options_of,
)
from connserver.protocol.objects import Object
from connserver.protocol.plain_values import builtin_scalar, plain_key
from connserver.protocol.titles import words_of
from partition.objects.schema.codecs import Codec, codec_of
from partition.objects.schema.kinds import NAME, REQUIRED, Kind

NAMED: Final = "named"
"""The path of an object's name."""
WORDS: Final = "words"
COUNT: Final = "count"

_TEXT: Final = Primitive("text")
_NO_MEMBERS: Final = f"it is no dataclass or TypedDict. A string has `{WORDS}`, and a collection `{COUNT}`"


class FieldPath(Struct, frozen=True):
    """`steps` has the key and the default at each level of the stored form.

    `computed` is WORDS, COUNT or empty.
    """

    steps: tuple[tuple[str, Any], ...]
    type: Type = Primitive("any")
    codec: Codec | None = None
    computed: str = ""

    @property
    def root(self) -> str:
        """The key of the field."""
        return self.steps[0][0]

    @property
    def item_type(self) -> Type | None:
        """The type of the items of a set, list or tuple, or of a dict's keys. None for a single value."""
        match _without_null(self.type):
            case ListOf(item) | TupleOf((item,), repeats=True):
                return item
            case MapOf():
                return _TEXT
        return None

    def read(self, fields: Mapping[str, Any]) -> Any:
        """Return the plain value in an object's fields, or None if a record on the way is absent."""
        value: Any = fields
        for key, default in self.steps:
            value = dict.get(value, key, default) if isinstance(value, dict) else None
        if self.computed == WORDS:
            return words_of(value[:SEARCH_WORDS_CHARS]) if isinstance(value, str) else []
        if self.computed == COUNT:
            return len(items_in(value))
        return value

    def plain(self, given: Any) -> Any:
        """Convert a value in a condition to the form that `read` returns."""
        value = given.ref if isinstance(given, Object) else given
        return builtin_scalar(value if self.codec is None or value is None else self.codec.encode(value))

    def plain_item(self, given: Any) -> Any:
        """Convert a value in a condition to the form of this collection's items."""
        item_type = self.item_type
        assert item_type is not None
        plain = FieldPath(self.steps, item_type, codec_of(item_type)).plain(given)
        return plain_key(plain) if isinstance(_without_null(self.type), MapOf) else plain


def field_path(kind: Kind, path: str) -> FieldPath:
    """Resolve a path, or raise TypeError."""
    root, *names = path.split(".")
    resolved = _root_path(kind, root)
    for name in names:
        resolved = _descend(kind, resolved, name)
    return resolved


def _root_path(kind: Kind, name: str) -> FieldPath:
    if name == NAMED:
        return FieldPath(((NAME, ""),), _TEXT)
    require_field(kind, name)
    field = kind.fields[name]
    default = None if field.default is REQUIRED else field.default
    return FieldPath(((name, default),), field.declared, field.codec)


def _descend(kind: Kind, parent: FieldPath, name: str) -> FieldPath:
    if name == WORDS and _without_null(parent.type) == _TEXT:
        return FieldPath(parent.steps, ListOf(_TEXT), computed=WORDS)
    if name == COUNT and parent.item_type is not None and not parent.computed:
        return FieldPath(parent.steps, Primitive("integer"), computed=COUNT)
    records = (option for option in options_of(parent.type) if isinstance(option, Record))
    members = {member.name: member for record in records for member in record.members}
    if (member := members.get(name)) is None:
        known = f"its members: {', '.join(members)}" if members else _NO_MEMBERS
        raise TypeError(f"kind {kind.name}: {parent.steps[-1][0]!r} has no member {name!r}; {known}")
    default = None if member.default is NO_DEFAULT else member.default
    return FieldPath((*parent.steps, (name, default)), member.type, codec_of(member.type))


def _without_null(type_: Type) -> Type:
    options = [option for option in options_of(type_) if option != Primitive("null")]
    return options[0] if len(options) == 1 else type_


def items_in(plain: Any) -> Collection[Any]:
    """Return the items of a collection's plain value, which can be None. A map's items are its keys."""
    return plain if isinstance(plain, list | tuple | dict) else ()


def require_field(kind: Kind, name: str) -> None:
    """Raise TypeError unless the kind has this field."""
    if name not in kind.fields:
        raise TypeError(f"kind {kind.name} has no field {name!r}; its fields: {', '.join(kind.fields)}")
