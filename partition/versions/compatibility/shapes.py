"""`Shape`: a declared type as plain data, which can be stored and sent to the process of another version."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, TypeAlias

from msgspec import Struct

from connserver.protocol.plain_values import SCALARS_BY_NAME


class Slot(Struct, frozen=True, omit_defaults=True):
    """Where a record reads a stored member into: the member `name`, or nowhere if that is "".

    `default` is the `repr` of its plain default. `conversions` names the functions that the value may pass.
    `is_one_way`: its last migration cannot be reversed.
    """

    name: str
    shape: Shape
    is_required: bool = False
    default: str = ""
    conversions: tuple[str, ...] = ()
    is_one_way: bool = False


class Shape(Struct, frozen=True, omit_defaults=True):
    """A type, with the migrations that apply to it.

    * `form`: a primitive's name, "choice", "flags", "list", "set", "tuple", "map", "record" or "union".
    * `name`: that of its class, if it has one.
    * `items`: the item, the positions, the key and the value, or the options. A choice has its primitives.
    * `labels`: a tuple's field names, a reference's kinds, or an enum's aliases as ALIAS=NAME.
    * `slots`: by stored name, including former ones.
    * `members`: the names of a choice's or flags' values, by `repr`. `former` has those of former values and
      names, with "" for dropped ones.
    * `limits`: its constraints, in words.
    * `is_plain`: handlers see its plain values, and no classes.
    """

    form: str
    name: str = ""
    items: tuple[Shape, ...] = ()
    labels: tuple[str, ...] = ()
    slots: dict[str, Slot] = {}
    members: dict[str, str] = {}
    former: dict[str, str] = {}
    limits: tuple[str, ...] = ()
    is_plain: bool = True

    def __str__(self) -> str:
        if self.name or self.form == "choice":
            return self.name or f"Literal[{', '.join(self.members)}]"
        if self.form == "union":
            return " | ".join(map(str, self.items))
        word, inner = _WORDS.get(self.form, self.form), ", ".join(map(str, self.items or self.labels))
        return f"{word}[{inner}]" if inner else word

    @property
    def options(self) -> tuple[Shape, ...]:
        """Those of a union, or else the shape alone."""
        return self.items if self.form == "union" else (self,)

    @property
    def declared(self) -> dict[str, Slot]:
        """The slots under their current names."""
        return {name: slot for name, slot in self.slots.items() if slot.name == name}

    @property
    def has_migrations(self) -> bool:
        """Whether its values can be stored in a former form."""
        return (
            bool(self.former)
            or any(item.has_migrations for item in self.items)
            or any(
                name != slot.name or slot.conversions or slot.shape.has_migrations
                for name, slot in self.slots.items()
            )
        )

    @property
    def classes(self) -> set[type]:
        """The classes of its plain values."""
        if self.form in ("union", "choice"):
            return {cls for item in self.items for cls in item.classes}
        return _CLASSES.get(self.form) or set[type]().union(*_CLASSES.values())

    def resembles(self, value: Any) -> bool:
        """Whether a plain value has the structure of this shape. Limits are not checked."""
        if (str if isinstance(value, str) else type(value)) not in self.classes:
            return False
        match self.form:
            case "union":
                return any(option.resembles(value) for option in self.items)
            case "choice":
                return repr(value) in self.members or repr(value) in self.former
            case "flags":
                return not value & ~sum(int(bit) for bit in self.members | self.former if bit.isdigit())
            case "tuple":
                return len(value) == len(self.items) and all(map(Shape.resembles, self.items, value))
            case "list" | "set":
                return all(map(self.items[0].resembles, value))
            case "map":
                key, item = self.items
                return all(
                    key.resembles(_parse_key(name, key)) and item.resembles(value[name]) for name in value
                )
            case "record":
                slots = {name: slot for name, slot in self.slots.items() if name in value}
                required = {slot.name for slot in self.slots.values() if slot.is_required}
                return required <= {slot.name for slot in slots.values()} and all(
                    slot.conversions or slot.shape.resembles(value[name]) for name, slot in slots.items()
                )
        try:
            return not self.name or SCALARS_BY_NAME[self.name].read(value) is not None
        except ValueError:
            return False

    def option_of(self, value: Any) -> Shape | None:
        """Return the option as which a value is read."""
        return min(
            (option for option in self.options if option.resembles(value)),
            key=lambda each: (len(value.keys() - each.slots) if each.form == "record" else 0, each.is_plain),
            default=None,
        )


ANY: Final = Shape("any")

_WORDS: Final = {
    "text": "str", "integer": "int", "number": "float", "boolean": "bool", "null": "None", "any": "Any",
    "reference": "Ref", "id": "ObjectId", "map": "dict",
}  # fmt: skip
_CLASSES: Final[dict[str, set[type]]] = {
    "text": {str}, "reference": {str}, "id": {str}, "integer": {int}, "flags": {int}, "number": {int, float},
    "boolean": {bool}, "bytes": {bytes}, "null": {type(None)}, "list": {list}, "set": {list}, "tuple": {list},
    "map": {dict}, "record": {dict},
}  # fmt: skip


class Keys(Struct, frozen=True):
    """A step to the keys of a map."""

    shape: Shape


class Option(Struct, frozen=True):
    """A step that keeps only the values of one option of a union."""

    union: Shape
    option: Shape


EACH: Final = "*"

Path: TypeAlias = tuple[str | int | Keys | Option, ...]
"""The way into a value. Its other steps are members' names, positions, and EACH item of a list or map."""


def dotted(path: Path) -> str:
    """Format a path as `plugin.migrate` takes it, such as "cards.*.xp"."""
    return ".".join(step if isinstance(step, str) else EACH for step in path if isinstance(step, str | int))


def values_at(value: Any, path: Path) -> list[Any]:
    """Return the parts of a plain value at a path."""
    values = [value]
    for step in path:
        values = [child for each in values for child in _children(each, step)]
    return values


def _children(value: Any, step: str | int | Keys | Option) -> Iterator[Any]:
    if isinstance(step, Option):
        if step.union.option_of(value) is step.option:
            yield value
    elif isinstance(step, Keys):
        yield from (_parse_key(key, step.shape) for key in value) if isinstance(value, dict) else ()
    elif isinstance(value, dict):
        yield from value.values() if step == EACH else [value[step]] if step in value else ()
    elif isinstance(value, list):
        yield from value if step == EACH else value[step : step + 1] if isinstance(step, int) else ()


def _parse_key(key: str, shape: Shape) -> Any:
    with suppress(ValueError):
        if str not in shape.classes:
            return [*map(int, key.split(","))] if shape.form == "tuple" else int(key)
    return key
