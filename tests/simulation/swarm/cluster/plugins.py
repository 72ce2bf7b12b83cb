"""Lets all workers and runs of this process share the imported versions, which take longer than a run.

The loader, the check and the switch are real. The dry run has no process of its own.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine, Hashable, Iterator, Set
from concurrent.futures import Future
from contextlib import contextmanager
from functools import cache, lru_cache
from pathlib import Path
from tempfile import mkdtemp
from typing import Any
from unittest.mock import patch

from connserver import system
from connserver.config.plugin_manifest import Manifest, read_manifest
from connserver.plugin.registry import Plugin
from connserver.protocol.records import pack_record
from partition import worker
from partition.declared.plugin_table import PluginTable
from partition.loading.assembly import assemble
from partition.loading.loader import load_manifest
from partition.process import plugin_commands
from partition.versions import dry_load, dry_run, loading, version_manager
from partition.versions.compatibility import scan
from partition.versions.compatibility.comparison import Comparison, compare
from partition.versions.compatibility.declarations import Declarations, declarations_of
from partition.versions.libraries import LibraryVersions
from partition.versions.staging import StagedPlugin, StagingFolder
from tests.simulation.whole.processes import Process
from tests.support import shared

_results: dict[Hashable, Any] = {}
_urandom = os.urandom


def _once(key: Hashable, compute: Callable[[], Any]) -> Any:
    """Cache a result. A run must draw the same random numbers whether or not an earlier one has done so."""
    if key not in _results:
        random = Process.current.world.random
        state = random.getstate()
        with patch.object(os, "urandom", _urandom):
            _results[key] = compute()
        random.setstate(state)
    return _results[key]


@cache
def _staging_folder() -> StagingFolder:
    return StagingFolder(Path(mkdtemp(dir=shared.folder())))


class SharedCopies:
    """Replaces a worker's `StagingFolder`. A new worker has no copies, and needs the code in its group."""

    def __init__(self, root: Path) -> None:
        self._copies: dict[str, StagedPlugin] = {}

    def add(self, data: bytes, source: str) -> StagedPlugin:
        copy = _once(data, lambda: _staging_folder().add(data, source))
        self._copies[copy.digest] = copy
        return copy

    def find(self, name: str, digest: str, source: str) -> StagedPlugin | None:
        return self._copies.get(digest)

    def retain(self, digests: Set[str]) -> None:
        self._copies = {digest: copy for digest, copy in self._copies.items() if digest in digests}


class UnchangedGlobals:
    """Replaces `GlobalsSnapshot`."""

    def __init__(self, package: object) -> None:
        pass

    def has_changed(self) -> bool:
        return False


def _import(manifest: Manifest) -> Plugin:
    return _once(manifest.folder, lambda: load_manifest(manifest))


def _assemble(plugins: list[Plugin], newer: list[Plugin], running: Any, **named: Any) -> PluginTable:
    options = ((name, *value) for name, value in sorted(named.items()))
    key = (tuple(plugins), tuple(newer), *options)
    return _once(key, lambda: assemble(plugins, newer, running, **named))


def _declarations_of(table: PluginTable) -> Declarations:
    return _once(id(table), lambda: (declarations_of(table), table))[0]  # the table keeps its ID in use


def _compare(old: Declarations, new: Declarations) -> Comparison:
    return _once((pack_record(old), id(new)), lambda: (compare(old, new), new))[0]


@contextmanager
def _dry_run_here() -> Iterator[dry_run.Exchange]:
    checker = dry_load.Checker()
    yield lambda request, timeout_s: checker.answer(request)


def _run_at_once(coroutine: Coroutine[Any, Any, Any], loop: object) -> Future[Any]:
    """A simulated thread runs at one instant, and cannot wait for its event loop."""
    future: Future[Any] = Future()
    try:
        coroutine.send(None)
    except StopIteration as stop:
        future.set_result(stop.value)
    assert future.done(), f"{coroutine} waits for the event loop"
    return future


PATCHES = [
    (worker, "new_version_manager", version_manager.new_version_manager),
    (version_manager, "StagingFolder", SharedCopies),
    (loading, "load_manifest", _import),
    (loading, "assemble", _assemble),
    (loading, "GlobalsSnapshot", UnchangedGlobals),
    (loading.PluginLoader, "drop_unused", lambda loader, digests: loader._staging_folder.retain(digests)),
    (LibraryVersions, "add", lambda *_: None),
    (LibraryVersions, "warnings", lambda *_: []),
    (dry_run, "separate_process", _dry_run_here),
    (dry_load, "load_plugin", lambda folder: _import(read_manifest(folder))),
    (dry_load, "assemble", _assemble),
    (version_manager, "declarations_of", _declarations_of),
    (scan, "declarations_of", _declarations_of),
    (Declarations, "unpack", staticmethod(lru_cache(maxsize=16)(Declarations.unpack))),
    (scan, "compare", _compare),
    (system, "set_memory_limit", lambda limit: None),
    (asyncio, "run_coroutine_threadsafe", _run_at_once),
    (plugin_commands, "free_unloaded_plugins", lambda: None),
]
