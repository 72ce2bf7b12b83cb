"""Reads stored objects: their fields, what operators may see of them, and the plugins among them."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import PurePath, PureWindowsPath
from typing import Any, Final, NamedTuple

from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import Image
from connserver.plugin.package import Files, unpack
from partition.objects.schema.kinds import NAME, PLUGIN_SET_KIND, TIMER, USER
from partition.objects.schema.masking import MASK, Masking
from partition.objects.store import Store
from partition.objects.stored_form import DamagedObject, read_fields, readable
from partition.versions.plugin_set import CODE, PluginSet, read_code

__all__ = [
    "MASK",
    "NAME",
    "PLUGIN_KINDS",
    "TIMER",
    "USER",
    "DamagedObject",
    "Masking",
    "StoredPlugin",
    "has_earlier_code",
    "plugin_code",
    "read_fields",
    "running_plugins",
]

PLUGIN_KINDS: Final = (PLUGIN_SET_KIND, CODE)
"""The objects that `running_plugins` needs."""


class StoredPlugin(NamedTuple):
    """A plugin's running version. `folder` is where the original cluster read it from."""

    name: str
    folder: PurePath
    files: Files


def running_plugins(images: Iterable[Image]) -> list[StoredPlugin]:
    """Return the attached plugins. If groups run different versions of one, the lowest id decides."""
    store = Store()
    store.load(images)
    code = read_code(store)
    plugins: dict[str, StoredPlugin] = {}
    for _, fields in readable(sorted(store.images(PLUGIN_SET_KIND), key=lambda image: image.oid)):
        for plugin in PluginSet.of(fields).plugins:
            if plugin.name not in plugins and plugin.chosen.digest in code:
                files = unpack(code[plugin.chosen.digest])
                folder = PureWindowsPath(plugin.chosen.folder)  # accepts the separators of every system
                plugins[plugin.name] = StoredPlugin(plugin.name, folder, files)
    return list(plugins.values())


def has_earlier_code(images: Iterable[Image]) -> bool:
    """Whether an earlier release has stored a version that a plugin runs."""
    plugin_sets = readable(image for image in images if image.kind == PLUGIN_SET_KIND)
    return any(
        level < KNOWN for _, each in plugin_sets for level in PluginSet.of(each).chosen_levels.values()
    )


def plugin_code(kind: str, fields: dict[str, Any]) -> list[tuple[str, str, str]]:
    """Return each plugin's name, version and digest if an object is a group's list of plugins."""
    plugins = PluginSet.of(fields).plugins if kind == PLUGIN_SET_KIND else ()
    return [(plugin.name, plugin.chosen.version, plugin.chosen.digest) for plugin in plugins]
