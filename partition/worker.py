"""The worker process of one partition group on one node.

It loads the group's state and its plugins, applies the group's log as a backup, and executes requests while
it has a grant. `role_rules` decides what it does when its role changes, `promotion` builds what runs on a
primary, and `serving.primary` executes.

Invariant: either the backup or the primary changes the group's state, never both.
"""

from __future__ import annotations

import asyncio
import os
import secrets
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path
from typing import Any
from weakref import ref

import zmq

from connserver import telemetry
from connserver.cluster.activity_page import ActivityWriter, activity_page_path, unfinished_handler
from connserver.cluster.messages import (
    BACKUP,
    DRAINING,
    STALE_GRANT,
    AdminReply,
    BarrierPassed,
    Committed,
    Deliver,
    Drained,
    Rebase,
    Refused,
    Role,
    RouteEntry,
    WorkerReport,
)
from connserver.cluster.route_feed import RouteFeed
from connserver.cluster.states import PLUGINS_UNLOADABLE
from connserver.errors import ClusterError, PluginLoadError
from connserver.limits import PLUGIN_CHECK_S, PLUGIN_RETRY_S
from connserver.native import stacks
from connserver.protocol.records import replace
from connserver.runtime.clock import ClusterClock
from connserver.runtime.metrics import MetricsSocket, Sample
from connserver.runtime.process import RESTART_STATUS, Lifeline, ProcessOptions
from connserver.runtime.worker_memory import worker_memory_mb
from connserver.storage.ownership import ArchiveAccess
from connserver.system import IMPORT_TIME_FACTOR
from connserver.system.event_loop import busy_clock
from connserver.transport.driver import create_process_loop, open_context
from connserver.util.files import replace_file
from partition.features.dispatcher import Dispatcher
from partition.kernel.handlers.deadline import Watchdog
from partition.kernel.handlers.log_attribution import LogAttribution
from partition.kernel.handlers.methods import Method
from partition.process.admin_commands import AdminCommands
from partition.process.attachment import MIN_ATTACH_INTERVAL_S, Attachment
from partition.process.globals_reset import GlobalsReset
from partition.process.gossip_link import GrantedLog, WorkerGossipLink
from partition.process.half_done import end_after_exceptions, end_after_memory_errors
from partition.process.incident_file import IncidentFile
from partition.process.listener import WorkerListener
from partition.process.main_thread import running_loop
from partition.process.memory import ProcessMemory, ignore_core_count
from partition.process.metrics import primary_samples
from partition.process.plugin_commands import PluginCommands
from partition.process.plugin_loading import PluginLoader
from partition.process.promotion import ActivePrimary, WorkerServices, promote
from partition.process.report import report
from partition.process.role_rules import Action, WorkerStatus, next_action
from partition.process.worker_memory import WorkerMemory
from partition.process.worker_state import WorkerState
from partition.serving.backup import Backup
from partition.serving.culprits import incident_of
from partition.serving.primary import Primary
from partition.versions.version_manager import new_version_manager
from partition.versions.world_modules import imported_world_modules
lazy from partition.debugging.link import DebugLink

STOP_COMMIT_S = 1.0
"""How long a stopping primary waits until what it has executed is committed."""

STOP_ARCHIVE_S = 5.0
"""How long it may then take to archive that."""

STOP_QUICKLY_S = 3.0
"""The exit deadline when stopping because of an error. Other workers serve the group meanwhile, but have no
standby.
"""

STOP_S = STOP_COMMIT_S + STOP_ARCHIVE_S + 2.5
"""The exit deadline for a graceful stop. It is shorter than the supervisor's timeout for killing the
process.
"""

STOP_POLL_INTERVAL_S = 0.01
"""How often a stopping primary checks whether everything has committed."""

LISTEN_RETRY_S = 0.1
"""How long a worker whose port is taken waits before it tries again."""

log = telemetry.get_logger(__name__)


