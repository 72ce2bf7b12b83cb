"""Decides which plugins a worker runs: loads its group's plugin set, and carries out changes to it.

The plugin set is part of the group's state; cluster.toml applies only until a group has stored one. A change
is tested in a separate process (`plan`), loaded alongside the running plugins by one replica after another
(`prepare`), and activated between two calls (`switch`). A worker that cannot load its group's plugin set
reports the error and does not become primary.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from msgspec.structs import asdict, replace

from connserver import system
from connserver.cluster.admin_api.plugins import (
    ATTACHED,
    MAX_FOLDER_CHARS,
    GroupPlugins,
    PluginChanged,
    PluginRow,
)
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import Image
from connserver.config import ClusterConfig
from connserver.config.plugin_manifest import check_needs
from connserver.errors import TRY_AGAIN, PluginLoadError, Retryable
from connserver.plugin.package import pack
from connserver.protocol.ids import Groups
from connserver.protocol.records import convert
from partition.declared.plugin_table import PluginTable
from partition.kernel.system_objects import SystemObjects
from partition.objects.groups import known_groups
from partition.objects.store import Store
from partition.objects.tables.image_tables import ImageSnapshot
from partition.versions import dry_run
from partition.versions.compatibility.declarations import Declarations, declarations_of
from partition.versions.compatibility.fixed_options import remember_options
from partition.versions.compatibility.scan import Item, Scope
from partition.versions.compatibility.stored_data import StoredData, stored_data
from partition.versions.dry_load import Load, MemoryBudget
from partition.versions.impact.detached_worlds import remember_detached_worlds
from partition.versions.loading import (
    DEFAULT_HANDLER_TIMEOUT_MS,
    LoadedPlugins,
    PluginLoader,
    no_plugins,
)
from partition.versions.planning import PlanInput, PlannedChange, PluginChange
from partition.versions.plugin_set import (
    PLUGIN_SET_KIND,
    AttachedPlugin,
    PluginSet,
    Version,
    plugin_set_oid,
    read_code,
    read_plugin_set,
    write_plugin_set,
)
from partition.versions.repairs import check_repaired, with_folders
from partition.versions.staging import StagedPlugin, StagingFolder, with_source_paths


class VersionManager:
    """The plugins of one worker.

    `problem` says why the group's plugin set cannot be loaded, and is "" if it can. `configured` lists the
    folder and the time limit in milliseconds of each plugin in cluster.toml.
    """

    def __init__(
        self, group: int, initial_groups: Groups, loader: PluginLoader, configured: Sequence[tuple[Path, int]]
    ) -> None:
        self._current = self._placeholder = no_plugins()
        self.problem = ""
        self._group = group
        self._initial_groups = initial_groups
        self._loader = loader
        self._configured = configured
        self._configured_set: PluginSet | None = None
        self._configured_code: dict[str, bytes] = {}
        self._requested: PluginSet | None = None
        """The plugin set of the latest call of `load`."""
        self._last_image: Image | None = None
        self._unloadable: PluginSet | None = None
        """The stored plugin set, if no node can load it and the plugins' folders are used instead."""
        self._repaired_code: dict[str, bytes] = {}
        self._planned_digests: frozenset[str] = frozenset()
        self._lock = threading.Lock()
        """Held while plugin code is copied, imported or deleted, which several threads do."""

    @property
    def current(self) -> LoadedPlugins:
        """The plugins that run, or would run if the worker were primary."""
        return self._current

    @current.setter
    def current(self, loaded: LoadedPlugins) -> None:
        self._current = loaded
        self._loader.activate(loaded)

    def expire_globals(self) -> bool:
        """Record that another worker has taken over, and return whether `reset_globals` has to import."""
        return self._loader.expire()

    def reset_globals(self, store: Store) -> bool:
        """Import the plugins again whose globals have changed, and return whether there were any.

        Raises PluginLoadError. Call it on a former primary, in the thread in which handlers run.
        """
        if not self._loader.expire():
            return False
        with self._lock, system.first_oom_victim():
            self._loader.expire()  # a thread may have loaded another plugin set before releasing the lock
            self.current = self._loader.load(self.current.plugin_set, read_code(store))
        return True

    # --- the plugins of cluster.toml ---

    def _load_configured(self) -> LoadedPlugins:
        """Load the plugins of cluster.toml, with which a new group starts.

        Only a group without a stored plugin set reads these folders. Later they may contain anything, such as
        the version that has just ended this worker's predecessor.
        """
        if self._configured_set is None:
            try:
                self._configured_set = self._read_configured()
            except OSError as error:
                raise PluginLoadError(str(error)) from None
        return self._loader.load(self._configured_set, self._configured_code, running=False)

    def _read_configured(self) -> PluginSet:
        plugin_set = PluginSet()
        for path, timeout_ms in self._configured:
            folder = path.resolve()
            package = pack(folder)
            copy = self._loader.stage(package.data, str(folder))
            version = Version(copy.manifest.version, package.digest, str(folder))
            plugin_set = plugin_set.attached(copy.manifest.name, version, timeout_ms)
            self._configured_code[package.digest] = package.data
        return PluginSet(0, plugin_set.plugins)

    @property
    def configuration_failed(self) -> bool:
        """Whether the plugins that failed to load come from cluster.toml, not from a stored plugin set."""
        return bool(self.problem) and self._requested is None

    # --- the stored plugin set ---

    def plugin_set_changed(self, store: Store) -> bool:
        """Whether the stored plugin set has changed since the last call."""
        image = self._plugin_set_image(store)
        if image == self._last_image:
            return False
        self._last_image = image
        return True

    def _first_partition(self, store: Store) -> int:
        """The partition in which the group stores its plugin set."""
        return known_groups(store, self._initial_groups).firsts[self._group]

    def _plugin_set_image(self, store: Store) -> Image | None:
        return store.image(plugin_set_oid(self._first_partition(store)))

    def stored_plugin_set(self, store: Store) -> tuple[PluginSet | None, dict[str, bytes]]:
        """Return the arguments for `load`: the stored plugin set and, unless it is loaded, its code."""
        plugin_set = read_plugin_set(store, self._first_partition(store))
        loaded = plugin_set is None or self._has_loaded(plugin_set)
        return plugin_set, {} if loaded else read_code(store)

    def _has_loaded(self, plugin_set: PluginSet) -> bool:
        # An empty set needs a table too, which the placeholder of a starting worker does not provide.
        loaded = self.current.plugin_set
        is_same = (plugin_set.plugins, plugin_set.legacy) == (loaded.plugins, loaded.legacy)
        return self.current is not self._placeholder and is_same

    def load_from(self, store: Store, *, last_resort: bool = False) -> None:
        """Load the stored plugin set, or set `problem` and raise PluginLoadError.

        `last_resort` says that no node can load the set. The group then has no primary, so no command can
        change the set. The current content of the plugins' folders is loaded instead, in case an operator has
        repaired it.
        """
        self._last_image = self._plugin_set_image(store)
        plugin_set, code = self.stored_plugin_set(store)
        if plugin_set is not None and plugin_set == self._unloadable:
            return
        if plugin_set == self.current.plugin_set and not self.problem:
            return  # without the lock, so that a promotion does not wait for the import of a new version
        try:
            self.load(plugin_set, code)
        except PluginLoadError:
            if plugin_set is None or not last_resort:
                raise
            self._repaired_code = read_code(store)
            self.load(self._repaired(plugin_set, self._repaired_code, store), self._repaired_code)
            self._unloadable = plugin_set

    def _repaired(self, plugin_set: PluginSet, code: dict[str, bytes], store: Store) -> PluginSet:
        folders = {plugin.name: Path(plugin.chosen.folder) for plugin in plugin_set.plugins}
        old = Declarations.unpack(plugin_set.declarations)
        with self._lock:
            try:
                repaired = with_folders(plugin_set, folders, self._loader, code, old)
                return check_repaired(repaired, self._loader.load(repaired, code).table, store)
            except PluginLoadError as error:
                self.problem = str(error)
                raise

    def deferred_load(self, store: Store) -> Callable[[], None]:
        """Return a `load` of the stored plugin set for a thread. It does nothing once a newer set is known.

        A worker that replays several changes starts a thread for each. They can get the lock in any order,
        and even after a promotion has loaded the last set.
        """
        image = self._last_image = self._plugin_set_image(store)
        plugin_set, code = self.stored_plugin_set(store)
        return lambda: self.load(plugin_set, code, is_outdated=lambda: self._last_image != image)

    def load(
        self,
        plugin_set: PluginSet | None,
        code: Mapping[str, bytes],
        is_outdated: Callable[[], bool] = lambda: False,
    ) -> None:
        """Make this plugin set `current`, or the plugins of cluster.toml if it is None.

        On failure, sets `problem` and raises PluginLoadError. Blocks: call it in a thread.
        """
        with self._lock:
            if is_outdated():
                return
            self._requested = plugin_set
            try:
                if plugin_set is None:
                    if self.problem or self.current.plugin_set != self._configured_set:
                        self.current = self._load_configured()
                elif not self._has_loaded(plugin_set):
                    self.current = self._loader.load(plugin_set, code)
                    self._loader.drop_unused(plugin_set.digests | self._planned_digests)
                else:
                    self.current = replace(self.current, plugin_set=plugin_set)
                    self.current.table.kinds.once_sensitive = plugin_set.once_sensitive
            except PluginLoadError as error:
                self.problem = str(error)
                raise
            self.problem = ""

    def store_plugin_set(self, store: Store, objects: SystemObjects) -> None:
        """Store the loaded plugins in this turn, if the group's plugin set is missing, unloadable or old."""
        stored = read_plugin_set(store, self._first_partition(store))
        if stored is not None and stored == self._unloadable:
            self._write_plugin_set(self.current, self._repaired_code, store, objects)
        elif stored is not None and stored.legacy is None:
            # Now, because finishing the upgrade or changing a plugin removes the evidence.
            self.current = self.current.with_legacy_recorded()
            oid = plugin_set_oid(self._first_partition(store))
            objects.write(
                oid, PLUGIN_SET_KIND, replace(stored, legacy=self.current.plugin_set.legacy).fields()
            )
            self._last_image = self._plugin_set_image(store)
        if stored is None:
            # Objects without a plugin set were stored by versions of which nothing is known.
            declarations = b"" if store.counts() else declarations_of(self.current.table).packed()
            plugin_set = PluginSet(1, self.current.plugin_set.plugins, declarations=declarations)
            first = replace(self.current, plugin_set=plugin_set)
            self._write_plugin_set(first, self._configured_code, store, objects)

    def _write_plugin_set(
        self, loaded: LoadedPlugins, code: Mapping[str, bytes], store: Store, objects: SystemObjects
    ) -> None:
        """Make these plugins `current`, and store their plugin set with their fixed options."""
        loaded = loaded.with_legacy_recorded()
        # A plugin set written by an earlier release lacks the options of the plugins that ran until now.
        remembered = remember_options(loaded.plugin_set.fixed, self.current.table)
        remembered = remember_detached_worlds(remembered, self.current.table, loaded.table)
        plugin_set = replace(loaded.plugin_set, fixed=remember_options(remembered, loaded.table))
        write_plugin_set(objects, self._first_partition(store), plugin_set, code)
        self.current = replace(loaded, plugin_set=plugin_set)
        self._last_image = self._plugin_set_image(store)

    # --- changes by operators ---

    def plan_input(self, store: Store, *, with_objects: bool = True) -> PlanInput:
        """Collect what `plan` needs from the store."""
        stored_set = read_plugin_set(store, self._first_partition(store))
        return PlanInput(
            stored_set or self.current.plugin_set,
            read_code(store) if stored_set else dict(self._configured_code),
            stored_data(
                store, self.current.table, remembered=stored_set.fixed if stored_set else {}, now=time.time()
            ),
            store.snapshot() if with_objects else ImageSnapshot(),
        )

    def plan(
        self,
        change: PluginChange,
        group: PlanInput,
        read: Callable[[Scope], Iterable[list[Item]]],
        spare: int | None = None,
        level: Callable[[], int] = lambda: KNOWN,
    ) -> PlannedChange:
        """Compute a change and test it in a separate process, where new code may use `spare` bytes.

        `read` yields the values to test. Raises PluginLoadError if the change is refused. Blocks: call it in
        a thread.
        """
        plan, running = self.untested_plan(change, group.plugin_set, group.code), self.current
        old = declarations_of(running.table).with_history(Declarations.unpack(group.plugin_set.declarations))
        plan = replace(plan, old=old)
        can_revert = change.action == "reload"
        while True:
            with self._lock:
                copies = self._loader.staged(plan.plugin_set, plan.code)
                request = self._load_request(plan, copies, group.stored, spare)
            request = replace(request, can_revert=can_revert, is_rollback=plan.is_rollback)
            with dry_run.separate_process() as exchange:
                run = dry_run.DryRun(exchange, copies)
                if (loaded := run.load(request)) is None:
                    plan, can_revert = replace(plan, plugin_set=plan.plugin_set.reverting(plan.name)), False
                    continue
                needed, feature = loaded.features.get(plan.name, (0, ""))
                if level() < needed:
                    raise PluginLoadError(
                        f"{feature}, which the previous release cannot do; "
                        "run `cs-cluster upgrade --finish` first"
                    )
                result = run.scan(read(loaded.scope))
            warnings = [
                *(with_source_paths(text, copies) for text in loaded.warnings),
                *result.warnings,
                *running.legacy_notes(loaded.differences),
                *self._loader.library_warnings(copies),
            ]
            return plan.checked(loaded, replace(result, warnings=warnings), running.table, group)

    def _load_request(
        self,
        plan: PlannedChange,
        copies: list[tuple[StagedPlugin, StagedPlugin | None]],
        stored: StoredData,
        spare: int | None,
    ) -> Load:
        check_needs(copy.manifest for copy, _ in copies)
        loader = self._loader
        return Load(
            plugins=[str(copy.manifest.folder) for copy, _ in copies],
            newer=[str(newer.manifest.folder) for _, newer in copies if newer is not None],
            earlier_sources=[
                str(each.manifest.folder)
                for each in loader.staged_earlier_sources(plan.plugin_set, plan.code)
            ],
            stored=stored,
            old=plan.old,
            changed=plan.name,
            needs_login=loader.needs_login,
            running=[
                each.name for each in plan.plugin_set.plugins if each.chosen.digest in plan.before.digests
            ],
            legacy=plan.plugin_set.legacy_names,
            budget=None
            if spare is None
            else MemoryBudget(spare, [*loader.libraries], loader.imported_folders()),
        )

    def untested_plan(self, change: PluginChange, before: PluginSet, code: dict[str, bytes]) -> PlannedChange:
        """Compute a change without running its code, or raise PluginLoadError. Call it in a thread."""
        if change.revision is not None and change.revision > before.revision:
            raise Retryable(f"this replica has not applied the last plugin change yet: {TRY_AGAIN}")
        if change.revision is not None and change.revision != before.revision:
            raise PluginLoadError(
                f"the plugins were changed by another command (revision {before.revision}, expected "
                f"{change.revision}); check `cs-cluster plugin list` and try again"
            )
        with self._lock:  # otherwise `load` could delete the new copy before its digest is recorded
            name, after = self._apply(change, before, code)
            sensitive = self.current.table.kinds.sensitive_fields()
            after = replace(after, once_sensitive=before.once_sensitive | sensitive)
            self._planned_digests = frozenset(after.digests)
        return PlannedChange(before, after, code, name, is_rollback=change.action == "rollback")

    def _apply(
        self, change: PluginChange, before: PluginSet, code: dict[str, bytes]
    ) -> tuple[str, PluginSet]:
        """Return the name of the changed plugin and the new plugin set. New code is added to `code`."""
        if change.action == "detach":
            return change.name, before.detached(change.name)
        if change.action == "rollback":
            return change.name, before.rolled_back(change.name)
        if not change.code:
            return change.name, before.reverting(change.name)
        copy = self._loader.stage(change.code, change.folder)
        manifest = copy.manifest
        code[copy.digest] = change.code
        version = Version(manifest.version, copy.digest, change.folder)
        if change.action == "attach":
            timeout_ms = change.timeout_ms or DEFAULT_HANDLER_TIMEOUT_MS
            return manifest.name, before.attached(manifest.name, version, timeout_ms)
        if change.action == "announce":
            return manifest.name, before.reverting(manifest.name, version)
        if manifest.name != change.name:
            raise PluginLoadError(f"{change.folder} contains plugin {manifest.name}, not {change.name}")
        return change.name, before.reloaded(change.name, version, change.timeout_ms)

    def prepare(self, plan: PlannedChange) -> LoadedPlugins:
        """Load the new plugins alongside the running ones, or raise PluginLoadError. Call it in a thread."""
        with self._lock, system.first_oom_victim():
            return self._loader.load(plan.plugin_set, plan.code)

    def switch(
        self, plan: PlannedChange, new: LoadedPlugins, store: Store, objects: SystemObjects
    ) -> PluginChanged:
        """Store the new plugin set in this turn, just before the dispatcher starts to use it.

        Returns the result of the operator's command.
        """
        routes = new.table.http_routes.items()
        result = PluginChanged(
            **asdict(plan.describe()),
            way_back=missing_migration(self.current.table, new.table, plan.name),
            paths=[" ".join(place) for place, route in routes if route.run.plugin == plan.name],
        )
        self._write_plugin_set(new, plan.code, store, objects)
        self.problem = ""
        return result

    def keep_for_jobs(self, folders: Collection[str]) -> None:
        """Keep the versions in this changing collection, whose jobs may yet read their files."""
        self._loader.job_folders = folders

    def drop_unused(self) -> None:
        """Unload the versions that the plugin set does not use. No change may be in planning."""
        self._planned_digests = frozenset()
        with self._lock:
            self._loader.drop_unused(self.current.plugin_set.digests)

    # --- for operators ---

    def describe(self, store: Store | None, *, is_changing: bool = False, rewriting: int = 0) -> GroupPlugins:
        """Describe the current plugin set. `store` is None while the group's state is loading."""
        return GroupPlugins(
            revision=self.current.plugin_set.revision,
            plugins=convert(self.describe_plugins(), list[PluginRow]),
            fixed_kinds=[] if store is None else self.fixed_kinds(store),
            is_changing=is_changing,
            rewriting=rewriting,
            warnings=[self._with_source_folders(text) for text in self.current.table.warnings],
            legacy_notes=self.current.legacy_notes(),
        )

    def _with_source_folders(self, text: str) -> str:
        """Replace the folder of this node's copy, with which a warning begins, by the author's folder."""
        for plugin in self.current.plugin_set.plugins:
            _, is_inside, rest = text.partition(f"/{plugin.chosen.digest}/")
            if is_inside:
                return f"{plugin.chosen.folder}/{rest}"
        return text

    def fixed_kinds(self, store: Store) -> list[str]:
        """The kinds that have fixed options and objects in this group."""
        counts, kinds = store.counts(), self.current.table.kinds.by_name.values()
        return [kind.name for kind in kinds if kind.fixed and any(counts.get(kind.name, {}).values())]

    def describe_plugins(self) -> list[dict[str, Any]]:
        """The rows of `cs-cluster plugin list`. If the plugins cannot be loaded, `state` says why."""
        requested = self._requested if self.problem and self._requested is not None else None
        plugin_set = requested or self.current.plugin_set
        state = f"cannot be loaded: {self.problem}"[:MAX_FOLDER_CHARS] if self.problem else ATTACHED
        libraries = self._loader.library_versions.describe
        return [_describe(plugin, state) | libraries(plugin.chosen.digest) for plugin in plugin_set.plugins]


