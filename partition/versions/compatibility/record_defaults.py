"""Finds the dormant records, such as dataclasses, that an edited default would give another value.

A record stores a new field only when it is next written, and reads as the current default until then.
"""

from __future__ import annotations

from ast import literal_eval
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from msgspec import Struct

from connserver.protocol.objects import copied
from partition.versions.compatibility.declarations import Declared
from partition.versions.compatibility.grown_defaults import with_factories
from partition.versions.compatibility.shapes import EACH, Option, Path, Shape, dotted, values_at


class RecordDefault(Struct, frozen=True):
    """The `default` of a `member` of the class `owner`, in the records at `path`; see `Slot.default`."""

    path: Path
    owner: str
    member: str
    default: str

    def changes(self, values: dict[str, Any], differs: Callable[[dict[str, Any]], bool]) -> bool:
        """Whether the new version reads these values otherwise once they have stored this default."""
        records = (each for each in values_at(values, self.path) if isinstance(each, dict))
        if all(self.member in record for record in records):
            return False
        with suppress(ValueError, SyntaxError):  # in doubt, as for `inf`, it counts as changed
            twin = copied(values)
            for record in values_at(twin, self.path):
                record.setdefault(self.member, literal_eval(self.default))
            return differs(twin)
        return True

    def __str__(self) -> str:
        return (
            f"{self.owner}.{self.member} no longer has the default {self.default}, so it gets another value "
            "in {}, which nothing has written since it was added. To prevent that, keep the default and pass "
            "the new value where you create one, or set the former value in a migration function of the kind."
        )


def edited_defaults(old: Declared, new: Declared) -> list[RecordDefault]:
    """Return the defaults in the records of a kind or handler that the `new` version lacks."""
    kept = {(dotted(each.path), each.owner, each.member, each.default) for each in _defaults_of(new)}
    return [
        each
        for each in _defaults_of(old)
        if (dotted(each.path), each.owner, each.member, each.default) not in kept
    ]


def _defaults_of(declared: Declared) -> Iterator[RecordDefault]:
    for name, slot in with_factories(declared.shape, declared.factories).declared.items():
        yield from _defaults_in(slot.shape, (name,))


def _defaults_in(shape: Shape, path: Path) -> Iterator[RecordDefault]:
    for name, slot in shape.declared.items():
        if slot.default:
            yield RecordDefault(path, shape.name, name, slot.default)
        yield from _defaults_in(slot.shape, (*path, name))
    for position, item in enumerate(shape.items):
        if shape.form == "union":
            yield from _defaults_in(item, (*path, Option(shape, item)))
        else:
            yield from _defaults_in(item, (*path, position if shape.form == "tuple" else EACH))
