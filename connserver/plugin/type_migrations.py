"""`plugin.migrate` for a dataclass, a `TypedDict`, an enum or a handler's arguments.

Unlike kinds, these have no schema number. A value in a former form is recognized by its names and types,
wherever it is read; see `partition.objects.schema.former_forms`.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Callable, Iterable, Mapping
from enum import Enum, EnumType
from typing import Any, TypeAlias

from msgspec import Struct

from connserver.plugin.source_lines import SourceLine
from connserver.protocol.annotations import NO_DEFAULT
from connserver.protocol.plain_values import is_value_class, to_plain

Convert: TypeAlias = Callable[[Any], Any]
Converted: TypeAlias = Mapping[str, Convert | tuple[Convert, Convert]]
Conversions: TypeAlias = dict[str, tuple[Convert, Convert | None]]
"""By name, the function that converts a value, and the one that converts it back."""


class TypeMigration(Struct, frozen=True, eq=False):
    """One declaration. `dropped` has the value that earlier versions get for each name, or NO_DEFAULT."""

    target: Any
    renamed: dict[Any, str]
    dropped: dict[Any, Any]
    converted: Conversions
    source: SourceLine

    @property
    def name(self) -> str:
        """The name by which the target is recognized in other versions."""
        return self.target.__name__ if isinstance(self.target, type) else function_name(self.target)

    def __str__(self) -> str:
        return f"{self.name} {self.renamed} {[*self.dropped]} {[*self.converted]}"


def function_name(function: object) -> str:
    """Return a handler's name as its author writes it, such as `repay` or `Crop.grow`."""
    return str(getattr(function, "__qualname__", "")).rpartition("<locals>.")[2]


def declare_type_migration(
    target: Any,
    renamed: Mapping[Any, Any],
    dropped: Iterable[Any],
    converted: Conversions,
    source: SourceLine,
) -> TypeMigration:
    """Check the form of a declaration, or raise `PluginLoadError`. Its names are checked with the plugin."""
    is_record = typing.is_typeddict(target) or (isinstance(target, type) and is_value_class(target))
    if not (is_record or isinstance(target, EnumType) or inspect.isroutine(target)):
        source.refuse(
            f"migrate: {getattr(target, '__name__', target)} is no kind, dataclass, TypedDict, enum or "
            "handler; use `converted` on the fields and arguments that hold it"
        )
    if not (renamed or dropped or converted) or not isinstance(renamed, Mapping):
        source.refuse(
            f'migrate: say what changes in {target.__name__}, with renamed={{"OLD": "NEW"}}, '
            'dropped=["OLD"] or converted={"NAME": (FUNCTION, FUNCTION_BACK)}'
        )
    if isinstance(target, EnumType) and (converted or isinstance(dropped, Mapping)):
        source.refuse(f'migrate: to replace a member of {target.__name__}, write renamed={{"OLD": "NEW"}}')
    if isinstance(dropped, Mapping):
        fallbacks = {name: to_plain(value) for name, value in dropped.items()}
    elif isinstance(dropped, str | int):
        fallbacks = {dropped: NO_DEFAULT}
    else:
        fallbacks = dict.fromkeys(dropped, NO_DEFAULT)
    names = {old: new.name if isinstance(new, Enum) else new for old, new in renamed.items()}
    if both := [name for name in names if name in fallbacks]:
        source.refuse(f"migrate: {both[0]!r} is in `renamed` and in `dropped`")
    return TypeMigration(target, names, fallbacks, converted, source)


def read_conversions(converted: Converted, source: SourceLine) -> Conversions:
    """Check the option `converted`, or raise `PluginLoadError`."""
    if not isinstance(converted, Mapping):
        source.refuse('migrate: write converted={"NAME": (FUNCTION, FUNCTION_BACK)}')
    conversions: Conversions = {}
    for name, functions in converted.items():
        match functions:
            case (forward, back) if callable(forward) and callable(back):
                conversions[name] = forward, back
            case _ if callable(functions):
                conversions[name] = functions, None
            case _:
                source.refuse(f'migrate: write converted={{"{name}": (FUNCTION, FUNCTION_BACK)}}')
    return conversions
