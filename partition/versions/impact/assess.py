"""Collects the impacts of a plugin change on one group, for workers and `TestWorld.use` alike."""

from __future__ import annotations

from math import inf

from connserver.plugin.impacts import Impact, totals
from partition.callbacks.fixed_options import remembered_retentions
from partition.callbacks.plugin_table import PluginTable
from partition.callbacks.stored_data import StoredData
from partition.versions.impact.arguments import ArgumentTest
from partition.versions.impact.census import Census
from partition.versions.impact.maps import MapChanges
from partition.versions.impact.outline import Outline, outline_of
from partition.versions.impact.pending_work import stranded_work
from partition.versions.impact.retentions import displaced_rooms, lowered_retentions


def assess(
    running: PluginTable, new: Outline, stored: StoredData, test: ArgumentTest, limit_s: float = inf
) -> list[Impact]:
    """Count for at most `limit_s`. A deletion that cannot be ruled out by then needs consent too."""
    old, census = outline_of(running), Census(stored.snapshot, limit_s)
    worlds = [MapChanges(name, running.worlds.get(name), old, new, census) for name in new.worlds]
    # Deletions come first, so that the time limit rarely affects them.
    impacts = list(lowered_retentions(remembered_retentions(stored.fixed), new.retentions, census))
    for world in worlds:
        impacts += world.removed_entities()
    impacts += displaced_rooms(new.kept_s.keys() - old.kept_s.keys(), census)
    for world in worlds:
        impacts += [*world.orphans(), *world.changed_tiles()]
    impacts += stranded_work(old, new, census, test)  # last, because `test` can take seconds
    if census.is_partial:
        text = f"Counting stopped after {limit_s:g} s in {{}}, so the change may affect more data."
        impacts.append(Impact(text, "group", 1))
    return totals(impacts)
