"""Reads and checks the repaired plugin directories that a group loads as its last resort."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import closing, suppress
from pathlib import Path

from msgspec.structs import replace

from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.findings import Finding, merged, unaccepted
from connserver.errors import BlockedPlugin, MissingLibrary, PluginLoadError
from connserver.plugin.package import pack
from partition.declared.plugin_table import PluginTable
from partition.loading.changed_rules import refuse_reread_values
from partition.objects.store import Store
from partition.versions.compatibility.declarations import Declarations, declarations_of
from partition.versions.compatibility.findings import with_names
from partition.versions.compatibility.fixed_options import refuse_changed_options
from partition.versions.compatibility.scan import Scan, ScanResult
from partition.versions.compatibility.stored_data import stored_data
from partition.versions.compatibility.values import GroupValues
from partition.versions.dry_load import lacks_migrations
from partition.versions.impact.assess import assess
from partition.versions.impact.census import Census
from partition.versions.impact.outline import outline_of
from partition.versions.impact.retentions import lowered_known_retentions
from partition.versions.loading import PluginLoader
from partition.versions.plugin_set import AttachedPlugin, PluginSet, Version
from partition.versions.staging import with_source_path


def with_folders(
    plugin_set: PluginSet,
    folders: Mapping[str, Path],
    loader: PluginLoader,
    code: dict[str, bytes],
    old: Declarations,
    *,
    is_reload: bool = False,
) -> PluginSet:
    """Return the set with the versions in these folders, which are added to `code`. Raises PluginLoadError.

    As in a reload, the replaced versions become migration sources, but only if they can be imported. Unless
    a running game of this release reloads them, the folders are held to the rules of what they replace.
    """
    changed = []
    earlier: list[AttachedPlugin] = []
    for plugin in plugin_set.plugins:
        if plugin.name not in folders:
            continue
        if any(map(loader.is_blocked, plugin.migration_sources)):
            plugin_set = plugin_set.without_sources(plugin.name)
        try:
            package = pack(folders[plugin.name])
            copy = loader.stage(package.data, str(folders[plugin.name]))
        except PluginLoadError, OSError:
            continue  # the chosen version stays
        if copy.manifest.name == plugin.name and package.digest != plugin.chosen.digest:
            level = plugin_set.level_of(plugin.chosen.digest)
            if level < KNOWN and not is_reload and package.digest not in plugin_set.digests:
                plugin_set = replace(plugin_set, levels={**plugin_set.levels, package.digest: level})
                earlier.append(plugin)
            version = Version(copy.manifest.version, package.digest, copy.source)
            plugin_set = plugin_set.reloaded(plugin.name, version)
            code[package.digest] = package.data
            changed.append(plugin.name)
    plugin_set = loader.without_unloadable_sources(plugin_set, code, changed)
    table = loader.load(plugin_set, code).table
    for plugin in earlier:
        _refuse_reread_values(plugin, folders[plugin.name], table, loader, code)
    if lacks_migrations(old, table):  # the operator has put older code into a folder
        for name in changed:
            plugin_set = plugin_set.with_source(name)
    return loader.without_unloadable_sources(plugin_set, code, changed)


def _refuse_reread_values(
    replaced: AttachedPlugin,
    folder: Path,
    table: PluginTable,
    loader: PluginLoader,
    code: Mapping[str, bytes],
) -> None:
    former = loader.try_import(replaced, replaced.chosen, code)
    if former is None:
        return
    repaired = next(each for each in table.registries if each.name == replaced.name)
    try:
        refuse_reread_values(former, repaired, table)
    except PluginLoadError as error:
        raise PluginLoadError(with_source_path(str(error), Path(repaired.folder), str(folder))) from None


def may_need_edits(plugin_set: PluginSet, error: PluginLoadError) -> bool:
    """Whether this release may be the reason why a set has failed to load."""
    return bool(plugin_set.levels) and not isinstance(error, MissingLibrary | BlockedPlugin)


def declarations_before(stored: PluginSet, loader: PluginLoader, code: Mapping[str, bytes]) -> Declarations:
    """Return what the unloadable plugins of a set have declared, as far as that is known."""
    if not stored.declarations and stored.levels:
        with suppress(PluginLoadError):  # it is only described, and so need not follow the changed rules
            return declarations_of(loader.load(replace(stored, levels={}), code).table)
    return Declarations.unpack(stored.declarations)


def check_offline(
    store: Store,
    stored: PluginSet,
    running: PluginTable,
    old: Declarations,
    new: PluginTable,
    *,
    is_rollback: bool = False,
) -> list[Finding]:
    """Make the check of a reload for all plugins at once, on a copy of a group. Raises PluginLoadError.

    `running` is empty if the `stored` plugins cannot be loaded.
    """
    store.bind(running.kinds)
    data = stored_data(store, running, remembered=stored.fixed, now=time.time())
    data.refuse_changed_options(new)
    result = _test_values(Scan(old, new, data.counts, is_rollback=is_rollback), store, running)
    return [*result.findings, *assess(running, outline_of(new, data.entities), data, store.snapshot())]


def check_start(store: Store, plugin_set: PluginSet, table: PluginTable, old: Declarations) -> ScanResult:
    """Check the plugins with which a group would start, while no version runs. Raises PluginLoadError."""
    refuse_changed_options(table, plugin_set.fixed, store.counts(), time.time())
    lowered = lowered_known_retentions(table, plugin_set.fixed, Census(store.snapshot()))
    result = _test_values(Scan(old, table, store.counts()), store, PluginTable())
    return replace(result, findings=merged([*result.findings, *lowered]))


def _test_values(scan: Scan, store: Store, running: PluginTable) -> ScanResult:
    with closing(GroupValues(store, running)) as values:
        scan.test(values.all(scan.scope))
    result = scan.result()
    return replace(result, findings=[with_names(each, [store]) for each in result.findings])


def check_repaired(repaired: PluginSet, table: PluginTable, store: Store, old: Declarations) -> PluginSet:
    """Return the set to store. Raises PluginLoadError for whatever needs consent in a reload."""
    table.refuse_unreadable(store)
    result = check_start(store, repaired, table, old)
    # No version can be kept for a rollback, so what a migration or a reset discards is gone for good.
    discarded = [each for each in result.findings if each.code in ("dropped", "reset")]
    if losses := dict.fromkeys([*unaccepted(result.findings), *discarded]):
        # The counts are lower bounds, because the store has only one group, or a part of a backup.
        listed = "".join(f"\n  {replace(loss, is_partial=True)}" for loss in losses)
        raise PluginLoadError(
            "the edited plugins: they would change stored data, and a start cannot ask for consent. Keep "
            "only the edits that make them load, and reload the others once the game runs:" + listed
        )
    return replace(repaired, declarations=result.declarations)
