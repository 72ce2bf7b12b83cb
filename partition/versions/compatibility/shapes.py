"""`Shape`: a declared type as plain data, which can be stored and sent to the process of another version.

Two versions of a plugin cannot compare their classes, so `declarations` turns each type into a shape. For
example, `list[Card]`, where `Card` has `level: int` and has renamed `xp` to that, is roughly:

    level = Slot("level", Shape("integer"))
    Shape("list", items=(Shape("record", "Card", slots={"level": level, "xp": level}),))

A *plain value* is a value as it is stored or sent, such as `[{"xp": 3}]`. A `Path` leads into one.

Groups store shapes, so the fields of `Shape` and `Slot` and the names of forms are a storage format.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, TypeAlias

from msgspec import Struct

from connserver.protocol.plain_values import SCALARS_BY_NAME


class Slot(Struct, frozen=True, omit_defaults=True):
    """How a record reads one stored key.

    * `name`: the member that gets the value. It differs from the key after a rename, and is "" after a drop.
    * `default`: the `repr` of the member's plain default, or "" if it has none.
    * `conversions`: the names of the functions that migrations may apply to the value.
    * `is_one_way`: its last migration cannot be reversed.
    """

    name: str
    shape: Shape
    is_required: bool = False
    default: str = ""
    conversions: tuple[str, ...] = ()
    is_one_way: bool = False


class Shape(Struct, frozen=True, omit_defaults=True):
    """A type, with the migrations that apply to it.

    Any shape can have the `name` of its class, and `limits`, which are its constraints in words. It
    `is_plain` if handlers see its plain values, and no instances of classes. The rest depends on its `form`:

    * "list", "set": `items` has the shape of an item.
    * "map": `items` has the shapes of a key and of a value.
    * "tuple": `items` has a shape for each position, and `labels` the field names of a NamedTuple.
    * "union": `items` has the options.
    * "record": `slots` has an entry for each key that can be stored, including former ones.
    * "choice" (an enum or a `Literal`) and "flags": `members` maps the `repr` of each stored value to the
      member's name, which is "" in a `Literal`. `former` maps the `repr` of each migrated value or name to
      the current name, or to "" if it is dropped. `labels` has the aliases, as "ALIAS=NAME". The `items` of a
      choice are the primitives of its values.
    * "reference": `labels` has the kinds to which it can refer, if the annotation says.
    * "any", and the other primitives in `_PLAIN_CLASSES`, have nothing more.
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
        """The type as the game's author would write it."""
        if self.name:
            return self.name
        if self.form == "choice":
            return f"Literal[{', '.join(self.members)}]"
        if self.form == "union":
            return " | ".join(map(str, self.items))
        name = _PYTHON_NAMES.get(self.form, self.form)
        parameters = ", ".join(map(str, self.items or self.labels))
        return f"{name}[{parameters}]" if parameters else name

    @property
    def options(self) -> tuple[Shape, ...]:
        """The options of a union, or else the shape alone."""
        return self.items if self.form == "union" else (self,)

    @property
    def declared(self) -> dict[str, Slot]:
        """The slots of a record's current members, without the keys that are renamed or dropped."""
        return {name: slot for name, slot in self.slots.items() if slot.name == name}

    @property
    def has_migrations(self) -> bool:
        """Whether its values can be stored in a former form."""
        if self.former:
            return True
        for key, slot in self.slots.items():
            if key != slot.name or slot.conversions or slot.shape.has_migrations:
                return True
        return any(item.has_migrations for item in self.items)

    @property
    def classes(self) -> set[type]:
        """The classes of its plain values."""
        if self.form in ("union", "choice"):
            return {cls for item in self.items for cls in item.classes}
        return _PLAIN_CLASSES.get(self.form, _ALL_PLAIN_CLASSES)

    def parts(self) -> Iterator[Shape]:
        """Yield this shape, and all shapes inside it."""
        yield self
        for inner in (*self.items, *(slot.shape for slot in self.slots.values())):
            yield from inner.parts()

    def resembles(self, value: Any) -> bool:
        """Whether a plain value has the structure of this shape. Limits are not checked."""
        cls = str if isinstance(value, str) else type(value)
        if cls not in self.classes:
            return False
        match self.form:
            case "union":
                return any(option.resembles(value) for option in self.items)
            case "choice":
                return repr(value) in self.members or repr(value) in self.former
            case "flags":
                known_bits = sum(int(bit) for bit in self.members | self.former if bit.isdigit())
                return not value & ~known_bits
            case "tuple":
                return len(value) == len(self.items) and all(map(Shape.resembles, self.items, value))
            case "list" | "set":
                return all(map(self.items[0].resembles, value))
            case "map":
                return self._resembles_map(value)
            case "record":
                return self._resembles_record(value)
        if not self.name:
            return True
        try:  # a class such as `datetime`, which only some plain values stand for
            return SCALARS_BY_NAME[self.name].read(value) is not None
        except ValueError:
            return False

    def _resembles_map(self, entries: dict[str, Any]) -> bool:
        key_shape, value_shape = self.items
        return all(
            key_shape.resembles(_parse_key(key, key_shape)) and value_shape.resembles(value)
            for key, value in entries.items()
        )

    def _resembles_record(self, record: dict[str, Any]) -> bool:
        """Unknown keys are ignored, and a required member may be present under a former name."""
        present = {key: slot for key, slot in self.slots.items() if key in record}
        required = {slot.name for slot in self.slots.values() if slot.is_required}
        if not required <= {slot.name for slot in present.values()}:
            return False
        # A value that has yet to be converted can have any shape.
        return all(slot.shape.resembles(record[key]) for key, slot in present.items() if not slot.conversions)

    def option_of(self, value: Any) -> Shape | None:
        """Return the option of a union as which a value is read, or None if it resembles none.

        The option that ignores the fewest keys wins, then one with classes, and then the first.
        """

        def rank(option: Shape) -> tuple[int, bool]:
            ignored_keys = len(value.keys() - option.slots) if option.form == "record" else 0
            return ignored_keys, option.is_plain

        return min((option for option in self.options if option.resembles(value)), key=rank, default=None)


