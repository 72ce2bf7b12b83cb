"""Loads plugins from their folders: `plugin.toml` and the code that it names.

A plugin that cannot be loaded changes nothing, and the error has file, line and reason. Each load imports
the folder as a package with a new name, so two plugins, or two versions of one, never share a module, and
`from . import rules` finds the plugin's own file.
"""

from __future__ import annotations

import importlib
import sys
import traceback
from collections.abc import Iterable
from itertools import count
from pathlib import Path
from types import ModuleType
from typing import Any

from connserver.errors import PluginLoadError
from connserver.plugin.registry import Plugin
from connserver.telemetry.lines import scrub
from partition.callbacks.assembly import assemble
from partition.callbacks.log_attribution import log_as
from partition.callbacks.manifest import CLASSIC, NATIVE, PYTHON, Manifest, check_needs, read_manifest
from partition.callbacks.plugin_table import PluginTable

__all__ = ["Manifest", "import_plugin", "load_manifest", "load_plugin", "load_plugins", "read_manifest"]

PACKAGE = "connserver_plugin"
HOSTS = {NATIVE: ("partition.native", "load_library"), CLASSIC: ("partition.classic", "load_module")}
"""The loaders for other languages, as (module, function). The function turns a Manifest into a Plugin."""

_numbers = count(1)


def load_plugins(folders: Iterable[Path]) -> PluginTable:
    """Load the plugins in these folders into one table; PluginLoadError if one cannot be loaded."""
    manifests = [read_manifest(Path(folder)) for folder in folders]
    check_needs(manifests)
    before = set(sys.modules)
    try:
        return assemble([load_manifest(manifest) for manifest in manifests])
    except BaseException:
        for name in set(sys.modules) - before:
            if name.startswith(PACKAGE):
                del sys.modules[name]
        raise


def load_plugin(folder: Path) -> Plugin:
    """Load the plugin in this folder, in any language; PluginLoadError."""
    return load_manifest(read_manifest(Path(folder)))


def load_manifest(manifest: Manifest) -> Plugin:
    """Load the plugin of a manifest that has already been read; PluginLoadError if that fails."""
    with log_as(manifest.name, manifest.version):
        return _load(manifest)


def _load(manifest: Manifest) -> Plugin:
    if manifest.language == PYTHON:
        return import_plugin(manifest)
    module, function = HOSTS[manifest.language]
    try:
        # imported only when needed, because it takes time and may lack its dependencies
        host = importlib.import_module(module)
    except ImportError as error:
        manifest.refuse(f"language = {manifest.language!r} is not supported by this installation: {error}")
    plugin: Plugin = getattr(host, function)(manifest)
    _check_names(plugin, manifest)
    return plugin


def import_plugin(manifest: Manifest) -> Plugin:
    """Import a Python plugin and return its `Plugin` object; PluginLoadError if that fails."""
    plugin = _plugin_of(import_module(manifest), manifest)
    plugin.folder = str(manifest.folder)
    return plugin


def import_module(manifest: Manifest) -> ModuleType:
    """Import the entry of a plugin, in a package with a new name; PluginLoadError if that fails."""
    package_name = f"{PACKAGE}_{next(_numbers)}_{manifest.name.replace('-', '_')}"
    package = ModuleType(package_name)
    package.__path__ = [str(manifest.folder)]
    sys.modules[package_name] = package
    importlib.invalidate_caches()
    # Bytecode is matched by the source's modification time in seconds, so a file that is saved twice within
    # a second would be loaded in its earlier form.
    dont_write_bytecode = sys.dont_write_bytecode
    sys.dont_write_bytecode = True
    try:
        return importlib.import_module(f"{package_name}.{Path(manifest.entry).stem}")
    except PluginLoadError as error:
        raise PluginLoadError(f"plugin {manifest.name}: {error}") from None
    except BaseException as error:
        if isinstance(error, KeyboardInterrupt):
            raise
        raise PluginLoadError(_import_failure(manifest, error)) from None
    finally:
        sys.dont_write_bytecode = dont_write_bytecode


def _import_failure(manifest: Manifest, error: BaseException) -> str:
    reason = f"{type(error).__name__}: {error}"
    file, line = manifest.folder / manifest.entry, 0
    if isinstance(error, SyntaxError) and error.filename:
        file, line, reason = Path(error.filename), error.lineno or 0, f"SyntaxError: {error.msg}"
    else:
        for frame in traceback.extract_tb(error.__traceback__):
            if Path(frame.filename).is_relative_to(manifest.folder):
                file, line = Path(frame.filename), frame.lineno or 0
    if (
        isinstance(error, ModuleNotFoundError)
        and error.name
        and (manifest.folder / f"{error.name}.py").exists()
    ):
        reason += f"; to import a file of the plugin, write `from . import {error.name}`"
    return f"plugin {manifest.name}: {file}:{line}: {scrub(reason)}"


def _plugin_of(module: ModuleType, manifest: Manifest) -> Plugin:
    plugins: dict[int, Any] = {
        id(value): value for value in vars(module).values() if isinstance(value, Plugin)
    }
    if len(plugins) != 1:
        manifest.refuse(
            f"{manifest.entry} must create exactly one Plugin, and it creates {len(plugins)}; write "
            f'plugin = Plugin("{manifest.name}", version="{manifest.version}")'
        )
    plugin: Plugin = next(iter(plugins.values()))
    _check_names(plugin, manifest)
    return plugin


def _check_names(plugin: Plugin, manifest: Manifest) -> None:
    if (plugin.name, plugin.version) != (manifest.name, manifest.version):
        source = plugin.source
        where = f"{source.file}:{source.line}" if source.line else source.file
        manifest.refuse(
            f"it describes plugin {manifest.name} {manifest.version}, but {where} creates {plugin.name} "
            f"{plugin.version}; name and version must be equal in both"
        )
