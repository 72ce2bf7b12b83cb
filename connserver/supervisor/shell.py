"""The supervisor's shell: passes events and the time to the process tree, and performs its effects.

Runs in the main thread of `cs-cluster up` on a plain asyncio loop. `tree` makes all decisions.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, assert_never

from msgspec import Struct
from msgspec.structs import replace

from connserver import system, telemetry
from connserver.cluster.activity_page import activity_page_path, unfinished_handler
from connserver.cluster.feature_levels import KNOWN, SCHEMAS, at, stored_feature_level
from connserver.cluster.messages import ProcessRecord
from connserver.cluster.states import (
    BACKUP,
    CERTIFICATES,
    CONSOLE,
    FORK_SERVER,
    METRICS,
    NOTIFIER,
    SQL,
    STORAGE,
    WORKER,
)
from connserver.config.memory_folder import LOST_FOLDER, is_memory_folder_lost
from connserver.config.ports import database_port
from connserver.limits import PROCESS_START_S
from connserver.runtime.free_space import device_of, disk_full_problem
from connserver.runtime.process import ENTRY_MODULES
from connserver.runtime.timers import until_next_multiple
from connserver.runtime.worker_memory import worker_memory_mb
from connserver.storage.replacement import external_dsn, replacement_file, stored_replacement
from connserver.supervisor.control_file import ControlFile
from connserver.supervisor.events import (
    LEFT_DOWN,
    AllStopped,
    BecameReady,
    Exited,
    Forked,
    LogNote,
    Measured,
    Needs,
    Replanned,
    RestartRequested,
    Signal,
    Spawn,
    Start,
    StopRequested,
    SupervisorEvent,
    TableChanged,
    Ticked,
)
from connserver.supervisor.interface.added_gateways import AddedGateways
from connserver.supervisor.interface.console_request import ConsoleWatcher
from connserver.supervisor.interface.task_file import forget_ended_task
from connserver.supervisor.launcher import ForkLauncher, SpawnLauncher
from connserver.supervisor.node_settings import NodeConfigs
from connserver.supervisor.out_of_memory import MemoryShortages
from connserver.supervisor.plan import GroupNodes, ProcessSpec, default_placement, plan
from connserver.supervisor.rotation import BackgroundRotation
from connserver.supervisor.shortages import low_disk, low_memory
from connserver.supervisor.tree import ProcessTree
from connserver.system import IMPORT_TIME_FACTOR
from connserver.system.forking import CAN_FORK

if TYPE_CHECKING:
    from connserver.config import ClusterConfig, Locations
    from connserver.supervisor.link import ProcessReporter

MODULES: Final = {
    STORAGE: "connserver.supervisor.storage_process",
    **ENTRY_MODULES,
    METRICS: "connserver.supervisor.metrics.process",
}
"""The entry module of each role, in the order in which they are needed. The caller adds ON_DEMAND_ROLES."""
ON_DEMAND_ROLES: Final = (CONSOLE, SQL, CERTIFICATES, BACKUP, NOTIFIER)
"""Roles that few hosts run. The fork server does not preload their modules, which saves memory."""
PRELOADED: Final = ("connserver.telemetry", "msgpack", "orjson", "zmq", "uvloop", "psycopg")
"""Packages that the processes import lazily, and that the fork server should preload anyway."""
STARTS_PER_CORE: Final = 4
"""The number of workers that may start concurrently, per CPU core."""
ROTATION_INTERVAL_S: Final = 5.0
LIBRARY_INTERVAL_S: Final = 60.0
POLL_INTERVAL_S: Final = 1.0
"""The polling interval of the control files for added gateways, the console and settings."""


log = telemetry.get_logger(__name__)


def can_fork() -> bool:
    """Whether the fork server works here; it needs Linux."""
    return CAN_FORK


class Task(Struct):
    """A process that runs once, outside the tree. `ended` gets the reason of its exit."""

    ended: asyncio.Future[str]
    on_ready: Callable[[], None]
    pid: int = 0


class Supervisor:
    """Runs all processes of this host.

    `modules` maps each role to the module whose `main` it runs. `on_change` is called when the process table
    changes, `on_note(event, process, text)` with messages for the operator, and `on_settings` when the
    supervisor's own configuration changes.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        config: ClusterConfig,
        locations: Locations,
        *,
        modules: dict[str, str],
        on_change: Callable[[], None] = lambda: None,
        on_note: Callable[[str, str, str], None] = lambda event, name, detail: None,
        on_settings: Callable[[ClusterConfig], None] = lambda config: None,
    ) -> None:
        self._loop = loop
        self._configs = NodeConfigs(locations, config)
        self._locations = locations
        self._on_change = on_change
        self._on_note = on_note
        self._on_settings = on_settings
        self._forking = can_fork()
        self.removed = ""
        """The reason for the shutdown if this host's nodes were removed from the cluster, else ""."""
        self._placement = default_placement(config)
        self._added = AddedGateways(locations.cluster_dir)
        self._console = ConsoleWatcher(locations.cluster_dir)
        self._replacement = ControlFile(replacement_file(config))
        self._archive = stored_replacement(config)
        self._schema = self._needed_schema()
        self._tree = ProcessTree(self._plan(), STARTS_PER_CORE * system.usable_cores())
        self._events: deque[SupervisorEvent] = deque()
        self._tasks: dict[str, Task] = {}  # by role, which is also the name of the process
        self._shortages = MemoryShortages()
        self._usage: dict[str, object] = {}  # the reporter shares this dict, so it is updated in place
        self._busy = False  # whether `_handle` is working through `_events`
        self._timer: asyncio.TimerHandle | None = None
        self._rotation = BackgroundRotation()
        self._is_memory_folder_lost = False
        self._rotation_timer: asyncio.TimerHandle | None = None
        self._next_library_check = self._loop.time() + LIBRARY_INTERVAL_S
        self._poll_timer: asyncio.TimerHandle | None = None
        self._reporter: ProcessReporter | None = None
        self._full_disk = ""
        """A warning if the log files are on a separate disk and it is full, else ""."""
        self._ended = loop.create_future()
        self._launcher: ForkLauncher | SpawnLauncher
        if self._forking:
            loads = loading_order(modules, config.auth.provider)
            on_demand = [f"{role}={module}" for role, module in modules.items() if role in ON_DEMAND_ROLES]
            self._launcher = ForkLauncher(loop, locations, loads, on_demand, self._handle)
        else:
            self._launcher = SpawnLauncher(loop, locations, spawn_modules(modules), self._handle)

    async def run(self) -> None:
        """Start all processes, and return when all have stopped."""
        self._handle(Start())
        # This work overlaps with the fork server's imports.
        forget_ended_task(self._locations.cluster_dir)
        self._connect()
        self._configs.write()
        self._rotation_timer = self._loop.call_later(0, self._rotate)
        self._poll_timer = self._loop.call_later(POLL_INTERVAL_S, self._poll_control_files)
        try:
            await self._ended
        finally:
            if self._reporter is not None:
                self._reporter.close()
            self._rotation_timer.cancel()
            self._poll_timer.cancel()
            self._launcher.close()

    def stop(self, *, at_once: bool = False) -> None:
        """Shut all processes down gracefully. With `at_once`, workers and gateways are killed."""
        if self._reporter is not None:
            self._reporter.poll_task()  # so that the other nodes learn if an upgrade is stopping this host
        self._handle(StopRequested(at_once))

    def abort(self, error: BaseException) -> None:
        """Make `run` raise `error` without a graceful shutdown. Processes exit as the lifeline closes."""
        if not self._ended.done():
            self._ended.set_exception(error)

    def restart(self, names: tuple[str, ...]) -> None:
        """Stop these processes and start them again."""
        self._handle(RestartRequested(names))

    def read_again(self, roles: tuple[str, ...] = ("gateway", CERTIFICATES, BACKUP, NOTIFIER)) -> None:
        """Make the gateways reload their certificates, secrets and keys, and failed jobs try again now."""
        for row in self._tree.records():
            if row.role in roles and row.pid:
                self._launcher.read_again(row.pid)

    async def run_task(self, role: str, timeout_s: float) -> str:
        """Run a process once, outside the tree; returns "" if it succeeds, else why it failed.

        It is killed `timeout_s` after it has reported that it is ready, so a slow start does not count.
        """
        deadline = asyncio.timeout(PROCESS_START_S * IMPORT_TIME_FACTOR)
        problem = f"Python did not start within {PROCESS_START_S * IMPORT_TIME_FACTOR} s"

        def on_ready() -> None:
            nonlocal problem
            if not deadline.expired():
                problem = f"it took more than {timeout_s:g} s"
                deadline.reschedule(self._loop.time() + timeout_s)

        task = self._tasks[role] = Task(self._loop.create_future(), on_ready)
        first = self._configs.host.host_nodes[0].name
        self._spawn(ProcessSpec(name=role, role=role, node=first))
        try:
            async with deadline:
                return await task.ended
        except TimeoutError:
            if task.pid:
                self._launcher.signal(role, task.pid, hard=True)
            return problem
        finally:
            del self._tasks[role]

    def records(self) -> list[ProcessRecord]:
        """The table of processes: the supervisor, then the others in the order of starting."""
        first = self._configs.host.host_nodes[0].name
        own = ProcessRecord(
            node=first,
            role="supervisor",
            name="supervisor",
            pid=os.getpid(),
            state="ready",
            restarts=0,
            crashes=0,
            endpoint="",
            reason=self._full_disk,
        )
        return [own, *self._tree.records()]

    def _plan(self) -> tuple[ProcessSpec, ...]:
        specs = plan(self._configs.planned, self._placement, self._added.gateways, self._console.listen)
        return specs if self._forking else tuple(spec for spec in specs if spec.role != FORK_SERVER)

    def _on_placement(self, placement: GroupNodes) -> None:
        if placement != self._placement:
            self._placement = placement
            self._handle(Replanned(self._plan()))

    def _connect(self) -> None:
        """Connect to the processes that receive the process table, replacing any earlier connections."""
        from connserver.supervisor.link import ProcessReporter

        if self._reporter is not None:
            self._reporter.close()
        self._reporter = ProcessReporter(
            self._loop,
            self._configs.host,
            self._locations,
            self.records,
            self._on_placement,
            self._restart_node,
        )
        self._reporter.usage = self._usage
        self._reporter.outdated = self._configs.outdated

    def _needed_schema(self) -> str:
        """Return the database schema of the cluster's feature level."""
        nodes = self._configs.host.host_nodes
        level = stored_feature_level(self._locations.node_dir(node.name) for node in nodes)
        return at(level or KNOWN, SCHEMAS)

    def _poll_control_files(self) -> None:
        """Apply changes to the control files (see AddedGateways, ConsoleWatcher and NodeConfigs).

        Also restarts the storage process if the feature level needs a newer schema: it migrates at startup.
        """
        self._poll_timer = self._loop.call_later(
            until_next_multiple(self._loop.time(), POLL_INTERVAL_S), self._poll_control_files
        )
        schema_before = self._schema
        self._schema = self._needed_schema()
        if self._schema > schema_before:
            self.restart((STORAGE,))
        if self._replacement.has_changed() and self._archive != (
            new := stored_replacement(self._configs.host)
        ):
            self._archive = new
            self.restart(tuple(name for name in (STORAGE, SQL, BACKUP) if name in self._tree))
        if self._configs.reload() and self._reporter is not None:
            self._reporter.outdated = self._configs.outdated
            self._reporter.changed()
        if self._reporter is not None:
            self._reporter.poll_task()
        if self._added.has_changed():
            self._handle(Replanned(self._plan()))
        if self._console.has_changed():
            self.restart((CONSOLE,))  # its address or key has changed
            self._handle(Replanned(self._plan()))

    def _restart_node(self, node: str) -> None:
        """Restart a node with its new settings, once gossip reports that the cluster can spare it."""
        before = self._configs.host
        self.removed = self._configs.removed()
        if self.removed:
            self.stop()
        elif self._configs.adopt_pending(node):
            self._use_settings(node, before)

    def _on_left_down(self, spec: ProcessSpec) -> None:
        """Revert new settings that keep a gossip process from starting, since it cannot receive a fix."""
        before = self._configs.host
        if spec.role == "gossip" and self._configs.revert_failed(spec.node):
            self._use_settings(spec.node, before)

    def _use_settings(self, node: str, before: ClusterConfig) -> None:
        """Restart the processes of a node whose settings changed. `before` is the host's previous config."""
        if self._reporter is not None:
            self._reporter.outdated = self._configs.outdated
        specs = self._plan()
        names = [spec.name for spec in specs if spec.role in ENTRY_MODULES and spec.node == node]
        if self._configs.host is not before:
            names += self._use_host_settings(before, self._configs.host)
        running = tuple(name for name in names if name in self._tree)
        self._handle(Replanned(specs))
        if running:
            self.restart(running)

    def _use_host_settings(self, before: ClusterConfig, config: ClusterConfig) -> list[str]:
        """Switch to a new host configuration, and return the host-wide processes that must restart."""
        self._on_settings(config)
        nodes_changed = {node.name for node in before.host_nodes} != {node.name for node in config.host_nodes}
        if nodes_changed or bool(before.metrics.listen) != bool(config.metrics.listen):
            self._connect()
        old = before.storage
        new = config.storage
        # The storage process drops the SQL views when it starts without them.
        storage_changed = _storage_settings(before) != _storage_settings(config) or (
            old.sql_views and not new.sql_views
        )
        names = [STORAGE, SQL] if storage_changed or before.log != config.log else []
        names.append(CONSOLE)
        if (before.https, before.log, before.local.secrets) != (
            config.https,
            config.log,
            config.local.secrets,
        ):
            names.append(CERTIFICATES)
        # The machines share these two jobs, and `https` and `local` decide whether this one is only a copy.
        affects_both = any(
            getattr(before, key) != getattr(config, key) for key in ("log", "nodes", "https", "local")
        )
        if affects_both or (before.backup, old) != (config.backup, new):
            names.append(BACKUP)
        if affects_both or before.alerts != config.alerts:
            names.append(NOTIFIER)
        return [*names, METRICS] if (before.metrics, before.log) != (config.metrics, config.log) else names

    def _handle(self, event: SupervisorEvent | Needs | Measured) -> None:
        """Pass an event to the tree and perform its effects. Events that the effects cause are queued."""
        if isinstance(event, Needs):
            self._shortages.estimated(event.name, event.objects_memory)
            return
        if isinstance(event, Measured):
            self._usage.update(event.usage)
            return
        name = getattr(event, "name", "")
        # An unknown name can be that of a task which has timed out.
        if name in self._tasks or name not in self._tree:
            self._on_task_event(name, event)
            return
        if isinstance(event, BecameReady) and self._tree.spec(name).role == "gossip":
            self._configs.on_gossip_ready(self._tree.spec(name).node)
        if isinstance(event, BecameReady) and name == CERTIFICATES:
            self.read_again(("gateway",))  # it may have obtained a certificate
        if isinstance(event, Exited) and (spec := self._tree.spec(name)).role == WORKER:
            limit_mb = worker_memory_mb(self._configs.of(spec.node))
            event = self._shortages.explain(event, spec.group, limit_mb)
            page = activity_page_path(self._locations.pages_dir(spec.node), spec.group)
            event = replace(event, in_handler=unfinished_handler(page, event.pid) is not None)
        self._events.append(event)
        if self._busy:
            return
        self._busy = True
        try:
            while self._events:
                for effect in self._tree.handle(self._events.popleft(), self._loop.time()):
                    self._perform(effect)
        finally:
            self._busy = False
        self._set_timer()

    def _on_task_event(self, name: str, event: SupervisorEvent) -> None:
        task = self._tasks.get(name)
        match event:
            case Forked(pid=pid) if task is not None:
                task.pid = pid
            case BecameReady(pid=pid) if task is not None and pid == task.pid:
                task.on_ready()
            # A run that was killed can exit after the next one has started.
            case Exited(pid=pid, reason=reason) if task and pid == task.pid and not task.ended.done():
                has_succeeded = pid != 0 and event.status == 0
                task.ended.set_result("" if has_succeeded else reason)

    def _perform(self, effect: Spawn | Signal | LogNote | TableChanged | AllStopped) -> None:
        match effect:
            case Spawn(name):
                self._spawn(self._tree.spec(name))
            case Signal(name, pid, hard):
                self._launcher.signal(name, pid, hard=hard)
            case LogNote(event, name, detail):
                log.warning(event, name=name, detail=detail)
                if event == LEFT_DOWN:
                    self._on_left_down(self._tree.spec(name))
                with contextlib.suppress(OSError, ValueError):  # the terminal may be closed
                    self._on_note(event, name, detail)
            case TableChanged():
                if self._reporter is not None:
                    self._reporter.changed()
                self._on_change()
            case AllStopped():
                if not self._ended.done():
                    self._ended.set_result(None)
            case _:
                assert_never(effect)

    def _spawn(self, spec: ProcessSpec) -> None:
        config = self._configs.of(spec.node) if spec.role in ENTRY_MODULES else self._configs.host
        dsn = external_dsn(config)
        if not dsn and spec.role in (WORKER, SQL):
            from connserver.storage.embedded import embedded_dsn

            dsn = embedded_dsn(self._locations.storage_dir)
        options = {
            "role": spec.role,
            "node": spec.node,
            "name": spec.name,
            "group": spec.group,
            "listen": spec.listen,
            "storage_dsn": dsn if spec.role in ("worker", "gossip", SQL) else "",
        }
        self._launcher.spawn(options, config)

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        due = self._tree.next_due()
        if due is not None:
            self._timer = self._loop.call_at(due, self._handle, Ticked())

    def _rotate(self) -> None:
        """Rotate the log files, and check the disks and the memory."""
        self._rotation_timer = self._loop.call_later(ROTATION_INTERVAL_S, self._rotate)
        folder = self._locations.log_dir
        self._rotation.start(folder)
        self._check_memory_folder()
        has_own_disk = device_of(folder) != device_of(self._locations.cluster_dir)  # else the nodes report it
        full = disk_full_problem(folder) if has_own_disk else ""
        if full != self._full_disk:
            self._full_disk = full
            self._perform(TableChanged())
        self._retry_with_more_memory()
        if self._reporter is not None:
            nodes = [self._locations.node_dir(node.name) / "log" for node in self._configs.host.host_nodes]
            folders = [self._locations.cluster_dir, *nodes, folder]
            self._reporter.low_disk = low_disk(folders, self._configs.host.replication.wal_max_bytes)
            self._reporter.low_memory = low_memory()
            if self._loop.time() >= self._next_library_check:
                self._next_library_check = self._loop.time() + LIBRARY_INTERVAL_S
                self._reporter.replaced_library = min(system.replaced_libraries(), default="")

    def _check_memory_folder(self) -> None:
        if not self._is_memory_folder_lost and is_memory_folder_lost(self._locations.cluster_dir):
            self._is_memory_folder_lost = True
            log.warning("memory_folder.lost", reason=LOST_FOLDER)

    def _retry_with_more_memory(self) -> None:
        """Restart the workers that are down for lack of memory, if the host has gained some."""
        relieved = self._shortages.poll()
        if down := [
            row.name for row in self._tree.records() if row.name in relieved and row.state == "failed"
        ]:
            self.restart(tuple(down))


def _storage_settings(config: ClusterConfig) -> tuple[object, ...]:
    """The settings for which the storage process must restart."""
    node = config.host_nodes[0]
    address = (node.host, database_port(config, node.name)) if config.shares_embedded else None
    return config.storage.dsn, config.storage.idle_s, address


def loading_order(modules: dict[str, str], provider: str = "") -> list[str]:
    """Return the fork server's imports as `role=module`, starting with the slowest to start: storage.

    `provider` is the authentication provider.
    """
    first = [f"{STORAGE}={modules[STORAGE]}"]
    others = [
        f"{role}={module}" for role, module in modules.items() if role not in (STORAGE, *ON_DEMAND_ROLES)
    ]
    preloaded = (*PRELOADED, "connserver.auth.tokens") if provider in ("hmac", "jwt") else PRELOADED
    return [*first, *(f"={module}" for module in preloaded), *others]


def spawn_modules(modules: dict[str, str]) -> dict[str, str]:
    """The argument of `python -m` for each role; for gossip, worker and gateway it is their package."""
    return {
        role: module.partition(".")[0] if module == ENTRY_MODULES.get(role) else module
        for role, module in modules.items()
    }
