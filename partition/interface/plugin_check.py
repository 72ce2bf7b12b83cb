"""Tries the plugins of a configuration, for `cs-cluster check` and `dev`."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from connserver import system
from connserver.config import ClusterConfig
from connserver.plugin.editions import describe_newest
from connserver.runtime.worker_memory import worker_memory_mb
from partition.declared.legacy import reload_notes
from partition.versions.version_manager import new_version_manager

__all__ = ["load_as_workers_do"]


def load_as_workers_do(
    config: ClusterConfig, staging_folder: Path, on_edition: Callable[[str], None] = lambda text: None
) -> set[str]:
    """Load each group's plugins into this process, under `worker_memory_mb`. Raises PluginLoadError.

    Returns what a reload would change if a release before 0.6.0 has stored the running versions. `on_edition`
    gets what the newest edition would change for a plugin.
    """
    group_by_plugin_set = {
        tuple(plugin.in_group(group) for plugin in config.plugins): group
        for group in range(config.cluster.partition_groups)
    }
    system.limit_library_threads()
    limit = worker_memory_mb(config) << 20
    empty = system.used_memory()
    notes: set[str] = set()
    for group in group_by_plugin_set.values():
        if limit:  # the plugins of other groups do not count
            system.set_memory_limit(limit + system.used_memory() - empty)
        with system.first_oom_victim():
            versions = new_version_manager(config, staging_folder, group)
            versions.load(None, {})
        for name, conversions in versions.current.table.conversions.items():
            notes.update(reload_notes(name, conversions.differences, is_certain=False))
        for name, rules in versions.current.table.rules.items():
            if text := describe_newest(name, rules):
                on_edition(text)
    return notes
