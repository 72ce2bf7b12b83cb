"""Loads the plugins that are stored in the archive, and defines a view for each of their kinds.

The plugins come from the same snapshot as the objects, so they can read all of them. Groups can run different
versions, as during a reload. A kind's view then follows the version with the highest schema, and leaves out
every field that any version declares sensitive.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from connserver.cluster.messages import Image
from connserver.limits import PLUGIN_CODE_SLOTS
from connserver.plugin.imports.packages import preferring
from connserver.protocol.ids import PartitionId, from_bigint, object_id, partition_of, to_bigint
from connserver.storage.connection import BoundedConnection
from connserver.storage.ranges import stored_groups
from connserver.storage.view_schemas import IN_FLIGHT_VIEW, SNAPSHOT_VIEW
from partition.objects.schema.kinds import PLUGIN_SET_KIND, USER, Kind
from partition.objects.stored_form import readable
from partition.sql_views.definitions import View, define_view
from partition.sql_views.names import sql_names
from partition.versions.loading import LoadedPlugins, PluginLoader
from partition.versions.plugin_set import (
    CODE,
    CODE_LOCAL,
    PluginSet,
    code_in,
    plugin_set_oid,
)
from partition.versions.staging import StagingFolder

READ_OBJECTS: Final = (
    "SELECT oid, kind, schema, data FROM objects WHERE kind = %s AND oid = ANY(%s::bigint[]) ORDER BY oid"
)


class DeclaredKinds:
    """The views for the archived plugins, whose code is unpacked into `folder`."""

    def __init__(self, folder: Path) -> None:
        self._loader = PluginLoader(StagingFolder(folder), {})
        self._plugin_sets: dict[PartitionId, PluginSet] | None = None
        self._views: list[View] = []

    def views(self, connection: BoundedConnection) -> list[View]:
        """Return the views for the current transaction's snapshot. Raises PluginLoadError."""
        firsts = stored_groups(connection).firsts
        images = _read(connection, PLUGIN_SET_KIND, map(plugin_set_oid, firsts))
        plugin_sets = {partition_of(image.oid): PluginSet.of(fields) for image, fields in readable(images)}
        if plugin_sets != self._plugin_sets:
            code: dict[str, bytes] = {}
            loaded = []
            # Most groups run the same plugins, and one of them stands for all.
            group_by_plugins = {each.plugins: first for first, each in plugin_sets.items()}
            for first in group_by_plugins.values():
                slots = (object_id(first, CODE_LOCAL + slot) for slot in range(PLUGIN_CODE_SLOTS))
                code |= code_in(_read(connection, CODE, slots))
                loaded.append(self._loader.load(plugin_sets[first], code))
            self._views = views_of(loaded)
            self._plugin_sets = plugin_sets
            self._loader.drop_unused(code.keys())
        return self._views


def views_of(groups: list[LoadedPlugins]) -> list[View]:
    """Define the views for the plugins of these groups."""
    newest: dict[str, tuple[Kind, str, LoadedPlugins]] = {}
    for group in groups:
        for kind in group.table.kinds.by_name.values():
            if kind.name not in newest or kind.schema > newest[kind.name][0].schema:
                plugin = group.plugin_set.find(kind.plugin)
                digests = " ".join(version.digest for version in plugin.versions) if plugin else ""
                newest[kind.name] = kind, digests, group
    # A user object keeps the kind `user` until a plugin changes it, but is read as the plugins' user kind.
    user_kind = min({group.table.kinds.user for group in groups} - {USER}, default=USER)
    if user_kind != USER:
        del newest[USER]
    sensitive = {pair for group in groups for pair in group.table.kinds.sensitive_fields()}
    # A renamed kind stays stored under its first name, but its view gets the current one.
    titles = {name: name for name in newest}
    for group in groups:
        titles |= {names[0]: title for title, names in group.table.renamed_kinds.former.items()}
    if len(set(titles.values())) < len(titles):  # groups with different versions use one name for two kinds
        titles = {name: name for name in newest}
    names = sql_names(titles.values(), (SNAPSHOT_VIEW, IN_FLIGHT_VIEW), are_views=True)
    views = []
    for name, (kind, digests, group) in sorted(newest.items()):
        stored_as = tuple(sorted({name, USER} if name == user_kind else {name}))
        hidden = {field for owner, field in sensitive if owner == name}
        with preferring(group.packages):  # annotations are evaluated in the module of that version
            views.append(define_view(names[titles[name]], kind, stored_as, hidden, digests))
    return views


def _read(connection: BoundedConnection, kind: str, oids: Iterable[int]) -> list[Image]:
    rows = connection.execute(READ_OBJECTS, (kind, [to_bigint(oid) for oid in oids]), binary=True)
    return [Image(from_bigint(oid), *rest) for oid, *rest in rows]
