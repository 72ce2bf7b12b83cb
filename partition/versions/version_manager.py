"""Decides which plugins a worker runs: loads its group's plugin set, and carries out changes to it.

The plugin set is part of the group's state; cluster.toml applies only until a group has stored one. A change
is tested in a separate process (`plan`), loaded alongside the running plugins by one replica after another
(`prepare`), and activated between two calls (`switch`). A worker that cannot load its group's plugin set
reports the error and does not become primary.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from msgspec import Struct
from msgspec.structs import asdict, replace

from connserver import system
from connserver.cluster.admin_api.plugins import (
    ATTACHED,
    MAX_FOLDER_CHARS,
    ChangePlugin,
    CheckPluginChange,
    GroupPlugins,
    ImpactRow,
    InvisibleFieldRow,
    PluginChanged,
    PluginPlan,
    PluginRow,
    ResetFieldRow,
)
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import Image
from connserver.config import ClusterConfig
from connserver.errors import TRY_AGAIN, PluginLoadError, Retryable
from connserver.limits import PLUGIN_COUNT_S, PLUGIN_SAMPLE_BYTES, PLUGIN_SAMPLE_OBJECTS
from connserver.plugin.impacts import Impact
from connserver.plugin.invisible_fields import InvisibleField
from connserver.plugin.package import pack
from connserver.plugin.reset_fields import ResetField
from connserver.protocol.ids import Groups
from connserver.protocol.records import convert
from partition.callbacks.fixed_options import refuse_changed_options, remember_options
from partition.callbacks.manifest import check_needs
from partition.callbacks.plugin_table import PluginTable
from partition.callbacks.stored_data import StoredData, stored_data
from partition.kernel.system_objects import SystemObjects
from partition.objects.groups import known_groups
from partition.objects.store import Store
from partition.versions.dry_load import MemoryBudget, dry_load
from partition.versions.impact.assess import assess
from partition.versions.impact.census import Census
from partition.versions.impact.retentions import refuse_lowered_retentions
from partition.versions.loading import (
    DEFAULT_HANDLER_TIMEOUT_MS,
    LoadedPlugins,
    PluginLoader,
    no_plugins,
)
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
from partition.versions.staging import StagingFolder


class PluginChange(Struct, frozen=True):
    """An operator's command to change the plugins of a group.

    `code` is the package of a new version, which was read from `folder`. `revision` is that of the plugin set
    against which the command was checked, or None if it was not checked.
    """

    action: str
    name: str
    code: bytes
    folder: str
    timeout_ms: int | None
    revision: int | None

    @classmethod
    def of(cls, request: CheckPluginChange | ChangePlugin) -> PluginChange:
        """Return the change that a request asks for. Raises ValueError if it does not fit its action."""
        if not request.name and request.action != "attach":
            raise ValueError("`name` must be the name of a plugin")
        if bool(request.code) != (request.action in ("attach", "reload")):
            raise ValueError("`code` is required for attach and reload, and not allowed for other actions")
        return cls(
            request.action, request.name, request.code, request.folder, request.timeout_ms, request.revision
        )


class PlannedChange(Struct, frozen=True):
    """A change: the plugin sets before and after it, the code it needs, and what its dry run found.

    `invisible` lists the stored fields that the new plugins no longer declare, and `resets` the fields that
    lose their values. `shorter_kept_s` lists each room kind whose empty rooms are deleted sooner, with the
    old and the new time.
    """

    before: PluginSet
    plugin_set: PluginSet
    code: dict[str, bytes]
    name: str
    invisible: tuple[InvisibleField, ...] = ()
    shorter_kept_s: tuple[tuple[str, float, float], ...] = ()
    resets: tuple[ResetField, ...] = ()
    warnings: tuple[str, ...] = ()
    impacts: tuple[Impact, ...] = ()

    def describe(self) -> PluginPlan:
        """The result of the operator's command."""
        before, after = self.before.find(self.name), self.plugin_set.find(self.name)
        return PluginPlan(
            name=self.name,
            revision=self.before.revision,
            was=before.chosen.version if before else "",
            now=after.chosen.version if after else "",
            digest=after.chosen.digest if after else "",
            invisible=[convert(field.row(), InvisibleFieldRow) for field in self.invisible],
            impacts=[ImpactRow(**asdict(impact)) for impact in self.impacts],
            shorter_kept_s=list(self.shorter_kept_s),
            warnings=list(self.warnings),
            resets=[
                ResetFieldRow(reset.kind, reset.field, reset.text, reset.is_removed) for reset in self.resets
            ],
        )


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
            repaired, self._repaired_code = self._read_folders(plugin_set)
            code = {**read_code(store), **self._repaired_code}
            self._check_repaired(repaired, code, store)
            self.load(repaired, code)
            self._unloadable = plugin_set

    def _check_repaired(self, repaired: PluginSet, code: Mapping[str, bytes], store: Store) -> None:
        """Refuse edited files that change a fixed option or delete data: no reload has checked them."""
        with self._lock:
            try:
                table = self._loader.load(repaired, code).table
                refuse_changed_options(table, repaired.fixed, store.counts(), time.time())
                refuse_lowered_retentions(table, repaired.fixed, Census(store.snapshot(), PLUGIN_COUNT_S))
            except PluginLoadError as error:
                self.problem = str(error)
                raise

    def _read_folders(self, plugin_set: PluginSet) -> tuple[PluginSet, dict[str, bytes]]:
        code: dict[str, bytes] = {}
        for plugin in plugin_set.plugins:
            if plugin.newer is not None and self._loader.is_blocked(plugin.newer):
                plugin_set = plugin_set.without_newer(plugin.name)
            folder = plugin.chosen.folder
            try:
                package = pack(Path(folder))
                copy = self._loader.stage(package.data, folder)
            except (PluginLoadError, OSError):
                continue  # the chosen version stays
            if copy.manifest.name == plugin.name and package.digest != plugin.chosen.digest:
                version = Version(copy.manifest.version, package.digest, folder)
                plugin_set = plugin_set.reloaded(plugin.name, version)
                code[package.digest] = package.data
        return plugin_set, code

    def load(self, plugin_set: PluginSet | None, code: Mapping[str, bytes]) -> None:
        """Make this plugin set `current`, or the plugins of cluster.toml if it is None.

        On failure, sets `problem` and raises PluginLoadError. Blocks: call it in a thread.
        """
        with self._lock:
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
            first = replace(self.current, plugin_set=PluginSet(1, self.current.plugin_set.plugins))
            self._write_plugin_set(first, self._configured_code, store, objects)

    def _write_plugin_set(
        self, loaded: LoadedPlugins, code: Mapping[str, bytes], store: Store, objects: SystemObjects
    ) -> None:
        """Make these plugins `current`, and store their plugin set with their fixed options."""
        loaded = loaded.with_legacy_recorded()
        # A plugin set written by an earlier release lacks the options of the plugins that ran until now.
        remembered = remember_options(loaded.plugin_set.fixed, self.current.table)
        plugin_set = replace(loaded.plugin_set, fixed=remember_options(remembered, loaded.table))
        write_plugin_set(objects, self._first_partition(store), plugin_set, code)
        self.current = replace(loaded, plugin_set=plugin_set)
        self._last_image = self._plugin_set_image(store)

    # --- changes by operators ---

    def plan_input(self, store: Store) -> tuple[PluginSet, dict[str, bytes], StoredData]:
        """Collect what `plan` needs from the store: the plugin set, its code, and samples of objects."""
        plugin_set = read_plugin_set(store, self._first_partition(store))
        stored = stored_data(
            store,
            self.current.table,
            PLUGIN_SAMPLE_OBJECTS,
            PLUGIN_SAMPLE_BYTES,
            remembered=plugin_set.fixed if plugin_set else {},
            now=time.time(),
        )
        if plugin_set is None:
            return self.current.plugin_set, dict(self._configured_code), stored
        return plugin_set, read_code(store), stored

    def plan(
        self,
        change: PluginChange,
        plan_input: tuple[PluginSet, dict[str, bytes], StoredData],
        spare: int | None = None,
        level: Callable[[], int] = lambda: KNOWN,
    ) -> PlannedChange:
        """Compute a change and test it in a separate process, where new code may use `spare` bytes.

        Raises PluginLoadError if it is refused. Blocks: call it in a thread.
        """
        before, code, stored = plan_input
        plan = self.untested_plan(change, before, code)
        after = plan.plugin_set
        with self._lock:
            copies = self._loader.staged(after, code)
            libraries, folders = list(self._loader.libraries), self._loader.imported_folders()
        budget = None if spare is None else MemoryBudget(spare, libraries, folders)
        check_needs(copy.manifest for copy, _ in copies)
        running = [plugin.name for plugin in after.plugins if plugin.chosen.digest in before.digests]
        if change.action == "rollback":
            # Moved routes must not block it: the previous version cannot be edited, and finds its own keys.
            stored = replace(stored, key_scopes=())
        run = partial(
            dry_load,
            copies,
            stored,
            needs_login=self._loader.needs_login,
            running=running,
            budget=budget,
            legacy=after.legacy_names,
        )
        dry_run = run()
        if plan.name in dry_run.levels and level() < dry_run.levels[plan.name]:
            raise PluginLoadError(
                f"{dry_run.new_features[plan.name]}, which the previous release cannot do; "
                "run `cs-cluster upgrade --finish` first"
            )
        impacts = assess(
            self.current.table,
            dry_run.outline,
            stored,
            lambda arguments: run(arguments=arguments).accepted,
            PLUGIN_COUNT_S,
        )
        kept_s = {kind: room.declared.kept_s for kind, room in self.current.table.rooms.items()}
        shorter = [
            (kind, kept_s[kind], new)
            for kind, new in dry_run.outline.kept_s.items()
            if new < kept_s.get(kind, 0)
        ]
        return replace(
            plan,
            # A version may have been rolled back because importing it crashes workers.
            plugin_set=after.keeping_newer(dry_run.needs_newer),
            invisible=dry_run.invisible,
            shorter_kept_s=tuple(shorter),
            resets=dry_run.resets,
            impacts=(*impacts, *dry_run.dropped),
            warnings=(
                *dry_run.warnings,
                *self.current.legacy_notes(dry_run.differences),
                *self._loader.library_warnings(copies),
                *_still_imported(after, dry_run.needs_newer),
            ),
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
        return PlannedChange(before, after, code, name)

    def _apply(
        self, change: PluginChange, before: PluginSet, code: dict[str, bytes]
    ) -> tuple[str, PluginSet]:
        """Return the name of the changed plugin and the new plugin set. New code is added to `code`."""
        if change.action == "detach":
            return change.name, before.detached(change.name)
        if change.action == "rollback":
            return change.name, before.rolled_back(change.name)
        copy = self._loader.stage(change.code, change.folder)
        manifest = copy.manifest
        code[copy.digest] = change.code
        version = Version(manifest.version, copy.digest, change.folder)
        if change.action == "attach":
            timeout_ms = change.timeout_ms or DEFAULT_HANDLER_TIMEOUT_MS
            return manifest.name, before.attached(manifest.name, version, timeout_ms)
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
        routes = new.table.https.items()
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

    def describe(self, store: Store | None, *, is_changing: bool = False) -> GroupPlugins:
        """Describe the current plugin set. `store` is None while the group's state is loading."""
        return GroupPlugins(
            revision=self.current.plugin_set.revision,
            plugins=convert(self.describe_plugins(), list[PluginRow]),
            fixed_kinds=[] if store is None else self.fixed_kinds(store),
            is_changing=is_changing,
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


def _still_imported(plugin_set: PluginSet, names: Collection[str]) -> list[str]:
    return [
        f"plugin {plugin.name}: workers still import version {plugin.newer.version} for its down migrations; "
        "to end that, reload a version that has those migrations or the newer schemas"
        for plugin in plugin_set.plugins
        if plugin.newer is not None and plugin.name in names
    ]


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
