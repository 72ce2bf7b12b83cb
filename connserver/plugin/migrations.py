"""Declarative migrations of kinds: `plugin.migrate(…, to=…, renamed=…, dropped=…, converted=…)`.

A path names a field, or a key of a `TypedDict` inside a field: "merchants.*.wins" is the key `wins` of every
entry in the field `merchants`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from connserver.cluster.invisible_fields import advise_on_move
from connserver.plugin.declarations import MigrationDeclaration
from connserver.plugin.source_lines import SourceLine
from connserver.plugin.type_migrations import Conversions, Convert
from connserver.protocol.objects import Object
from connserver.protocol.plain_values import to_plain

Fields = dict[str, Any]


@dataclass(frozen=True, slots=True, eq=False)
class DeclaredMigration:
    """Says which paths it has `moved` to which names, and which `dropped`, for a reload's report."""

    function: Callable[[Fields], Fields]
    moved: Mapping[str, str]
    dropped: tuple[str, ...] = ()
    converted: Mapping[str, Convert] = field(default_factory=dict)

    @property
    def converts(self) -> bool:
        """Whether it runs functions of the game."""
        return bool(self.converted)

    def without_drops(self) -> DeclaredMigration:
        """Return a step up that only renames and converts."""
        return DeclaredMigration(_up(self.moved, (), self.converted), self.moved, (), self.converted)

    def __call__(self, fields: Fields) -> Fields:
        """Migrate the fields of one object."""
        return self.function(fields)


def declare_renames(
    kind: type[Object] | str,
    to: int,
    renamed: Mapping[str, str],
    dropped: tuple[str, ...],
    converted: Conversions,
    source: SourceLine,
) -> list[MigrationDeclaration]:
    """Return the migrations to schema `to` and back. Raises `PluginLoadError` if the paths are invalid."""
    _check_paths(renamed, dropped, source)
    forwards = {path: forward for path, (forward, _) in converted.items()}
    backwards = {path: back for path, (_, back) in converted.items() if back}
    up = DeclaredMigration(_up(renamed, dropped, forwards), dict(renamed), dropped, forwards)
    moved_back = {_sibling(path, name): path.rpartition(".")[2] for path, name in renamed.items()}
    down = DeclaredMigration(_down(renamed, backwards), moved_back, (), backwards)
    declared = [MigrationDeclaration(kind=kind, to=to, down=False, function=up, source=source)]
    has_way_back = backwards.keys() == forwards.keys()
    if has_way_back:
        declared.append(MigrationDeclaration(kind=kind, to=to - 1, down=True, function=down, source=source))
    return declared


def keeping_none(converted: Conversions) -> Conversions:
    """Return these conversions, of which `str`, `int` and `float` leave None as it is."""

    def guarded(convert: Convert) -> Convert:
        return partial(_unless_none, convert) if convert in (str, int, float) else convert

    return {path: (guarded(forward), back and guarded(back)) for path, (forward, back) in converted.items()}


def builtin_of(convert: Convert) -> Convert | None:
    """Return the `str`, `int` or `float` that `keeping_none` has wrapped, or None for another function."""
    return convert.args[0] if isinstance(convert, partial) and convert.func is _unless_none else None


def _unless_none(convert: Convert, value: Any) -> Any:
    # This code is part of the stored fingerprint of a game's migration, which an edit here would change.
    return None if value is None else convert(value)


def _sibling(path: str, name: str) -> str:
    return path.removesuffix(path.rpartition(".")[2]) + name


def _check_paths(renamed: Mapping[str, str], dropped: Iterable[str], source: SourceLine) -> None:
    for path, name in renamed.items():
        if "." in name or name == path.rpartition(".")[2]:
            source.refuse(
                f"migrate: `renamed` must have the new name alone, such as {{{path!r}: 'name'}}, not "
                f"{name!r}. {advise_on_move(path)}"
            )
    if both := sorted({*dropped} & renamed.keys()):
        source.refuse(f"migrate: {both[0]!r} is in `renamed` and in `dropped`")


def report_chained_renames(renamed: Mapping[str, str], source: SourceLine) -> None:
    """Report a value that would be renamed twice."""
    paths = list(renamed)
    for position, (path, name) in enumerate(renamed.items()):
        if (target := _sibling(path, name)) in paths[position + 1 :]:
            source.report(
                f"migrate: `renamed` applies in order, so the value of {path!r} moves on to "
                f"{renamed[target]!r}; list {target!r} first, or for a swap only one of the two"
            )


def _up(
    renamed: Mapping[str, str], dropped: Iterable[str], converted: Mapping[str, Convert]
) -> Callable[[Fields], Fields]:
    """Return the function that migrates to the new schema."""

    def migrate(fields: Fields) -> Fields:
        for path, name in renamed.items():
            for parent, old in _parents(fields, path):
                _rename(parent, old, name)
        drop_paths(fields, dropped)
        _convert(fields, converted)
        return fields

    return migrate


def _down(renamed: Mapping[str, str], converted: Mapping[str, Convert]) -> Callable[[Fields], Fields]:
    """Return the function that migrates back. Dropped fields cannot be restored, and get their defaults."""

    def migrate(fields: Fields) -> Fields:
        _convert(fields, converted)
        for path, name in reversed(list(renamed.items())):
            for parent, old in _parents(fields, path):
                _rename(parent, name, old)
        return fields

    return migrate


def drop_paths(fields: Fields, paths: Iterable[str]) -> None:
    """Delete the values at these paths."""
    for path in paths:
        for parent, name in _parents(fields, path):
            parent.pop(name, None)


def _convert(fields: Fields, converted: Mapping[str, Convert]) -> None:
    for path, convert in converted.items():
        _convert_at(fields, path.split("."), convert)


def _convert_at(node: Any, steps: list[str], convert: Convert) -> Any:
    if not steps:
        return to_plain(convert(node))
    step, *rest = steps
    keys: Iterable[Any] = ()
    if step == "*":
        if isinstance(node, dict):
            keys = list(node)
        elif isinstance(node, list):
            keys = range(len(node))
    elif isinstance(node, dict) and step in node:
        keys = [step]
    for key in keys:
        node[key] = _convert_at(node[key], rest, convert)
    return node


def _rename(parent: Fields, old: str, new: str) -> None:
    """Rename a key. If both keys exist, swap their values, so that nothing is lost and a rollback restores
    them.
    """
    if old in parent:
        value = parent.pop(old)
        if new in parent:
            parent[old] = parent[new]
        parent[new] = value


def _parents(fields: Fields, path: str) -> Iterator[tuple[Fields, str]]:
    """Yield each dict that may contain the last component of a path, together with that component."""
    *steps, name = path.split(".")
    nodes: list[Any] = [fields]
    for step in steps:
        if step == "*":
            collections = [node.values() if isinstance(node, dict) else node for node in nodes]
            nodes = [child for children in collections for child in children]
        else:
            nodes = [node[step] for node in nodes if isinstance(node, dict) and step in node]
        nodes = [node for node in nodes if isinstance(node, (dict, list))]
    return ((node, name) for node in nodes if isinstance(node, dict))
