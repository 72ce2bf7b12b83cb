"""Tries plugins on a group's archived objects, outside its worker: the stored ones, and an update of all."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cache, partial
from pathlib import Path

from msgspec import Struct

from connserver.cluster.findings import Finding
from connserver.config import ClusterConfig, is_one_machine
from connserver.config.active_settings import active_config
from connserver.config.plugin_manifest import read_manifest
from connserver.errors import PluginLoadError
from connserver.limits import PLUGIN_CODE_SLOTS
from connserver.plugin.package import pack
from connserver.system import IMPORT_TIME_FACTOR
from partition.archive.sql import Snapshot
from partition.declared.plugin_table import PluginTable
from partition.loading.changed_rules import broken_sign_ins, client_notes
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
from partition.versions.repairs import (
    check_offline,
    check_repaired,
    check_start,
    declarations_before,
    with_folders,
)
from partition.versions.staging import StagingFolder

IMPORT_TIMEOUT_S = 60 * IMPORT_TIME_FACTOR

Probe = Callable[[Sequence[Path]], bool]
"""Returns whether another Python environment can load the plugins in these folders."""


class Findings(Struct, kw_only=True):
    """The result for all groups.

    * `stored_loads`: the plugins in the cluster's state can be loaded. `stored_refusals` may say why not.
    * `new_loads`: so can the new ones, whatever the game data.
    * `has_plugins`: the cluster's state has any. `has_login_handler`: one of them has `@plugin.login`.
    * `notes`: what this release changes for the clients of the stored plugins.
    * `level`: the feature level that the new plugins need.
    * `lacks_migration_source`: a version whose migrations they may need cannot be imported.
    * `refusal`: why they cannot run on the game data, whatever the operator allows.
    * `start_refusal`: why workers would not load them as their last resort.
    * `loaded_folders`: those that workers would load instead of a backup's plugins; see `backup_start`.
    * `of_data`: what the plugins would do to the game data, group by group.
    """

    stored_loads: bool = True
    has_plugins: bool = False
    has_login_handler: bool = False
    notes: list[str] = []
    stored_refusals: list[str] = []
    new_loads: bool = True
    level: int = 0
    lacks_migration_source: bool = False
    refusal: str = ""
    start_refusal: str = ""
    loaded_folders: list[str] = []
    of_data: list[Finding] = []


class Rehearser:
    """Adds one group after another to its `findings`. Code is unpacked in `folder`.

    `config` is the new configuration, whose files will move to the directory `game`. Without `game`, only
    the stored plugins are tried. With `probe`, the only question is whether they pass it. With `is_upgrade`,
    they must also read the objects as the release that stored them did.
    """

    def __init__(
        self,
        config: ClusterConfig,
        game: Path | None,
        folder: Path,
        probe: Probe | None = None,
        *,
        is_upgrade: bool = False,
    ) -> None:
        self.findings = Findings()
        self._config = config
        self._game = game
        self._probe = probe
        self._is_upgrade = is_upgrade
        self._loader = PluginLoader(
            StagingFolder(folder), {}, blocked=config.local.blocked_plugin, watch_import=watch_import
        )
        self._code: dict[str, bytes] = {}
        self._probed: set[tuple[Path, ...]] = set()

    def add(self, group: int, snapshot: Snapshot) -> None:
        """Try the update on a group. Its objects are read only if its plugins or their rules change."""
        store = Store()
        store.load(snapshot.system_objects(PLUGIN_SET_LOCAL, CODE_LOCAL + PLUGIN_CODE_SLOTS))
        if (stored := read_plugin_set(store, snapshot.first_partition)) is None:
            return
        self._code |= read_code(store)
        if self._probe is not None:
            self._run_probe(self._probe, stored)
            return
        objects = cache(partial(_read_objects, snapshot))
        running = self._load_stored(stored)
        self.findings.has_plugins |= bool(stored.plugins)
        if running is not None:
            self.findings.has_login_handler |= running.login is not None
            self.findings.notes = list(client_notes(running, stored.chosen_levels))
            if self._is_upgrade and (web := self._config.gateway.files):
                self.findings.of_data += broken_sign_ins(running, stored.chosen_levels, web)
        try:
            if running is not None and self._is_upgrade:
                # The code is the same, so any difference comes from this release or its libraries.
                old = Declarations.unpack(stored.declarations)
                self.findings.of_data += check_start(objects(), stored, running, old).findings
            if self._game is not None:
                self._check(group, objects, stored, running, self._game)
        except PluginLoadError as error:
            self.findings.refusal = str(error)

    def _load_stored(self, stored: PluginSet) -> PluginTable | None:
        findings = self.findings
        try:
            return self._loader.load(stored, self._code).table
        except PluginLoadError as error:
            findings.stored_loads = False
            for text in (str(error), *_edited_folders(stored)):
                if text not in findings.stored_refusals:
                    findings.stored_refusals.append(text)
            return None

    def _run_probe(self, probe: Probe, stored: PluginSet) -> None:
        copies = [copy for pair in self._loader.staged(stored, self._code) for copy in pair if copy]
        copies += self._loader.staged_earlier_sources(stored, self._code)
        if (folders := tuple(copy.manifest.folder for copy in copies)) not in self._probed:
            self._probed.add(folders)
            self.findings.stored_loads &= probe(folders)

    def _check(
        self,
        group: int,
        objects: Callable[[], Store],
        stored: PluginSet,
        running: PluginTable | None,
        game: Path,
    ) -> None:
        old = Declarations.unpack(stored.declarations)
        if running is not None:
            old = declarations_of(running).with_history(old)
        findings = self.findings
        loader = self._loader
        code = self._code
        configured = {read_manifest(each.path, built=False).name: each for each in self._config.plugins}
        folders = {name: each.path for name, each in configured.items() if each.in_group(group)}
        kept = stored
        for plugin in stored.plugins:
            # A plugin that an operator has attached from another directory is not the deployment's to detach.
            is_deployed = plugin.name in configured or Path(plugin.chosen.folder).is_relative_to(game)
            if is_deployed and plugin.name not in folders:
                kept = kept.detached(plugin.name)
        loadable = loader.without_unloadable_sources(kept, code)
        if loadable != kept:
            findings.lacks_migration_source = True
        attached = self._with_attached(kept, folders)
        try:
            wanted = with_folders(attached, folders, loader, code, old, is_reload=running is not None)
            table = loader.load(wanted, code).table
        except PluginLoadError:
            findings.new_loads = findings.lacks_migration_source  # then that version may be the cause
            raise
        if wanted == kept:
            return
        for level, _ in needed_features(table).values():
            findings.level = max(findings.level, level)
        if not findings.stored_loads and lacks_migrations(old, table):
            findings.lacks_migration_source = True  # the running version would be that source
        # If the files are those of the previous version, `deploy` rolls back instead of reloading.
        known = {each.digest for plugin in kept.plugins for each in (plugin.chosen, plugin.previous) if each}
        is_rollback = all(plugin.chosen.digest in known for plugin in wanted.plugins)
        running = running or PluginTable()
        findings.of_data += check_offline(objects(), stored, running, old, table, is_rollback=is_rollback)
        if not findings.stored_loads:
            self._check_start(kept, objects(), game)

    def _with_attached(self, plugin_set: PluginSet, folders: dict[str, Path]) -> PluginSet:
        for name, folder in folders.items():
            if plugin_set.find(name) is None:
                package = pack(folder)
                self._code[package.digest] = package.data
                version = Version("", package.digest, str(folder))
                plugin_set = plugin_set.attached(name, version, DEFAULT_HANDLER_TIMEOUT_MS)
        return plugin_set

    def _check_start(self, kept: PluginSet, store: Store, game: Path) -> None:
        """The last resort attaches no plugin, and reads each from the directory that it had before."""
        folders = {each.name: Path(each.chosen.folder) for each in kept.plugins}
        for name, folder in folders.items():
            if folder.is_relative_to(game):
                folders[name] = self._config.file.parent / folder.relative_to(game)
        try:
            old = declarations_before(kept, self._loader, self._code)
            repaired = with_folders(kept, folders, self._loader, self._code, old)
            table = self._loader.load(repaired, self._code).table
            # Several machines start with the active settings, whatever their files say.
            at_start = self._config if is_one_machine(self._config.nodes) else active_config(self._config)
            if at_start.auth.provider == "plugin":
                table.require_login()
            check_repaired(repaired, table, store, old)
        except PluginLoadError as error:
            self.findings.start_refusal = str(error)


def _edited_folders(stored: PluginSet) -> Iterator[str]:
    for version in (plugin.chosen for plugin in stored.plugins):
        with suppress(OSError, PluginLoadError):
            if pack(Path(version.folder)).digest != version.digest:
                yield f"{version.folder} has changed since it was loaded, so it may only need a reload."


@contextmanager
def watch_import(name: str) -> Iterator[None]:
    """End the process if an import hangs. Its last output names the plugin, also if that ends it."""

    def give_up() -> None:
        print(f"plugin {name} was not imported within {IMPORT_TIMEOUT_S:g} s", file=sys.stderr, flush=True)
        os._exit(1)

    print(f"importing plugin {name}", file=sys.stderr, flush=True)
    timer = threading.Timer(IMPORT_TIMEOUT_S, give_up)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        print("checking the game data", file=sys.stderr, flush=True)


def _read_objects(snapshot: Snapshot) -> Store:
    load = BulkLoad()
    for _ in snapshot.read_into(load):
        pass
    return load.finish()
