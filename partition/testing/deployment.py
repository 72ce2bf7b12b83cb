"""`Deployment`: the plugins of a `TestWorld`, which each new worker gets with new globals."""

from __future__ import annotations

import warnings
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path

from connserver.config.plugin_manifest import Manifest, read_manifest
from connserver.errors import PluginLoadError
from connserver.plugin import Plugin
from connserver.plugin.imports.packages import preferring
from connserver.plugin.imports.snapshot import GlobalsSnapshot
from partition.declared.plugin_table import PluginTable
from partition.loading.assembly import assemble
from partition.loading.loader import load_manifest, packages_of
from partition.testing.shared_package import SharedPackage, latest

Source = str | Path | Plugin
"""A plugin to load: the path of its directory, or the `Plugin` itself."""

MAX_REMEMBERED = 32
"""Bounds the memory of a test suite that writes a plugin for each test."""


class Deployment:
    """One version of each plugin. `table` and `packages` are those of the latest import.

    A `Plugin` instance was imported by the test, and keeps its globals. Where a version lacks the
    migrations of the `replaced` one, it gets them backwards.
    """

    def __init__(
        self, sources: Iterable[Source], replaced: Deployment | None = None, *, is_rollback: bool = False
    ) -> None:
        self.is_rollback = is_rollback
        self._rolled_back: list[Plugin] = []
        """The versions that a rollback has replaced. Their migrations take precedence over other sources."""
        if replaced is not None and is_rollback:
            self._rolled_back = replaced._plugins
        elif replaced is not None:  # the versions of an earlier rollback stay while their migrations are used
            self._rolled_back = [*filter(replaced.table.uses_migrations_of, replaced._rolled_back)]
        self._earlier_sources: list[Plugin] = replaced._migration_sources() if replaced else []
        """The replaced versions whose migrations may be needed backwards, oldest first."""
        listed = [each if isinstance(each, Plugin) else read_manifest(Path(each)) for each in sources]
        self._manifests = {each.name: each for each in listed if isinstance(each, Manifest)}
        self._snapshots: dict[str, GlobalsSnapshot] = {}
        """By plugin, its globals right after the import."""
        self._imports: dict[str, SharedPackage] = {}
        self._load(listed)

    def _migration_sources(self) -> list[Plugin]:
        return [
            *filter(self.table.uses_migrations_of, self._earlier_sources + self._rolled_back),
            *self._plugins,
        ]

    def fresh_table(self) -> PluginTable:
        """Return a table whose globals are as a new worker's. Only changed plugins are imported again."""
        changed = {}
        for name, snapshot in self._snapshots.items():
            package = self._imports.get(name)
            if package and package.reusable(set()) is None:
                package.journal.undo()
            elif snapshot.has_changed() and self._manifests[name].folder.exists():  # it may be temporary
                changed[name] = self._manifests[name]
        if changed:
            with warnings.catch_warnings(action="ignore"):  # the first import has issued them
                self._load([changed.get(plugin.name, plugin) for plugin in self._plugins])
        return self.table

    def _load(self, sources: list[Plugin | Manifest]) -> None:
        self._plugins = [each if isinstance(each, Plugin) else self._import(each) for each in sources]
        self.packages = packages_of(self._plugins)
        own = {str(migration) for plugin in self._plugins for migration in plugin.type_migrations}
        self._earlier_sources = [
            each
            for each in self._earlier_sources
            if not own.issuperset(map(str, each.type_migrations)) or each.migrations
        ]
        with preferring(self.packages), ExitStack() as stack:
            for package in self._imports.values():  # `assemble` completes their classes
                stack.enter_context(package.journal.recording(False))
            self.table = assemble(self._plugins, self._rolled_back, earlier_sources=self._earlier_sources)
        for source, plugin in zip(sources, self._plugins, strict=True):
            if plugin is not source and plugin.package is not None:
                plugin.package.activate()
                self._snapshots[plugin.name] = GlobalsSnapshot(plugin.package)

    def _import(self, manifest: Manifest) -> Plugin:
        """Import a plugin, reusing the modules of its previous import that the test shares."""
        folder = manifest.folder.resolve()
        running = self._imports.get(manifest.name)
        previous = running or latest.get(folder)
        if previous is None or previous.plugin_name != manifest.name:
            previous = SharedPackage(manifest.name, folder, {})
        outdated = set() if running else previous.outdated()
        # None means that the whole previous import is reused; a list names the modules to take over.
        kept = previous.reusable(outdated)

        def package_for(manifest: Manifest) -> SharedPackage:
            if kept is None:
                return previous
            package = SharedPackage(manifest.name, manifest.folder, manifest.code)
            package.take_over(previous, kept or [])
            return package

        if previous.held:
            previous.journal.undo()
        try:
            plugin = load_manifest(manifest, package_for)
        except PluginLoadError:
            if outdated or kept is None or not previous.modules:
                raise
            # Some imports work only once in a process, such as one that registers a Prometheus metric.
            previous.journal.undo()
            plugin = load_manifest(manifest, lambda _: previous)
        if isinstance(plugin.package, SharedPackage):
            latest.pop(folder, None)
            self._imports[manifest.name] = latest[folder] = plugin.package
            for unused in [path for path, each in latest.items() if not each.held][:-MAX_REMEMBERED]:
                del latest[unused]
        return plugin

    def running(self) -> ExitStack:
        """Return a context in which changes to globals are this world's, and not the test's."""
        stack = ExitStack()
        for package in self.packages:
            if isinstance(package, SharedPackage) and not package.journal.is_recording:
                stack.enter_context(package.journal.recording())
        return stack
