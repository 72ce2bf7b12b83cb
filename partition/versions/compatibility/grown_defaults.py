"""Finds what the default of a collection has gained. Only new objects get it, yet handlers may expect it."""

from __future__ import annotations

from ast import literal_eval
from collections.abc import Iterator
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from connserver.plugin.migrations import DeclaredMigration
from partition.objects.schema.kinds import Kind
from partition.versions.compatibility.declarations import Declared
from partition.versions.compatibility.scalars import listed
from partition.versions.compatibility.shapes import ANY, EACH, Path, Shape, Slot, dotted, values_at


class Gain(Struct, frozen=True):
    """The new `keys` of a map or a set, or the new `length` of a list."""

    path: Path
    keys: tuple[Any, ...] = ()
    length: int = 0

    def is_missing(self, fields: dict[str, Any]) -> bool:
        """Whether an object lacks it after its migrations."""
        values = (each for each in values_at(fields, self.path) if isinstance(each, dict | list))
        return any(len(each) < self.length or any(key not in each for key in self.keys) for each in values)

    def describe(self, kind: Kind) -> str:
        """Return the sentence about the objects that lack it."""
        gained = listed(map(repr, self.keys))
        if not gained or kind.fields[str(self.path[0])].sensitive:
            gained = "more items"
        return (
            f"The default of {kind.cls.__name__}.{dotted(self.path)} now has {gained}, unlike the value in "
            "{}. If your handlers expect that, add what is missing in a migration function of the kind, "
            "and write one with down=True too."
        )


def gains(kind: Kind, old: Declared, new: Declared) -> list[Gain]:
    """Compare the defaults of a kind's stored fields, and those of the records in them."""
    found: list[Gain] = []
    steps = [kind.up.get(to) for to in range(old.schema + 1, new.schema + 1)]
    new_slots = with_factories(new.shape, new.factories).slots
    for name, slot in with_factories(old.shape, old.factories).declared.items():
        for step in steps:
            if isinstance(step, DeclaredMigration):
                name = step.moved.get(name, name)
        if name in kind.stored:
            found.extend(_of_slots(slot, new_slots[name], (name,)))
    return found


def with_factories(shape: Shape, factories: dict[str, str]) -> Shape:
    """Give the members with a `default_factory` its result as their default."""
    slots = {
        key: replace(
            slot,
            shape=with_factories(slot.shape, factories),
            default=factories.get(f"{shape.name}.{slot.name}", slot.default),
        )
        for key, slot in shape.slots.items()
    }
    return replace(shape, slots=slots, items=tuple(with_factories(each, factories) for each in shape.items))


def _of_slots(old: Slot, new: Slot, path: Path) -> Iterator[Gain]:
    if old.default != new.default:
        yield from _of_values(_default(old), _default(new), new.shape, path)
    yield from _of_shapes(old.shape, new.shape, path)


def _default(slot: Slot) -> Any:
    try:
        return literal_eval(slot.default)
    except ValueError, SyntaxError:
        return None


def _of_shapes(old: Shape, new: Shape, path: Path) -> Iterator[Gain]:
    for option in new.options:
        similar = [each for each in old.options if each.form == option.form]
        for former in similar:
            if len(similar) > 1 and former.name != option.name:
                continue
            for key, slot in former.declared.items():
                if key in option.slots:
                    yield from _of_slots(slot, option.slots[key], (*path, option.slots[key].name))
            for old_item, new_item in zip(former.items, option.items, strict=False):
                yield from _of_shapes(old_item, new_item, (*path, EACH))


def _of_values(old: Any, new: Any, shape: Shape, path: Path) -> Iterator[Gain]:
    if type(old) is not type(new) or not isinstance(new, dict | list):
        return
    shape = shape.option_of(new) or ANY
    item = shape.items[-1] if shape.items else ANY
    if isinstance(new, list) and shape.form != "set":
        if len(new) > len(old):
            yield Gain(path, length=len(new))
        for position, (before, after) in enumerate(zip(old, new, strict=False)):
            yield from _of_values(before, after, item, (*path, position))
        return
    filled = [key for key, slot in shape.slots.items() if slot.default]  # reading a record adds these
    if keys := tuple(key for key in new if key not in old and key not in filled):
        yield Gain(path, keys)
    if isinstance(new, dict):
        for key in new.keys() & old.keys():
            inner = shape.slots[key].shape if key in shape.slots else item
            yield from _of_values(old[key], new[key], inner, (*path, key))
