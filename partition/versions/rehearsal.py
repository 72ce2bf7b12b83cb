"""Tries an update of all plugins on a group's archived objects, outside its worker."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from msgspec import Struct

from connserver.config import ClusterConfig, is_one_machine
from connserver.config.active_settings import active_config
from connserver.config.plugin_manifest import read_manifest
from connserver.errors import PluginLoadError
from connserver.limits import PLUGIN_CODE_SLOTS
from connserver.plugin.impacts import Impact
from connserver.plugin.package import pack
from connserver.plugin.reset_fields import ResetField
from partition.archive.sql import Snapshot
from partition.declared.plugin_table import PluginTable
from partition.objects.store import Store
from partition.objects.tables.bulk_load import BulkLoad
from partition.versions.compatibility.declarations import Declarations, declarations_of
from partition.versions.dry_load import lacks_migrations, needed_features
from partition.versions.loading import DEFAULT_HANDLER_TIMEOUT_MS, PluginLoader
from partition.versions.plugin_set import (
    CODE_LOCAL,
    PLUGIN_SET_LOCAL,
    PluginSet,
    Version,
    read_code,
    read_plugin_set,
)
from partition.versions.repairs import check_offline, refuse_unattended, with_folders
from partition.versions.staging import StagingFolder

Probe = Callable[[Sequence[Path]], bool]
"""Returns whether another Python environment can load the plugins in these folders."""


class Findings(Struct, kw_only=True):
    """The result for all groups.

    * `stored_loads`: the plugins in the cluster's state can be imported.
    * `level`: the feature level that the new plugins need.
    * `lacks_migration_source`: a version whose migrations they may need cannot be imported.
    * `refusal`: why they cannot run on the game data, whatever the operator allows.
    * `start_refusal`: why workers would not load them as their last resort.
    """

    stored_loads: bool = True
    level: int = 0
    lacks_migration_source: bool = False
    refusal: str = ""
    start_refusal: str = ""
    impacts: list[Impact] = []
    resets: list[ResetField] = []


class Rehearser:
    """Adds one group after another to its `findings`. Code is unpacked in `folder`.

    `config` is the new configuration, whose files will move to the directory `game`. With `probe`, the only
    question is whether the stored plugins pass it.
    """

    def __init__(self, config: ClusterConfig, game: Path, folder: Path, probe: Probe | None = None) -> None:
        self.findings = Findings()
        self._config = config
        self._game = game
        self._probe = probe
        self._loader = PluginLoader(StagingFolder(folder), {}, blocked=self._config.local.blocked_plugin)
        self._code: dict[str, bytes] = {}
        self._probed: set[tuple[Path, ...]] = set()

    def add(self, group: int, snapshot: Snapshot) -> None:
        """Try the update on a group. Its objects are read only if its plugins change."""
        store = Store()
        store.load(snapshot.system_objects(PLUGIN_SET_LOCAL, CODE_LOCAL + PLUGIN_CODE_SLOTS))
        if (stored := read_plugin_set(store, snapshot.first_partition)) is None:
            return
        self._code |= read_code(store)
        if self._probe is not None:
            self._run_probe(self._probe, stored)
            return
        running = PluginTable()
        old = Declarations.unpack(stored.declarations)
        try:
            running = self._loader.load(stored, self._code).table
            old = declarations_of(running).with_history(old)
        except PluginLoadError:
            self.findings.stored_loads = False
        try:
            self._check(group, snapshot, stored, running, old)
        except PluginLoadError as error:
            self.findings.refusal = str(error)

    def _run_probe(self, probe: Probe, stored: PluginSet) -> None:
        copies = [copy for pair in self._loader.staged(stored, self._code) for copy in pair if copy]
        copies += self._loader.staged_earlier_sources(stored, self._code)
        if (folders := tuple(copy.manifest.folder for copy in copies)) not in self._probed:
            self._probed.add(folders)
            self.findings.stored_loads &= probe(folders)

    def _check(
        self, group: int, snapshot: Snapshot, stored: PluginSet, running: PluginTable, old: Declarations
    ) -> None:
        findings = self.findings
        loader = self._loader
        code = self._code
        configured = {read_manifest(each.path, built=False).name: each for each in self._config.plugins}
        folders = {name: each.path for name, each in configured.items() if each.in_group(group)}
        kept = stored
        for plugin in stored.plugins:
            # A plugin that an operator has attached from another directory is not the deployment's to detach.
            is_deployed = plugin.name in configured or Path(plugin.chosen.folder).is_relative_to(self._game)
            if is_deployed and plugin.name not in folders:
                kept = kept.detached(plugin.name)
        loadable = loader.without_unloadable_sources(kept, code)
        if loadable != kept:
            findings.lacks_migration_source = True
        wanted = with_folders(self._with_attached(kept, folders), folders, loader, code, old)
        table = loader.load(wanted, code).table
        if wanted == kept:
            return
        for level, _ in needed_features(table).values():
            findings.level = max(findings.level, level)
        if not findings.stored_loads and lacks_migrations(old, table):
            findings.lacks_migration_source = True  # the running version would be that source
        load = BulkLoad()
        for _ in snapshot.read_into(load):
            pass
        store = load.finish()
        # If the files are those of the previous version, `deploy` rolls back instead of reloading.
        known = {each.digest for plugin in kept.plugins for each in (plugin.chosen, plugin.previous) if each}
        is_rollback = all(plugin.chosen.digest in known for plugin in wanted.plugins)
        result = check_offline(store, stored, running, old, table, is_rollback=is_rollback)
        findings.impacts += result.impacts
        findings.resets += result.resets
        if not findings.stored_loads:
            self._check_start(kept, store)

    def _with_attached(self, plugin_set: PluginSet, folders: dict[str, Path]) -> PluginSet:
        for name, folder in folders.items():
            if plugin_set.find(name) is None:
                package = pack(folder)
                self._code[package.digest] = package.data
                version = Version("", package.digest, str(folder))
                plugin_set = plugin_set.attached(name, version, DEFAULT_HANDLER_TIMEOUT_MS)
        return plugin_set

    def _check_start(self, kept: PluginSet, store: Store) -> None:
        """The last resort attaches no plugin, and reads each from the directory that it had before."""
        folders = {each.name: Path(each.chosen.folder) for each in kept.plugins}
        for name, folder in folders.items():
            if folder.is_relative_to(self._game):
                folders[name] = self._config.file.parent / folder.relative_to(self._game)
        try:
            old = Declarations.unpack(kept.declarations)
            repaired = with_folders(kept, folders, self._loader, self._code, old)
            table = self._loader.load(repaired, self._code).table
            # Several machines start with the active settings, whatever their files say.
            at_start = self._config if is_one_machine(self._config.nodes) else active_config(self._config)
            if at_start.auth.provider == "plugin":
                table.require_login()
            refuse_unattended(repaired, table, store)
        except PluginLoadError as error:
            self.findings.start_refusal = str(error)
