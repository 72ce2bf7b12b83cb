"""Tries the plugins of a backup, before a restore replaces the game data with it."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from connserver.cluster.messages import Image
from connserver.config import ClusterConfig
from connserver.config.plugin_manifest import NATIVE, folders_by_name
from connserver.errors import PluginLoadError
from partition.objects.schema.kinds import PLUGIN_SET_KIND
from partition.objects.store import Store
from partition.objects.stored_form import readable
from partition.versions.loading import PluginLoader
from partition.versions.plugin_set import (
    PluginSet,
    read_code,
)
from partition.versions.rehearsal import Findings, watch_import
from partition.versions.repairs import (
    check_repaired,
    declarations_before,
    may_need_edits,
    with_folders,
)
from partition.versions.staging import StagingFolder


def try_start(config: ClusterConfig, images: Iterable[Image], folder: Path) -> Findings:
    """Start as a backup's workers would, on its plugins and some objects. Code is unpacked in `folder`.

    The plugins' folders may have the bug that a restore is to remove, so they stand in only for code that
    cannot run here as it is: that of an earlier release, or a library for another machine.
    """
    store = Store()
    store.load(images)
    code = read_code(store)
    loader = PluginLoader(StagingFolder(folder), {}, watch_import=watch_import)
    used: set[str] = set()
    try:
        for _, fields in list(readable(store.images(PLUGIN_SET_KIND))):
            stored = PluginSet.of(fields).relocated(folders_by_name(each.path for each in config.plugins))
            started = _started_set(stored, store, loader, code)
            for plugin in started.plugins:
                if plugin.chosen.digest != stored.digest_of(plugin.name):
                    used.add(plugin.chosen.folder)
    except PluginLoadError as error:
        return Findings(refusal=str(error))
    return Findings(loaded_folders=sorted(used))


def _started_set(stored: PluginSet, store: Store, loader: PluginLoader, code: dict[str, bytes]) -> PluginSet:
    try:
        loader.load(stored, code)
        return stored
    except PluginLoadError as error:
        is_native = any(copy.manifest.language == NATIVE for copy, _ in loader.staged(stored, code))
        if not (may_need_edits(stored, error) or is_native):
            raise
    folders = {plugin.name: Path(plugin.chosen.folder) for plugin in stored.plugins}
    old = declarations_before(stored, loader, code)
    repaired = with_folders(stored, folders, loader, code, old)
    return check_repaired(repaired, loader.load(repaired, code).table, store, old)
