"""Executes the admin commands that list, check, preload or change the plugins of a group.

The group keeps serving meanwhile: plugins are tested in a separate process and loaded in a thread, and only
the switch happens in the event loop, between two calls. A change is answered when the switch has committed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import AbstractContextManager, nullcontext
from typing import Final

from msgspec.structs import replace

from connserver import telemetry
from connserver.cluster.admin_api.plugins import (
    ChangePlugin,
    CheckPluginChange,
    ListGroupPlugins,
    PluginChanged,
    PreloadPluginChange,
)
from connserver.cluster.admin_api.server import parse_request
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import AdminReply, AdminRequest
from connserver.errors import TRY_AGAIN, ClusterError, PluginLoadError, Retryable, Unsupported
from connserver.runtime.memory_needs import mebibytes, spare_for_plugins
from partition.objects.kinds import Kinds
from partition.objects.memory import MemoryLimit
from partition.objects.store import Store
from partition.process_memory import free_unloaded_plugins
from partition.promotion import ActivePrimary
from partition.serving.backup import Backup
from partition.versions.loading import LoadedPlugins
from partition.versions.plugin_set import PluginSet
from partition.versions.version_manager import PlannedChange, PluginChange, VersionManager

PLUGIN_REQUESTS: Final = (ListGroupPlugins, CheckPluginChange, PreloadPluginChange, ChangePlugin)
PLUGIN_COMMANDS: Final = frozenset(request.command.name for request in PLUGIN_REQUESTS)

INDEX_BATCH_OBJECTS = 256
"""The number of objects that are indexed in one turn, which takes a few milliseconds."""
PRELOAD_KEPT_S = 300.0
"""A preloaded version that the group has not switched to is unloaded after this time."""

log = telemetry.get_logger(__name__)


class PluginCommands:
    """The plugin commands of one worker.

    * `backup()` returns the worker's state, or None while it is loading.
    * `active()` returns the primary, or None on a backup.
    * `refused(reason)` is called if this worker cannot load its group's plugin set.
    * `changed()` is called when the plugins have changed, so that a new report is sent.
    * `time_limit()` is entered while a new version is imported.
    * `level()` returns the active feature level.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        versions: VersionManager,
        *,
        backup: Callable[[], Backup | None],
        active: Callable[[], ActivePrimary | None],
        reply: Callable[[AdminReply], None],
        refused: Callable[[str], None],
        changed: Callable[[], None],
        memory: MemoryLimit | None = None,
        time_limit: Callable[[], AbstractContextManager[None]] = nullcontext,
        level: Callable[[], int] = lambda: KNOWN,
    ) -> None:
        self._level = level
        self._memory = memory
        self._time_limit = time_limit
        self._loop = loop
        self._versions = versions
        self._backup = backup
        self._active = active
        self._reply = reply
        self._refused = refused
        self._changed = changed
        self._busy = False
        self._unload_timer: asyncio.TimerHandle | None = None
        self._imported: set[str] = set()
        """The digests of the last plugin set that was imported for a change."""
        self._last_plan: tuple[PluginChange, PlannedChange] | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def execute(self, message: AdminRequest) -> None:
        """Execute one of the `PLUGIN_COMMANDS`. The reply to a check or a change is sent later."""
        try:
            # A change must not silently ignore an option, but a listing may.
            is_listing = message.command == ListGroupPlugins.command.name
            request = parse_request(message.command, message.arguments, ignore_unknown=is_listing)
            if isinstance(request, ListGroupPlugins):
                backup = self._backup()
                plugins = self._versions.describe(
                    None if backup is None else backup.store, is_changing=self._busy
                )
                self._reply(AdminReply(message.number, request.encode_result(plugins), ""))
                return
            assert isinstance(request, CheckPluginChange | ChangePlugin)
            change = PluginChange.of(request)
        except ValueError as error:
            self._refuse(message, error if isinstance(error, Unsupported) else ClusterError(str(error)))
            return
        if self._busy:
            reason = f"another plugin change is in progress on this worker: {TRY_AGAIN}"
            self._refuse(message, Retryable(reason))
            return
        self._busy = True
        self._start(self._apply_change(message, request, change))

    def follow(self, store: Store) -> None:
        """Load the group's new plugin set on a backup, before it may become primary."""
        plugin_set, code = self._versions.stored_plugin_set(store)
        self._start(self._load(plugin_set, code))

    def _start(self, work: Coroutine[object, object, None]) -> None:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _load(self, plugin_set: PluginSet | None, code: dict[str, bytes]) -> None:
        try:
            await asyncio.to_thread(self._versions.load, plugin_set, code)
        except PluginLoadError as error:
            log.error("plugin.refused", error=str(error))
            self._refused(str(error))
            return
        kinds = self._versions.current.table.kinds
        await self._read_indexes(kinds)
        backup = self._backup()
        if backup is not None and self._active() is None:
            backup.store.bind(kinds)
            free_unloaded_plugins()
        self._imported -= self._versions.current.plugin_set.digests  # the preload needs no second collection
        self._log_plugin_set("plugins.followed")
        self._changed()

    async def _apply_change(
        self, message: AdminRequest, request: CheckPluginChange | ChangePlugin, change: PluginChange
    ) -> None:
        if self._unload_timer is not None:
            self._unload_timer.cancel()
            self._unload_timer = None
        try:
            if isinstance(request, ChangePlugin):
                await self._change(message, request, change)
                return
            if isinstance(request, PreloadPluginChange):
                plan = await self._preload(change)
            else:
                self._unload()  # an abandoned version must not count against this one's memory
                plan = await self._plan(change, only_check=True)
            self._reply(AdminReply(message.number, request.encode_result(plan.describe()), ""))
        except PluginLoadError as error:
            self._refuse(message, ClusterError(str(error)))
        except Retryable as error:
            self._refuse(message, error)
        finally:
            self._busy = False
            if self._unload_timer is None:  # later, because an exception still refers to the version
                self._unload_timer = self._loop.call_later(0, self._unload)
            backup = self._backup()
            if backup is not None:
                backup.store.drop_unused_indexes()

    async def _preload(self, change: PluginChange) -> PlannedChange:
        before, code, _ = self._versions.plan_input(self._store())
        plan = await asyncio.to_thread(self._versions.untested_plan, change, before, code)
        await self._import(plan)
        self._unload_timer = self._loop.call_later(PRELOAD_KEPT_S, self._unload)
        return plan

    async def _change(self, message: AdminRequest, request: ChangePlugin, change: PluginChange) -> None:
        plan = await self._plan(change, only_check=False)
        new = await self._import(plan)
        await self._read_indexes(new.table.kinds, self._memory)
        active = self._active()
        if active is None:
            raise Retryable(f"this worker is no longer the group's primary: {TRY_AGAIN}")
        active.primary.run_command(
            message.number, lambda: request.encode_result(self._switch(active, plan, new))
        )

    async def _import(self, plan: PlannedChange) -> LoadedPlugins:
        """Load the new plugins into this process. Raises PluginLoadError if they leave too little memory."""
        # If the plugin ends the process silently, the supervisor reports this as the last line.
        log.info("plugins.loading", name=plan.name)
        self._imported = plan.plugin_set.digests
        memory = self._memory
        with self._time_limit():
            spare, before = (memory.spare(), memory.measure()) if memory else (0, 0)
            new = await asyncio.to_thread(self._versions.prepare, plan)
        if memory and (used := memory.measure() - before) > spare:
            raise PluginLoadError(f"plugin {plan.name} took {mebibytes(used)}; {spare_for_plugins(spare)}")
        return new

    def _unload(self) -> None:
        """Free the versions that the group does not use."""
        self._versions.drop_unused()
        if self._imported:
            free_unloaded_plugins()
        self._imported = set()

    def _store(self) -> Store:
        backup = self._backup()
        if backup is None:
            raise Retryable(f"the worker is loading the group's state: {TRY_AGAIN}")
        return backup.store

    async def _read_indexes(self, kinds: Kinds, memory: MemoryLimit | None = None) -> None:
        """Build new indexes in small steps, so that the first lookup does not block the worker.

        With `memory`, raises PluginLoadError if they do not fit, before an allocation can fail.
        """
        while (backup := self._backup()) is not None and backup.store.read_indexes(
            kinds, INDEX_BATCH_OBJECTS
        ):
            if memory is not None and memory.is_nearly_exhausted():
                raise PluginLoadError(
                    f"the plugin's new indexes do not fit into the worker's {memory.limit >> 20} MiB; raise "
                    "`worker_memory_mb` in `[limits]` and run `cs-cluster apply` first; nothing was changed"
                )
            await asyncio.sleep(0)

    async def _plan(self, change: PluginChange, *, only_check: bool) -> PlannedChange:
        plan_input = self._versions.plan_input(self._store())
        last, self._last_plan = self._last_plan, None
        key = replace(change, revision=None)
        # A check never reuses a plan: objects may have been created since an earlier `plugin check`.
        if not only_check and last is not None and last[0] == key and last[1].before == plan_input[0]:
            return last[1]  # the preceding check has tested this very change
        spare = self._memory.spare() if self._memory else None
        plan = await asyncio.to_thread(self._versions.plan, change, plan_input, spare, self._level)
        self._last_plan = key, plan
        return plan

    def _switch(self, active: ActivePrimary, plan: PlannedChange, new: LoadedPlugins) -> PluginChanged:
        """Activate the new plugins. Runs between two calls of the primary."""
        group = active.primary.group
        if self._versions.current.plugin_set.revision != plan.before.revision:
            raise ClusterError(
                "the group's plugins were changed concurrently; check `cs-cluster plugin list` and try again"
            )
        # Waiting inputs run with the old code, and may create objects that the new code cannot read.
        group.run_inputs()
        try:
            new.table.refuse_unreadable(group.store)
        except PluginLoadError as error:
            raise ClusterError(str(error)) from None
        # The plugin set is written first: converting objects can take several log entries, and after a crash
        # between them, the old plugins could not read the converted objects.
        result = self._versions.switch(plan, new, group.store, group.system_objects)
        active.use(new)
        self._log_plugin_set("plugins.switched")
        self._loop.call_soon(self._changed)
        return result

    def _log_plugin_set(self, event: str) -> None:
        plugin_set = self._versions.current.plugin_set
        log.info(event, revision=plugin_set.revision, plugins=plugin_set.summary)

    def _refuse(self, message: AdminRequest, error: ClusterError) -> None:
        log.warning("plugins.refused", command=message.command, error=str(error))
        self._reply(AdminReply.failure(message.number, error))