ANY: Final = Shape("any")

_PYTHON_NAMES: Final = {
    "text": "str",
    "integer": "int",
    "number": "float",
    "boolean": "bool",
    "null": "None",
    "any": "Any",
    "reference": "Ref",
    "id": "ObjectId",
    "map": "dict",
}
_PLAIN_CLASSES: Final[dict[str, set[type]]] = {
    "text": {str},
    "reference": {str},
    "id": {str},
    "integer": {int},
    "flags": {int},
    "number": {int, float},
    "boolean": {bool},
    "bytes": {bytes},
    "null": {type(None)},
    "list": {list},
    "set": {list},
    "tuple": {list},
    "map": {dict},
    "record": {dict},
}
_ALL_PLAIN_CLASSES: Final = {cls for classes in _PLAIN_CLASSES.values() for cls in classes}


class Keys(Struct, frozen=True):
    """A step to the keys of a map."""

    shape: Shape


class Option(Struct, frozen=True):
    """A step that keeps only the values of one option of a union."""

    union: Shape
    option: Shape


EACH: Final = "*"
"""A step to all items of a list, or to all values of a map."""

Path: TypeAlias = tuple[str | int | Keys | Option, ...]
"""The steps into a value, such as `("cards", EACH, "xp")`. A number is a position in a tuple."""


def dotted(path: Path) -> str:
    """Format a path as `plugin.migrate` takes it, such as "cards.*.xp"."""
    parts = []
    for step in path:
        if isinstance(step, str):
            parts.append(step)
        elif isinstance(step, int):
            parts.append(EACH)
    return ".".join(parts)


def values_at(value: Any, path: Path) -> list[Any]:
    """Return the parts of a plain value at a path."""
    values = [value]
    for step in path:
        values = [child for each in values for child in _children(each, step)]
    return values


def _children(value: Any, step: str | int | Keys | Option) -> Iterator[Any]:
    """Yield what one step leads to. That is nothing if the value has another structure."""
    if isinstance(step, Option):
        if step.union.option_of(value) is step.option:
            yield value
    elif isinstance(value, dict):
        if isinstance(step, Keys):
            yield from (_parse_key(key, step.shape) for key in value)
        elif step == EACH:
            yield from value.values()
        elif step in value:
            yield value[step]
    elif isinstance(value, list):
        if step == EACH:
            yield from value
        elif isinstance(step, int) and step < len(value):
            yield value[step]


def _parse_key(key: str, shape: Shape) -> Any:
    """Return the plain value of a map's key. Keys are stored as strings: 7 as "7", and (1, 2) as "1,2"."""
    if str in shape.classes:
        return key
    try:
        if shape.form == "tuple":
            return [int(number) for number in key.split(",")]
        return int(key)
    except ValueError:
        return key
