"""Remembers the maps of a world while it is detached, so that its return is checked like a reload."""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from partition.declared.plugin_table import PluginTable
from partition.versions.compatibility.fixed_options import FixedOptions, KindOptions
from partition.versions.impact.outline import WorldOutline, outline_world

DETACHED_WORLDS: Final = "cs.worlds"
"""The entry of a group's `FixedOptions` that has their outlines."""


def detached_worlds(remembered: FixedOptions) -> dict[str, WorldOutline]:
    """Return the worlds that a group no longer runs, as it last ran them."""
    texts = remembered[DETACHED_WORLDS]["options"] if DETACHED_WORLDS in remembered else {}
    return {
        key.removeprefix("world "): msgspec.json.decode(text, type=WorldOutline)
        for key, text in texts.items()
    }


def remember_detached_worlds(remembered: FixedOptions, old: PluginTable, new: PluginTable) -> FixedOptions:
    """Add the worlds that a change removes, and forget those that it brings back."""
    worlds = detached_worlds(remembered)
    for name in sorted(old.worlds.keys() - new.worlds.keys()):
        worlds[name] = _without_spawn_points(outline_world(old.worlds[name]))
    # The prefix keeps a world's name from being read as one of a kind's options.
    texts = {
        f"world {name}": msgspec.json.encode(outline).decode()
        for name, outline in worlds.items()
        if name not in new.worlds
    }
    updated = {name: options for name, options in remembered.items() if name != DETACHED_WORLDS}
    if texts:
        updated[DETACHED_WORLDS] = KindOptions(schema=1, options=texts)
    return updated


def _without_spawn_points(world: WorldOutline) -> WorldOutline:
    """They can be many, and the stored entities name theirs."""
    return replace(world, maps={name: replace(each, spawn_points=None) for name, each in world.maps.items()})
