"""Validates the renames that a plugin declares, and gives renamed methods their stored names.

Within a worker, kinds, maps and methods go by their stored names; see `connserver.plugin.renames`.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import force_setattr

from connserver.plugin.registry import Plugin
from connserver.plugin.renames import Renames
from connserver.plugin.rooms import RoomObject
from connserver.world.stored_chunk import StoredChunk
from partition.declared.plugin_table import PluginTable


def apply_renames(plugins: Iterable[Plugin], table: PluginTable) -> None:
    """Complete a table that has all callbacks. Raises PluginLoadError if a rename does not fit."""
    for plugin in plugins:
        _rename_kinds(plugin, table)
        _rename_methods(plugin, table)
        if plugin.has_renames:
            table.with_renames.add(plugin.name)


def _rename_kinds(plugin: Plugin, table: PluginTable) -> None:
    renames = plugin.renamed_kinds
    for declared in (kind for kind in plugin.kinds if kind.name in renames.former):
        name = declared.name
        stored = renames.stored(declared.name)
        source = renames.sources[declared.name]
        if issubclass(declared.cls, RoomObject | StoredChunk) or hasattr(declared.cls, "PART"):
            source.refuse(
                f"migrate: the kind {name!r} belongs to a room, a part or a world's tiles, whose name is the "
                f"address of its data and cannot change; keep {stored!r}"
            )
        other = table.kinds.by_name.get(table.renamed_kinds.stored(name))
        if other is not None and other.plugin != plugin.name:
            source.refuse(f"kind {name} is already declared by plugin {other.plugin}; choose another name")
        table.renamed_kinds.former[name] = [stored]


def _rename_methods(plugin: Plugin, table: PluginTable) -> None:
    """Register each renamed method under all its names, and make it store the first."""
    renames = Renames("method")
    for renamed, source in plugin.renamed_methods:
        renames.add(
            {_full_name(old, plugin): _full_name(new, plugin) for old, new in renamed.items()}, source
        )
    internals = dict(table.internals)
    backgrounds = dict(table.backgrounds)
    renames.check(internals.keys() | backgrounds.keys())
    # After "pay" → "repay" → "settle", "pay" is `stored`. "repay" leads to it unless a new method has it.
    for name, (stored, *later) in renames.former.items():
        if method := internals.get(name):
            force_setattr(method, "name", stored)  # in place, because other entries of the table refer to it
            table.internals = dict.fromkeys(later, method) | table.internals | {stored: method}
        if function := backgrounds.get(name):
            table.backgrounds = dict.fromkeys(later, function) | table.backgrounds | {stored: function}
            table.stored_backgrounds[name] = stored


def former_method_names(plugin: Plugin) -> set[str]:
    """Return the full names that a plugin's renamed methods have had."""
    return {_full_name(old, plugin) for renamed, _ in plugin.renamed_methods for old in renamed}


def _full_name(name: str, plugin: Plugin) -> str:
    """Return the name in the table of FUNCTION or KIND.METHOD. The kind can have any of its names."""
    kind, dot, method = name.partition(".")
    if dot:
        stored = {each: names[0] for names in plugin.renamed_kinds.former.values() for each in names}
        stored |= {each.name: plugin.renamed_kinds.stored(each.name) for each in plugin.kinds}
        kind = stored.get(kind, kind)
    return f"{plugin.name}.{kind}{dot}{method}"
