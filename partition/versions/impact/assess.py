"""Collects the findings of a plugin change on one group, for workers and `TestWorld.use` alike."""

from __future__ import annotations

from msgspec.structs import replace

from connserver.cluster.findings import Finding
from partition.declared.plugin_table import PluginTable
from partition.objects.tables.image_tables import ImageSnapshot
from partition.versions.compatibility.fixed_options import remembered_retentions
from partition.versions.compatibility.stored_data import StoredData
from partition.versions.impact.census import Census
from partition.versions.impact.detached_worlds import detached_worlds
from partition.versions.impact.maps import MapChanges
from partition.versions.impact.outline import Outline, outline_of
from partition.versions.impact.retentions import displaced_rooms, lowered_retentions
from partition.versions.impact.routes import added_routes


def assess(running: PluginTable, new: Outline, stored: StoredData, snapshot: ImageSnapshot) -> list[Finding]:
    """Count what other retentions, maps and routes do to a group's objects. A count can be 0."""
    old, census = outline_of(running), Census(snapshot)
    old = replace(old, worlds=detached_worlds(stored.fixed) | old.worlds)
    findings = list(lowered_retentions(remembered_retentions(stored.fixed), new.retentions, census))
    findings += displaced_rooms(new.kept_s.keys() - old.kept_s.keys(), census)
    findings += added_routes(new.implicit_scopes, stored.key_scopes)
    for name in new.worlds:
        world = MapChanges(name, running.worlds.get(name), old, new, census)
        findings += [*world.removed_entities(), *world.orphans(), *world.displaced(), *world.changed_tiles()]
    return findings