def new_version_manager(config: ClusterConfig, node_dir: Path, group: int) -> VersionManager:
    """Create the version manager for a group's worker, with the plugins of cluster.toml."""
    configured = [
        (plugin.path, plugin.handler_timeout_ms) for plugin in config.plugins if plugin.in_group(group)
    ]
    # Include all plugins, because a group created by a split inherits the plugins of another group.
    limits_ms = {str(plugin.path.resolve()): plugin.handler_timeout_ms for plugin in config.plugins}
    staging_folder = StagingFolder(node_dir / "plugins" / str(group))
    loader = PluginLoader(
        staging_folder,
        limits_ms,
        needs_login=config.auth.provider == "plugin",
        blocked=config.local.blocked_plugin,
        game_folder=config.file.parent,
        node_dir=node_dir,
    )
    return VersionManager(group, config.groups, loader, configured)


def _describe(plugin: AttachedPlugin, state: str) -> dict[str, Any]:
    previous = plugin.previous
    return {
        "name": plugin.name,
        "version": plugin.chosen.version,
        "digest": plugin.chosen.digest,
        "state": state,
        "previous": previous.version if previous else "",
        "previous_digest": previous.digest if previous else "",
        "folder": plugin.chosen.folder,
    }


def missing_migration(old: PluginTable, new: PluginTable, name: str) -> str:
    """Return the missing down migration that prevents a rollback of this reload, or ""."""
    for kind in old.kinds.by_name.values():
        newer = new.kinds.by_name.get(kind.name)
        if kind.plugin != name or newer is None:
            continue
        for to in range(newer.schema - 1, kind.schema - 1, -1):
            if to not in newer.down and to not in kind.down:
                return f"@plugin.migrate({kind.name!r}, to={to}, down=True) is missing"
    return ""
