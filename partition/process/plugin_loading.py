"""Loads the plugins that a group's state names, when a worker has loaded that state."""

from __future__ import annotations

import asyncio

from connserver import telemetry
from connserver.cluster.messages import RouteEntry
from connserver.limits import PLUGIN_FALLBACK_DELAY_S
from partition.objects.store import Store
from partition.process.main_thread import run_in_main_thread
from partition.versions.version_manager import VersionManager

log = telemetry.get_logger(__name__)


class PluginLoader:
    """Allows the last resort of `VersionManager.load_from` only once no worker has served for a while."""

    def __init__(self, loop: asyncio.AbstractEventLoop, versions: VersionManager) -> None:
        self._loop = loop
        self._versions = versions
        self._unserved_since = 0.0
        """Since when no worker has been able to load the group's plugins, or 0."""
        self._has_tried_folders = False

    def load(self, store: Store) -> None:
        """Load the plugins and build their indexes, or raise PluginLoadError. Called in a thread."""
        since = self._unserved_since
        last_resort = since > 0 and self._loop.time() - since >= PLUGIN_FALLBACK_DELAY_S
        self._has_tried_folders = last_resort
        stored, _ = self._versions.stored_plugin_set(store)
        if stored is not None:  # no command can list the plugins of workers that keep crashing
            newer = [f"{each.name} {each.newer.digest[:8]}" for each in stored.plugins if each.newer]
            log.info("plugins.stored", plugins=stored.summary, rolled_back=", ".join(newer))
        run_in_main_thread(self._loop, lambda: self._versions.load_from(store, last_resort=last_resort))
        table = self._versions.current.table
        table.refuse_unreadable(store, table if stored is not None else None)
        store.bind(table.kinds)
        store.read_indexes(table.kinds, len(store))

    def failed(self, route: RouteEntry | None) -> None:
        """Note that `load` has failed. `route` leads to the group's primary, and is None if it is unknown."""
        may_be_served = route is None or route.state == "ready"
        if may_be_served:
            self._unserved_since = 0.0
        elif not self._unserved_since:
            self._unserved_since = self._loop.time()

    def awaits_last_resort(self, route: RouteEntry | None) -> bool:
        """Whether the plugins' folders may yet start the group, so that a failure is not final."""
        is_served = route is not None and route.state == "ready"
        return not is_served and not self._has_tried_folders
