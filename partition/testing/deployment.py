"""`Deployment`: the plugins of a `TestWorld`, which each new worker gets with new globals."""

from __future__ import annotations

import warnings
from collections.abc import Iterable
from pathlib import Path

from connserver.plugin import Plugin
from connserver.plugin.imports.packages import preferring
from connserver.plugin.imports.snapshot import GlobalsSnapshot
from partition.callbacks.assembly import assemble
from partition.callbacks.loader import load_manifest, packages_of
from partition.callbacks.manifest import Manifest, read_manifest
from partition.callbacks.plugin_table import PluginTable
from partition.testing.own_imports import follow_patches

Source = str | Path | Plugin
"""A plugin to load: the path of its directory, or the `Plugin` itself."""


class Deployment:
    """One version of each plugin. `table` and `packages` are those of the latest import.

    A `Plugin` instance was imported by the test, and keeps its globals.
    """

    def __init__(self, sources: Iterable[Source]) -> None:
        listed = [each if isinstance(each, Plugin) else read_manifest(Path(each)) for each in sources]
        self._manifests = {each.name: each for each in listed if isinstance(each, Manifest)}
        self._snapshots: dict[str, GlobalsSnapshot] = {}
        self._load(listed)

    def fresh_table(self) -> PluginTable:
        """Return a table whose globals are as a new worker's. Only changed plugins are imported again."""
        changed = {
            name: self._manifests[name]
            for name, snapshot in self._snapshots.items()
            if snapshot.has_changed() and self._manifests[name].folder.exists()  # it may have been temporary
        }
        if changed:
            with warnings.catch_warnings(action="ignore"):  # the first import has issued them
                self._load([changed.get(plugin.name, plugin) for plugin in self._plugins])
        return self.table

    def _load(self, sources: list[Plugin | Manifest]) -> None:
        self._plugins = [each if isinstance(each, Plugin) else load_manifest(each) for each in sources]
        self.packages = packages_of(self._plugins)
        with preferring(self.packages):
            self.table = assemble(self._plugins, is_test=True)
        for source, plugin in zip(sources, self._plugins, strict=True):
            if plugin is not source and plugin.package is not None:
                plugin.package.activate()
                follow_patches(plugin.package)
                self._snapshots[plugin.name] = GlobalsSnapshot(plugin.package)
