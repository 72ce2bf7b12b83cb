"""Loads the library of a plugin: reads it, checks it for collisions, copies it to memory and opens it.

The dynamic linker loads the copy, for three reasons: exactly the checked bytes run, the file can be rebuilt
while it is in use, and two versions with the same path are separate libraries. `partition.native.collisions`
prevents shared symbols. A library stays loaded until its process exits.
"""

from __future__ import annotations

import ctypes
import os
import platform
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

from connserver import system
from connserver.errors import PluginLoadError
from connserver.limits import NATIVE_LIBRARY_BYTES
from connserver.native import stacks
from connserver.native.build import host_library
from connserver.plugin.registry import Plugin
from connserver.telemetry import get_logger
from partition.native.bridge import OPERATIONS
from partition.native.collisions import LoadedLibrary, compare
from partition.native.dependencies import mapped_files, needed_files
from partition.native.elf import Elf, read_elf
from partition.native.table import Table, make_plugin
lazy from connserver.config.plugin_manifest import Manifest

log = get_logger(__name__)

Open = Callable[[bytes, tuple[Callable[..., Any], ...]], Table]

_loaded: list[LoadedLibrary] = []
"""The libraries of plugins in this process."""
_bundled: set[str] = set()
"""The sonames of the dependencies that these libraries have bundled."""
_keep_alive: list[Any] = []
"""Objects that must outlive the libraries: the copies in memory and the dependencies."""


def load_library(manifest: Manifest) -> Plugin:
    """Load the plugin in the library that a manifest names; PluginLoadError if that is not possible."""
    path = manifest.folder / manifest.entry
    title = f"{manifest.name} {manifest.version} ({path})"
    try:
        host, open_library = _host()
        data = _read(path)
        elf = read_elf(data, platform.machine())
        _refuse_collisions(elf, title, path.parent)
        copy = _copy(path.name, data)
        stacks.register(host, copy, path)
        table = open_library(copy, OPERATIONS)
    except ValueError as error:
        raise PluginLoadError(f"plugin {manifest.name}: {path}: {error}") from None
    except OSError as error:
        # the dynamic linker's message names the missing library or symbol
        raise PluginLoadError(f"plugin {manifest.name}: {path}: {error.strerror or error}") from None
    _loaded.append(LoadedLibrary(title, elf))
    return make_plugin(table, path)


@cache
def _host() -> tuple[ctypes.PyDLL, Open]:
    """Return the host and its function that opens a library. The first call compiles and loads it."""
    host = ctypes.PyDLL(os.fspath(host_library()))
    host.connserver_host.restype = ctypes.py_object
    return host, host.connserver_host()


def _read(path: Path) -> bytes:
    if path.stat().st_size > NATIVE_LIBRARY_BYTES:
        raise ValueError(f"the library is larger than {NATIVE_LIBRARY_BYTES} bytes")
    return path.read_bytes()


def _refuse_collisions(elf: Elf, title: str, folder: Path) -> None:
    """Raise ValueError if the library would share symbols; otherwise load its bundled dependencies."""
    needed = needed_files(elf, folder)
    own = [file for file in needed.values() if file is not None]
    # Reading all libraries of the process is slow, and most plugins bundle no dependencies.
    mapped = mapped_files() if own or _bundled.intersection(needed) else {}
    program = ctypes.CDLL(None)
    report = compare(
        elf,
        _loaded,
        needed=needed,
        mapped=mapped,
        bundled=_bundled,
        in_program=lambda name: hasattr(program, name),
    )
    for note in report.notes:
        log.warning("plugin.shared_symbols", library=title, note=note)
    if report.refusals:
        raise ValueError("; ".join(report.refusals))
    for soname, file in needed.items():
        if file is not None:
            # Load it from its own path, so that its $ORIGIN is correct. The plugin finds it by soname.
            _keep_alive.append(ctypes.CDLL(file.path, mode=ctypes.RTLD_LOCAL))
            _bundled.add(soname)


def _copy(name: str, data: bytes) -> bytes:
    """Copy the library into sealed memory; returns the path of the copy for the dynamic linker."""
    copy = system.anonymous_file(name, data)
    # Keep it open: if the descriptor were reused, the linker would mistake the next library for this one.
    _keep_alive.append(copy)
    return system.descriptor_path(copy.fileno()).encode()
