"""Provides the operating system's services to the real shells, from the simulated world.

A run depends on its seed alone, so clocks, random numbers, process ids, sockets, threads and PostgreSQL are
simulated. Nothing else is replaced.
"""

from __future__ import annotations

import faulthandler
import gc
import logging
import os
import random
import secrets
import time
import warnings
from collections.abc import Callable, Iterator, Mapping, Set
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from connserver import system
from connserver.cluster import activity_page as running
from connserver.config import ClusterConfig
from connserver.config.plugin_manifest import read_manifest
from connserver.plugin.package import Package, digest_of, pack, unpack
from connserver.runtime.clock import ClusterClock
from connserver.system import event_loop
from connserver.transport import driver, sockets
from partition import worker
from partition.declared.plugin_table import PluginTable
from partition.kernel.handlers import deadline, keyed_random
from partition.loading.loader import load_plugins
from partition.process import gossip_link, half_done, promotion, state_loading, worker_state
from partition.serving.intake import Intake
from partition.testing.faults import INJECTED
from partition.versions import version_manager
from partition.versions.loading import LoadedPlugins, PluginLoader, time_limits_of
from partition.versions.plugin_set import PluginSet
from partition.versions.staging import StagedPlugin, StagingFolder
from partition.versions.version_manager import VersionManager
from tests.simulation.whole.archiver import SimulatedArchiver, open_snapshot
from tests.simulation.whole.pipes import SimulatedPipe
from tests.simulation.whole.processes import Process
from tests.simulation.whole.wires import Context

if TYPE_CHECKING:
    from tests.simulation.whole.world import WholeWorld


class Page(bytearray):
    """Shared memory, found by its path."""

    closed = False

    def size(self) -> int:
        return len(self)

    def close(self) -> None:
        """Keep the memory for the next process that opens the path."""


class Untimed:
    """Replaces `partition.kernel.handlers.deadline.Deadline`, since no simulated callback runs for long."""

    def __init__(self, limit_s: float, overdue: Callable[[], bool], heartbeat: Callable[[], None]) -> None:
        pass

    def close(self) -> None:
        pass

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        pass


class Incidents:
    """Replaces the incident file."""

    def __init__(self, folder: Path, node: str) -> None:
        self._node = node

    def record(self, incident: str, text: str) -> None:
        """Count the incident. A server bug appears as an incident that the plugin did not cause."""
        process = Process.current
        assert process is not None
        process.world.note(f"{process.name} incident {text.strip().splitlines()[-1]}")
        if not any(cause in text for cause in ("slipped", "MemoryError", INJECTED)):
            process.world.checkers.violation(f"an incident that no plugin made:\n{text}")

    def report(self, text: str, incident: str = "") -> str:
        """Count a quarantine, which is expected because workers are killed regardless of what they run."""
        process = Process.current
        assert process is not None
        process.world.note(f"{process.name} incident {text.strip().splitlines()[0]}")
        return incident or "x"

    def report_exception(self, what: str, failure: BaseException) -> str:
        """Treat an exception like any other report."""
        self.record("x", f"{what}\n{failure!r}")
        return "x"


class Lines(logging.Handler):
    """Copies the log lines of processes into the trace."""

    def emit(self, record: logging.LogRecord) -> None:
        process = Process.current
        if process is not None and process.world.lines is not None:
            fields = record.__dict__.get("connserver_fields", {})
            process.world.lines.append(
                f"{process.world.now:9.4f} {process.name} | {record.getMessage()} {fields}"
            )


@cache
def _table(folders: tuple[Path, ...]) -> PluginTable:
    return load_plugins(folders)


@cache
def _package(folder: Path) -> Package:
    return pack(folder)


@cache
def _staged(data: bytes, source: str) -> StagedPlugin:
    return StagedPlugin(read_manifest(Path(source)), digest_of(unpack(data)), source)


class SharedPlugins(PluginLoader):
    """Replaces a worker's plugin copies. Plugins are loaded once, because the table never changes."""

    def stage(self, data: bytes, source: str) -> StagedPlugin:
        return _staged(data, source)

    def load(
        self, plugin_set: PluginSet, code: Mapping[str, bytes], *, running: bool = True
    ) -> LoadedPlugins:
        """Load what the state names, so that a lost or wrong plugin set is detected."""
        table = _table(tuple(Path(row.chosen.folder) for row in plugin_set.plugins))
        return LoadedPlugins(plugin_set, table, time_limits_of(plugin_set, {}))

    def drop_unused(self, digests: Set[str]) -> None:
        """Nothing to remove."""