class Worker:
    """A worker process. The future `stopped` resolves to its exit status."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        options: ProcessOptions,
        memory: ProcessMemory | None = None,
    ) -> None:
        self._loop = loop
        self._options = options
        self._incidents = IncidentFile(options.locations.log_dir, options.node)
        self._config = options.config
        self._group = options.group
        self._dispatcher: ref[Dispatcher] | None = None
        """A weak reference, so that the objects are released when the grant ends."""
        self._memory = WorkerMemory(loop, lambda: self._state.backup, memory)
        self._boot = secrets.randbits(63)
        self._context = open_context(loop, options.config.cluster_secret_file)
        self._role = Role(
            group=options.group,
            grant=0,
            role=BACKUP,
            era=0,
            view=0,
            attached=False,
            commit=0,
            archived=0,
            gossip=0,
        )
        self._access = ArchiveAccess(options.storage_dsn)
        self._services: WorkerServices | None = None
        self._active: ActivePrimary | None = None
        self._lost_grant = 0
        """The last grant that has ended for good, or 0."""
        self._globals = GlobalsReset(
            loop,
            expire=lambda: self._plugins.expire_globals(),
            withdraw=lambda: self._gossip.report_now(),
            reset=self._reset_globals,
        )
        self._stopping = False
        self._is_committing = False
        """Whether a stopping primary still needs the log's messages, to commit what it has executed."""
        self.stopped: asyncio.Future[int] = loop.create_future()
        self._lifeline = Lifeline(loop, options, lambda reason: self._stop(reason, 0))
        self._watchdog = Watchdog(loop)
        self._primary_monitor: Watchdog | DebugLink = self._watchdog
        """Runs while this worker has a grant."""
        if options.config.local.debug:
            from partition.debugging import link

            self._primary_monitor = link.DebugLink(loop, options)
        self._clock = ClusterClock()
        self._metrics_socket = MetricsSocket(loop, options, self._metrics)

    def running(self) -> Method | None:
        """Return the callback that is being executed, if any."""
        dispatcher = self._dispatcher() if self._dispatcher is not None else None
        return dispatcher.running if dispatcher is not None else None

    def _on_dispatcher(self, dispatcher: Dispatcher) -> None:
        self._dispatcher = ref(dispatcher)

    def guard_load(self) -> None:
        """Exit with an explanation if the group turns out not to fit into memory. Call it before `start`."""
        self._memory.guard_load(self._lifeline, self._access, self._group)

    def start(self) -> None:
        """Listen, and connect to the gossip process."""
        folder = self._options.locations.node_dir(self._options.node)
        self._report_native_crash(folder)
        self._plugins = new_version_manager(self._config, folder, self._group)
        self._plugin_loader = PluginLoader(self._loop, self._plugins)
        self._listen()

    def _page_path(self) -> Path:
        return activity_page_path(self._options.locations.pages_dir(self._options.node), self._group)

    def _report_native_crash(self, folder: Path) -> None:
        """Add the native stack of the previous worker's crash to the incident of its handler."""
        page = self._page_path()
        frames = stacks.take_over(folder / f"w-{self._group}.stack", page)
        if not frames:
            return
        text = "\n".join([f"a worker crashed in the native function {frames[0]}", *frames])
        handler = unfinished_handler(page)
        self._incidents.report(text, incident_of(handler[2]) if handler else "")

    def _listen(self) -> None:
        """Listen, as soon as the port is free: the process that this one replaces may still use it."""
        if self._stopping:
            return
        endpoint = self._options.locations.worker_endpoint(self._options.node, self._group)
        try:
            self._listener = WorkerListener(
                self._loop,
                self._context,
                endpoint,
                self._config.digest,
                active=lambda: self._active,
                is_lost=lambda grant: grant == self._lost_grant,
            )
        except zmq.ZMQError as error:
            if error.errno != zmq.EADDRINUSE:
                raise
            self._lifeline.waiting(f"another process is using its address {endpoint.removeprefix('tcp://')}")
            self._loop.call_later(LISTEN_RETRY_S, self._listen)
            return
        except ClusterError as error:
            self._lifeline.waiting(str(error))
            self._loop.call_later(LISTEN_RETRY_S, self._listen)
            return
        self._connect()

    def _connect(self) -> None:
        options = self._options
        locations = self._options.locations
        self._state = self._new_state()
        self._plugin_commands = PluginCommands(
            self._loop,
            self._plugins,
            backup=lambda: self._state.backup,
            active=lambda: self._active,
            reply=self._reply,
            refused=lambda why: self._stop(f"the group's plugins cannot be loaded: {why}", RESTART_STATUS),
            changed=lambda: self._gossip.report_now(),
            memory=self._memory.admission,
            time_limit=nullcontext if self._config.local.debug else self._import_time_limit,
            level=lambda: self._role.level,
        )
        self._commands = AdminCommands(
            self._group,
            self._state,
            self._plugin_commands,
            active=lambda: self._active,
            clock=self._clock,
            reply=self._reply,
            on_split=lambda: self._end_grant(is_split=True),
        )
        self._attachment = Attachment(self._group, os.getpid(), self._listener.endpoint)
        self._gossip = WorkerGossipLink(
            self._loop,
            locations.gossip_pipe(options.node),
            self._attachment.hello(),
            self._on_role,
            self._on_message,
            self._commands.execute,
            self._report,
            may_pause=self._config.local.debug,
        )
        identity = b"worker-routes:%d:%d" % (self._group, os.getpid())
        self._routes = RouteFeed(
            self._loop, self._context, self._config, locations, options.name, identity, self._on_routes
        )

    def _new_state(self) -> WorkerState:
        return WorkerState(
            self._loop,
            self._context,
            self._config,
            self._access,
            self._group,
            self._listener.endpoint,
            node_dir=self._options.locations.node_dir(self._options.node),
            route=lambda: self._routes.entry(self._group),
            load_plugins=self._plugin_loader.load,
            on_loaded=self._on_loaded,
            on_refused=self._on_plugins_refused,
            on_waiting=self._lifeline.waiting,
            memory=self._memory.admission,
        )

    def _start_services(self) -> None:
        """Called with the first Role: the gossip process has handled the exit of the worker before this one,
        so its notes in shared memory are no longer needed."""
        options = self._options
        self._services = WorkerServices(
            loop=self._loop,
            context=self._context,
            config=self._config,
            node=options.node,
            group=self._group,
            plugins=self._plugins,
            incidents=self._incidents,
            note=ActivityWriter(self._page_path()),
            send=self._listener.send,
            boot=self._boot,
            route=self._routes.entry,
            clock=self._clock,
            on_dispatcher=self._on_dispatcher,
            set_reading=self._listener.set_reading,
            busy_clock=busy_clock(self._loop),
            heartbeat=self._heartbeat,
            memory=self._memory.admission,
            archive=self._access,
        )
        self._watchdog.page = self._services.note
        self._state.load(self._role.era, 0)

    def _heartbeat(self) -> None:
        """Show the gossip process that a long execution is within its time limits."""
        assert self._services is not None
        self._services.note.step()

    def _import_time_limit(self) -> AbstractContextManager[None]:
        """End the process if the import of a new version hangs, because its thread cannot be interrupted."""
        limit_s = PLUGIN_CHECK_S * IMPORT_TIME_FACTOR
        reason = f"the plugin was not loaded within {limit_s:g} s"
        return self._watchdog.time_limit(limit_s, lambda: self._stop(reason, 1))

    def _on_plugins_refused(self, why: str) -> None:
        """The state is loaded, but not the plugins that it names."""
        if self._plugins.configuration_failed or not self._plugins.problem:
            self._stop(f"the plugins cannot be used: {why}", 1)
            return
        # Try again later, because the group can choose other plugins; until then this worker does not attach.
        route = self._routes.entry(self._group)
        self._plugin_loader.failed(route)
        if self._plugin_loader.awaits_last_resort(route):
            self._lifeline.waiting("the stored plugins cannot be loaded; about to try their directories")
        else:
            with suppress(OSError):  # a status line has only the beginning of a list of edits
                replace_file(self._options.locations.plugin_problem_file(self._options.name), why, sync=False)
            self._lifeline.waiting(why, PLUGINS_UNLOADABLE)
        self._gossip.report_now()
        self._loop.call_later(PLUGIN_RETRY_S, self._state.load, self._role.era, 0)

    def _on_loaded(self) -> None:
        if self._lost_grant:
            self._globals.finish()  # it attaches too
        else:
            self._attach()
            self._gossip.report_now()
        self._lifeline.ready(self._listener.endpoint)
        self._lifeline.preload(imported_world_modules())
        self._plugin_commands.indexes.complete()

    # --- the role ---

    def _on_role(self, role: Role) -> None:
        if role.group != self._group or self._stopping:
            return
        before, self._role = self._role, role
        has_new_role = (role.grant, role.role) != (before.grant, before.role)
        has_new_view = (role.era, role.view) != (before.era, before.view)
        if has_new_role or has_new_view:
            log.info("worker.role", role=role.role, grant=role.grant, era=role.era, view=role.view)
        if role.cluster_id:
            self._access.cluster_id = role.cluster_id
            self._access.has_log = role.commit > 0
        if self._services is None and role.era and self._access.cluster_id:
            self._start_services()
        if self._state.archiver is not None and self._active is None:
            self._state.archiver.archived_by_primary(role.archived)
        if self._state.backup is not None:
            self._state.backup.archived_upto(role.archived)
        is_same_log = (before.gossip, before.era) == (role.gossip, role.era)
        announced = before.commit if is_same_log else 0
        self._perform(next_action(role, self._status(announced)), role)
        if before.role == DRAINING and self._active is None:
            self._globals.handed_over()
        backup = self._state.backup
        if backup is not None and backup.applied >= role.commit:
            self._memory.on_caught_up()
        if self._active is not None:
            self._follow_clock(self._active.primary, role)
            self._active.primary.set_level(role.level)
            self._active.primary.pulse()

    def _follow_clock(self, primary: Primary, role: Role) -> None:
        """Time never jumps under a grant. After a step, the next grant rebuilds all timeouts and schedules
        from the stored state, as after a failover."""
        if role.clock is None:
            return
        if self._clock.is_step(role.clock):
            primary.retire(self._end_grant)
        else:
            self._clock.follow(role.clock)

    def _status(self, announced: int) -> WorkerStatus:
        backup = self._state.backup
        active = self._active
        if backup is None:
            return WorkerStatus()
        if active is None:
            return WorkerStatus(
                backup.era, backup.applied, backup.received, lost_grant=self._lost_grant, announced=announced
            )
        return WorkerStatus(
            era=backup.era,
            applied=backup.applied,
            grant=active.grant,
            gossip=active.gossip,
            draining=active.primary.draining,
            lost_grant=self._lost_grant,
        )

    def _perform(self, action: Action, role: Role) -> None:
        match action:
            case Action.NOTHING:
                pass
            case Action.PROMOTE:
                self._promote(role)
            case Action.DRAIN if self._active is not None:
                self._active.primary.drain()
            case Action.RESUME if self._active is not None:
                self._active.primary.resume()
            case Action.REPORT_DRAINED:
                self._gossip.send(Drained(self._group, role.grant))
            case Action.END_GRANT:
                self._end_grant()
            case Action.ATTACH_AGAIN:
                self._attach_again()
            case Action.REPEAT_ATTACH:
                self._repeat_attach(role)
            case Action.REFUSE:
                self._refuse(role)
            case Action.RELOAD:
                self._state.load(role.era, 0)

    def _refuse(self, role: Role) -> None:
        backup = self._state.backup
        assert backup is not None
        why = (
            f"the archive is ahead of the log: it has op {backup.applied}, and the log ends at op "
            f"{role.commit}; see `cs-cluster recover`"
        )
        if why != self._state.problem:
            log.error("archive.ahead_of_log", state=backup.applied, commit=role.commit)
        self._state.problem = why

    def _attach(self) -> None:
        """Ask the replica for the entries that follow the current state."""
        backup = self._state.backup
        assert backup is not None
        if self._globals.is_pending:
            return
        backup.archived = self._role.archived
        after = min(backup.after, backup.applied)
        attach = self._attachment.begin(
            backup.era, backup.applied, after, self._role.gossip, self._loop.time()
        )
        self._gossip.send(attach)

    def _attach_again(self) -> None:
        if self._attachment.may_retry(self._loop.time()):
            self._attach()

    def _attach_when_possible(self) -> None:
        """Attach again as soon as the last attempt is old enough, unless it has succeeded meanwhile."""
        if self._active is not None or self._stopping or self._state.backup is None:
            return  # a state that is being loaded is attached by `_on_loaded`
        if self._attachment.may_retry(self._loop.time()):
            self._attach()
        else:
            self._loop.call_later(MIN_ATTACH_INTERVAL_S, self._attach_when_possible)

    def _repeat_attach(self, role: Role) -> None:
        if self._attachment.is_lost(role.gossip, self._loop.time()):
            self._attach()
        else:
            self._gossip.send(self._attachment.current())

    def _promote(self, role: Role) -> None:
        backup = self._state.backup
        archiver = self._state.archiver
        services = self._services
        assert backup is not None and archiver is not None and services is not None
        if self._globals.is_pending:
            # The grant has crossed the report that revokes it, and the group may have no other worker.
            self._lost_grant = role.grant
            self._globals.finish()
            return
        self._globals.cancel()
        granted = GrantedLog(self._gossip, self._group, role.grant)
        if role.clock is not None:
            self._clock.follow(role.clock)
        self._memory.before_promotion()
        try:
            self._plugins.load_from(backup.store, is_promoted=True)
            active = self._active = promote(services, backup, archiver, granted, role)
        except PluginLoadError as error:
            log.error("plugin.refused", error=str(error))
            status = 1 if self._plugins.configuration_failed else RESTART_STATUS
            self._stop(f"the plugins cannot be used: {error}", status)
            return
        primary = active.primary
        services.plugins.keep_for_jobs(active.background.folders.values())
        self._state.promoted(role.view, primary.take_snapshot, primary.enter_round, primary.wake_archivers)
        self._primary_monitor.start()
        primary.when_active(
            lambda: self._plugins.store_plugin_set(primary.group.store, primary.group.system_objects)
        )
        self._listener.open_early_streams(active)
        self._gossip.report_now()

    def _end_grant(self, *, is_split: bool = False) -> None:
        """Become a backup again. If `is_split`, a grant for the rest of the group follows at once.

        If something was executed that has not committed, the process is replaced instead: plugins may have
        changed data in memory, which cannot be rolled back.
        """
        active = self._active
        assert active is not None
        queue = active.primary.queue
        if active.primary.has_uncommitted():
            log.warning("worker.deposed_ahead", head=queue.head, commit=queue.commit)
            self._stop("the grant ended while executed entries were not committed", RESTART_STATUS)
            return
        log.info("worker.deposed", op=queue.commit)
        self._lost_grant = active.grant
        self._stop_primary(active)
        self._memory.free_later()
        self._state.demoted(queue.commit, is_split=is_split)
        assert self._state.backup is not None
        self._globals.demoted(self._state.backup.era, queue.commit)
        self._attach_when_possible()
        self._gossip.report_now()

    def _reset_globals(self) -> None:
        """Import the plugins again if their globals have changed, and attach."""
        backup = self._state.backup
        if backup is None or self._stopping:
            return  # `_on_loaded` comes back here
        try:
            with running_loop(None):
                is_imported = self._plugins.reset_globals(backup.store)
        except PluginLoadError as error:
            self._stop(f"the plugins cannot be imported again in this process: {error}", RESTART_STATUS)
            return
        if is_imported:
            log.info("plugins.globals_reset")
            backup.store.bind(self._plugins.current.table.kinds)
            self._memory.free_later()
        self._attach()
        self._gossip.report_now()

    def _stop_primary(self, active: ActivePrimary) -> None:
        self._active = None
        active.stop()
        self._routes.close()
        self._primary_monitor.close()

    # --- the log ---

    def _on_message(self, message: Any) -> None:
        backup = self._state.backup
        if backup is None or (self._stopping and not self._is_committing):
            return
        try:
            if self._active is not None:
                self._receive_as_primary(message, self._active)
            elif getattr(message, "group", None) == self._group:
                self._receive_as_backup(message, backup)
        except ValueError as error:
            # this process's state does not match the log, so a new process must load it again
            log.error("log.unexpected", error=str(error))
            self._stop("the log does not match this worker's state", RESTART_STATUS)

    def _receive_as_backup(self, message: Any, backup: Backup) -> None:
        if isinstance(message, Deliver):
            assert self._services is not None
            if not backup.deliver(message, self._services.note.step):
                self._attach_again()
            self._globals.applied(backup.era, backup.applied)
            if self._state.follow_split():
                self._gossip.report_now()
            if self._plugins.plugin_set_changed(backup.store):
                self._plugin_commands.follow(backup.store)
        elif isinstance(message, Rebase):
            if message.era != backup.era or message.op > backup.applied:
                self._state.load(message.era, message.op)
            else:
                backup.rebased()
                self._attach_again()

    def _receive_as_primary(self, message: Any, active: ActivePrimary) -> None:
        if isinstance(message, Rebase):
            self._end_grant()
        elif getattr(message, "grant", None) != active.grant:
            return
        elif isinstance(message, Committed):
            active.primary.committed(message.op)
        elif isinstance(message, BarrierPassed):
            active.primary.barrier_passed(message.token)
        elif isinstance(message, Refused):
            if message.reason == STALE_GRANT:
                self._end_grant()
            else:
                active.primary.refused(message)

    def _on_routes(self, entries: list[RouteEntry]) -> None:
        if self._state.backup is None:
            self._state.routed()
        if self._active is not None:
            self._active.delivery.routed(entries)

    # --- operators ---

    def _reply(self, reply: AdminReply) -> None:
        self._gossip.send(reply)

    def _report(self) -> WorkerReport:
        self._state.reclaimer.check_growth()
        if not self._stopping:  # a stopped primary's objects can have uncommitted changes
            self._state.protect(self._role)
        self._memory.update(is_primary=self._active is not None)
        if self._active is not None:
            self._active.workload.sample()
        plugins = self._plugins.describe_plugins()
        current = report(self._group, plugins, self._state, self._active, self._memory.admission)
        if self._active is not None:
            current = replace(current, plugin_changes=list(self._plugins.current.plugin_set.changes))
        return replace(current, is_loading=True) if self._globals.is_pending else current

    def _metrics(self) -> list[Sample]:
        active = self._active
        archiver = self._state.archiver
        return [] if active is None or archiver is None else primary_samples(self._group, active, archiver)

    # --- shutdown ---

    def _stop(self, reason: str, status: int) -> None:
        if self._stopping:
            return
        self._stopping = True
        self._globals.cancel()
        if not hasattr(self, "_listener"):  # it still waits for its port, and has started nothing
            self.stopped.set_result(status)
            return
        if status:
            self._listener.close()  # a graceful stop still has its last replies to send
        log.info("worker.stopping", reason=reason, status=status)
        self._watchdog.exit_within(STOP_QUICKLY_S if status else STOP_S, status)
        self._loop.create_task(self._shut_down(status))

    async def _shut_down(self, status: int) -> None:
        deadline = self._loop.time() + STOP_COMMIT_S + STOP_ARCHIVE_S
        try:
            if status == 0:
                if self._active is not None:
                    await self._commit_rest(self._active.primary)
                self._listener.close()
                await self._state.protect_before_exit(self._role)
            if self._active is not None:
                self._stop_primary(self._active)
            left_s = max(0.0, deadline - self._loop.time())
            await self._state.stop(min(STOP_ARCHIVE_S, left_s), quickly=status != 0)
            if self._services is not None:
                self._services.note.close()
        finally:
            if not self.stopped.done():
                self.stopped.set_result(status)

    async def _commit_rest(self, primary: Primary) -> None:
        """Wait until everything that was executed has committed. Otherwise the archive would lack it."""
        self._is_committing = True
        primary.drain()
        until = self._loop.time() + STOP_COMMIT_S
        while not primary.is_drained and self._loop.time() < until:
            await asyncio.sleep(STOP_POLL_INTERVAL_S)
        self._is_committing = False

    def close(self) -> None:
        """Release sockets and signal handlers."""
        self._metrics_socket.close()
        self._lifeline.close()
        self._context.destroy(linger=0)


def main(options: ProcessOptions) -> int:
    """Run a worker until it is stopped; returns the exit status of the process."""
    loop = create_process_loop()
    ignore_core_count(loop)
    memory = ProcessMemory(worker_memory_mb(options.config), f"group {options.group}")
    end_after_exceptions(loop, memory.remove_limit)
    end_after_memory_errors(memory.remove_limit)
    worker = Worker(loop, options, memory)
    telemetry.attribute(LogAttribution(worker.running))
    try:
        worker.guard_load()
        worker.start()
        return loop.run_until_complete(worker.stopped)
    finally:
        worker.close()
        loop.close()