def version_manager_of(config: ClusterConfig, node_dir: Path, group: int) -> VersionManager:
    """Create a worker's version manager on `SharedPlugins`."""
    configured = [
        (plugin.path, plugin.handler_timeout_ms) for plugin in config.plugins if plugin.in_group(group)
    ]
    return VersionManager(group, config.groups, SharedPlugins(StagingFolder(node_dir), {}), configured)


def _ignore_signal(loop: object, callback: object) -> Callable[[], None]:
    """Let ^C end the simulator, and not one of its workers."""
    return lambda: None


def _now(read: Callable[[Process], float], otherwise: Callable[[], float]) -> Callable[[], float]:
    def clock() -> float:
        process = Process.current
        return read(process) if process is not None else otherwise()

    return clock


def clocked(owner: Any, clocks: dict[Any, Any]) -> tuple[Any, ...]:
    """Return a constructor's defaults with the world's clocks substituted."""
    defaults = owner.__init__.__defaults__
    assert any(default in clocks for default in defaults if callable(default)), owner
    return tuple(clocks.get(value, value) if callable(value) else value for value in defaults)


@contextmanager
def simulated_environment(world: WholeWorld) -> Iterator[None]:
    """Make all code use this world for the duration of the block."""
    monotonic = _now(lambda process: process.clock(), time.monotonic)
    wall = _now(lambda process: process.wall(), time.time)
    boot_clock = _now(lambda process: process.clock() + process.node.slept, time.monotonic)
    pages: dict[Path, Page] = {}
    rng = world.random

    def bits(count: int) -> int:
        return rng.getrandbits(count)

    def process_id() -> int:
        assert Process.current is not None
        return Process.current.pid

    def exit_process(status: int) -> None:
        assert Process.current is not None
        Process.current.exited(status)

    def context(keyring: None = None) -> Context:
        assert Process.current is not None
        return Context(world.wires, Process.current)

    def fresh_random() -> random.Random:
        return random.Random(rng.getrandbits(64))

    clocks = {time.time: wall, time.monotonic: monotonic, time.perf_counter: monotonic}
    patches: list[tuple[Any, str, Any]] = [
        (time, "time", wall),
        (time, "monotonic", monotonic),
        (time, "perf_counter", monotonic),
        (event_loop, "_libuv_busy_clock", lambda loop: lambda: 0.0),
        (running, "boot_clock_ns", lambda: int(boot_clock() * 1e9)),
        (driver.Flush.__init__, "__defaults__", clocked(driver.Flush, clocks)),
        (ClusterClock.__init__, "__defaults__", clocked(ClusterClock, clocks)),
        (Intake.__init__, "__defaults__", clocked(Intake, clocks)),
        (secrets, "randbits", bits),
        (secrets, "token_hex", lambda size: rng.getrandbits(8 * size).to_bytes(size, "big").hex()),
        (os, "urandom", lambda size: rng.getrandbits(8 * size).to_bytes(size, "big")),
        (keyed_random, "urandom", rng.randbytes),
        (os, "getpid", process_id),
        (gc, "freeze", lambda: None),
        (gc, "set_threshold", lambda *numbers: None),
        (faulthandler, "dump_traceback_later", lambda *arguments, **named: None),
        (deadline, "exit_later", lambda seconds, status: None),
        (half_done, "exit_process", exit_process),
        (sockets, "context", context),
        (system, "HAS_UNIX_SOCKETS", True),
        (system, "on_interrupt", _ignore_signal),
        (system, "on_stop_request", _ignore_signal),
        (gossip_link, "Pipe", SimulatedPipe),
        (running, "_map", lambda path, flags: pages.setdefault(path, Page(4096))),
        (promotion, "random", SimpleNamespace(Random=fresh_random)),
        (promotion, "Deadline", Untimed),
        (worker, "IncidentFile", Incidents),
        (worker, "new_version_manager", version_manager_of),
        (version_manager, "pack", _package),
        (worker_state, "Archiver", SimulatedArchiver),
        (state_loading, "open_snapshot", open_snapshot),
    ]
    root = logging.getLogger()
    lines = Lines()
    with ExitStack() as stack:
        # work that a process had started when it was killed
        stack.enter_context(warnings.catch_warnings())
        warnings.filterwarnings("ignore", "coroutine .* was never awaited", RuntimeWarning)
        for target, attribute, value in patches:
            stack.enter_context(patch.object(target, attribute, value))
        if world.lines is not None:
            level = root.level
            root.addHandler(lines)
            root.setLevel(logging.INFO)
            stack.callback(root.setLevel, level)
            stack.callback(root.removeHandler, lines)
        else:
            disabled = logging.root.manager.disable
            logging.disable(logging.CRITICAL)
            stack.callback(logging.disable, disabled)
        yield
