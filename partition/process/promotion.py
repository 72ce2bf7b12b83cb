"""Builds everything that runs on a primary when a worker receives its grant.

This is part of the failover pause, so it must be fast. The plugins, objects and archiver are prepared in
advance; only what depends on the state at the time of the grant is built here.
"""

from __future__ import annotations

import asyncio
import gc
import random
import secrets
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any

from msgspec import Struct

from connserver import telemetry
from connserver.cluster.activity_page import ActivityWriter
from connserver.cluster.messages import Role
from connserver.config import ClusterConfig
from connserver.config.rehearsals import is_isolated
from connserver.errors import ClientError
from connserver.limits import JOB_PROCESS_MEMORY_BYTES
from connserver.plugin import Result
from connserver.plugin.context import Topology
from connserver.plugin.providers import ProviderSettings, use_provider_settings
from connserver.plugin.secret_cipher import decrypt, key_file
from connserver.plugin.secrets import use_secrets
from connserver.protocol.model import Value
from connserver.runtime.clock import ClusterClock
from connserver.storage.ownership import ArchiveAccess
from connserver.transport import sockets
from partition.archive.archiver import Archiver
from partition.archive.in_flight import users_in_transactions
from partition.archive.purge import KindNames, Purger
from partition.features.background.job_processes.messages import Settings
from partition.features.background.job_processes.pool import ProcessPool
from partition.features.background.threads import BackgroundWork
from partition.features.dispatcher import Dispatcher, Observer
from partition.features.host import Host
from partition.group import Group
from partition.kernel.handlers.deadline import Deadline
from partition.kernel.handlers.effects import Background
from partition.kernel.handlers.keyed_random import KeyedRandom
from partition.kernel.handlers.methods import Method
from partition.kernel.suspects import Suspects
from partition.kernel.turn import Turn
from partition.messages.callers import Caller
from partition.objects.erased_user import ErasedUser
from partition.objects.groups import known_groups
from partition.objects.memory import MemoryLimit
from partition.objects.tracking.tracking_times import costliest_field
from partition.process.incident_file import IncidentFile
from partition.process.workload import Workload
from partition.serving.backup import Backup
from partition.serving.inbound_streams import InboundStreams, Send
from partition.serving.intake import Intake
from partition.serving.outbox_delivery import OutboxDelivery, Route
from partition.serving.primary import Log, Primary
from partition.serving.quarantine import Quarantine
from partition.serving.retained_outputs import Receipts
from partition.serving.snapshot_service import SnapshotService
from partition.versions.loading import LoadedPlugins
from partition.versions.version_manager import VersionManager

log = telemetry.get_logger(__name__)


class WorkerServices(Struct, frozen=True):
    """The process-wide services that every primary in a worker uses."""

    loop: asyncio.AbstractEventLoop
    context: sockets.Context
    config: ClusterConfig
    node: str
    group: int
    plugins: VersionManager
    incidents: IncidentFile
    note: ActivityWriter
    send: Send
    boot: int
    route: Route
    clock: ClusterClock
    """Unix seconds."""
    on_dispatcher: Callable[[Dispatcher], None]
    """Receives a new primary's dispatcher before the group loads, which can already run callbacks."""
    set_reading: Callable[[bool], None]
    """Stops (False) and resumes reading messages of gateways and other workers."""
    heartbeat: Callable[[], None]
    """Called while long callbacks or queues are executed within their time limits."""
    busy_clock: Callable[[], float]
    memory: MemoryLimit | None = None
    archive: ArchiveAccess | None = None


class ActivePrimary(Struct, frozen=True):
    """The primary and its companions under one grant. `gossip` is the boot that issued the grant."""

    grant: int
    gossip: int
    primary: Primary
    background: BackgroundWork
    delivery: OutboxDelivery
    snapshots: SnapshotService
    deadline: Deadline
    quarantine: Quarantine
    purger: Purger | None
    workload: Workload

    def use(self, new: LoadedPlugins) -> None:
        """Use these plugins from the next call on; PluginLoadError if they cannot read a stored object."""
        self.primary.group.run_inputs()  # a crash in them belongs to the old code
        self.quarantine.plugins_changed(_digests(new))
        self.primary.group.use(new.table)
        self.background.use(new.table.backgrounds)
        self.deadline.limit_s = new.time_limits.shortest
        _watch_routes(self.primary.group, self.delivery)

    def stop(self) -> None:
        """Execute and send nothing more."""
        self.primary.stop()
        self.background.stop()
        self.quarantine.stop()
        self.primary.group.worlds.zones.terrains.generation.thread.cancel()
        self.primary.group.store.reset_transients(None)
        self.delivery.close()
        self.deadline.close()
        if self.purger is not None:
            self.purger.stop()


def promote(
    services: WorkerServices, backup: Backup, archiver: Archiver, granted: Log, role: Role
) -> ActivePrimary:
    """Build a primary on the state of `backup`; PluginLoadError if the plugins cannot read it."""
    began = time.perf_counter()
    services.note.step()
    quarantine = Quarantine(
        lambda: group,
        services.note,
        Suspects(backup.store),
        services.incidents.report,
        services.clock(),
        _digests(services.plugins.current),
    )
    dispatcher = _dispatcher(services, backup, quarantine)
    dispatcher.level = role.level

    def on_result(work: Background, caller: Caller, value: Value, error: ClientError | None) -> None:
        if work.has_receiver(error):
            result = Result.of(value, error)

            def continue_call() -> None:
                primary.group.background_done(work, caller, result, services.clock())

            primary.when_active(lambda: intake.run(continue_call))

    background = BackgroundWork(
        services.loop,
        services.plugins.current.table.backgrounds,
        on_result,
        services.incidents.report_exception,
        quarantine,
        _process_pool(services),
    )
    delivery = _delivery(services, lambda: primary)
    purger = _purger(services, lambda: primary, lambda: intake)
    config = services.config
    host = Host(
        crash_guard=quarantine,
        stopwatch=time.perf_counter,
        on_progress=services.note.step,
        end_large_turn=lambda: primary.end_large_turn(),
        uncommitted_bytes=lambda: primary.queue.bytes,
        unarchived_bytes=lambda: archiver.buffered_bytes,
        unserved_s=delivery.unserved_s,
        decrypt=lambda name, ciphertext: decrypt(key_file(config), name, ciphertext),
        on_user_erased=lambda name: log.info("user.erased", user=name),
        purge=purger.start if purger is not None else None,
    )
    group: Group = _group(services, backup, dispatcher, background.start, host)
    loading_turns = _load(group, backup.era, services.clock())
    receipts = Receipts(backup.retained)
    deadline: Deadline = Deadline(
        services.plugins.current.time_limits.shortest,
        lambda: dispatcher.is_overdue(services.plugins.current.time_limits, deadline.charge),
        services.heartbeat,
    )
    if services.config.local.debug:
        from partition.debugging.pauses import PausableDeadline

        deadline = PausableDeadline(group, services.clock)
        background.attempts.has_timeouts = background.processes.has_timeouts = False
    intake: Intake = Intake(group, services.note, quarantine, deadline, services.clock)
    primary: Primary = Primary(
        services.loop,
        group=group,
        streams=InboundStreams(role.grant, services.send, receipts.received, lambda: group.splitter.known),
        view=role.view,
        applied=backup.applied,
        archive=archiver,
        intake=intake,
        log=granted,
        retained=backup.retained,
        receipts=receipts,
        set_reading=services.set_reading,
        deliver=lambda outbox_messages: _deliver(services.group, outbox_messages, primary, delivery),
        has_lease=partial(services.note.has_lease, role.grant),
        split_off=lambda: backup.split_off,
    )
    while loading_turns:  # first, because the group's current turn builds on them
        primary.enqueue(loading_turns.pop(0))
    _start_delivery(group, delivery)
    primary.when_active(group.room_services.downtime.resume)
    own = primary.unconfirmed_outbox(services.group)
    if own:
        primary.receive_own_outbox(own)
    snapshots = SnapshotService(services.group, backup.era, primary, archiver, services.send)
    took_ms = round((time.perf_counter() - began) * 1000, 1)
    log.info("worker.promoted", objects=len(backup.store), op=backup.applied, milliseconds=took_ms)
    return ActivePrimary(
        grant=role.grant,
        gossip=role.gossip,
        primary=primary,
        background=background,
        delivery=delivery,
        snapshots=snapshots,
        deadline=deadline,
        quarantine=quarantine,
        purger=purger,
        workload=Workload(group, services.busy_clock),
    )


def _digests(plugins: LoadedPlugins) -> dict[str, str]:
    return {plugin.name: plugin.chosen.digest for plugin in plugins.plugin_set.plugins}


def _process_pool(services: WorkerServices) -> ProcessPool:
    config = services.config
    settings = Settings(
        node=services.node,
        worker=f"w-{services.node}-{services.group}",
        log_format=config.log.format,
        log_level=config.log.level,
        is_dev=config.local.open_login,
        is_isolated=is_isolated(config),
        memory_bytes=services.memory.limit if services.memory else JOB_PROCESS_MEMORY_BYTES,
    )
    return ProcessPool(services.loop, settings, services.incidents.report)


def _purger(
    services: WorkerServices, primary: Callable[[], Primary], intake: Callable[[], Intake]
) -> Purger | None:
    """Let erasures purge the history, if one is kept."""
    if services.archive is None or not services.config.storage.history_days:
        return None

    def on_result(users: Sequence[ErasedUser], done: Collection[int], problem: str) -> None:
        def report() -> None:
            group = primary().group
            group.set_time(services.clock())
            group.session_services.erasures.purged(users, done, problem)

        with suppress(RuntimeError):  # the worker's event loop is closed
            services.loop.call_soon_threadsafe(primary().when_active, lambda: intake().run(report))

    return Purger(
        services.archive, lambda: KindNames.of(primary().group.plugins), users_in_transactions, on_result
    )


def _delivery(services: WorkerServices, primary: Callable[[], Primary]) -> OutboxDelivery:
    return OutboxDelivery(
        loop=services.loop,
        context=services.context,
        group=services.group,
        boot=services.boot,
        route=services.route,
        unconfirmed=lambda target: primary().unconfirmed_outbox(target),
        on_confirmed=lambda *confirmation: primary().outbox_acked(*confirmation),
        on_cursor=lambda *cursor: primary().cursor_received(*cursor),
        round_and_group_count=lambda: (primary().group.rounds.present, len(primary().group.router.groups)),
    )


def _start_delivery(group: Group, delivery: OutboxDelivery) -> None:
    for target in sorted({target for target, _, _ in group.outbox.unconfirmed()} - {group.group}):
        delivery.open(target)
    _watch_routes(group, delivery)


def _watch_routes(group: Group, delivery: OutboxDelivery) -> None:
    """Let even the first transaction know which groups are down."""
    methods = (*group.plugins.internals.values(), *group.plugins.client_methods())
    if len(group.router.groups) > 1 and any(method.signature.borrows for method in methods):
        delivery.watch(range(len(group.router.groups)))


def _deliver(
    own: int, outbox_messages: dict[int, list[tuple[int, bytes]]], primary: Primary, delivery: OutboxDelivery
) -> None:
    for target, items in outbox_messages.items():
        if target == own:
            primary.receive_own_outbox(items)
        else:
            delivery.send(target, items)


def _dispatcher(services: WorkerServices, backup: Backup, quarantine: Quarantine) -> Dispatcher:
    def on_log(level: str, plugin: str, text: str, facts: dict[str, Any]) -> None:
        version = dispatcher.plugins.plugins.get(plugin, "")
        fields = {f"x_{name}": value for name, value in facts.items()}
        write = getattr(log, level, log.info)
        write("plugin.says", plugin=plugin, version=version, text=text, **fields)

    dispatcher = Dispatcher(
        backup.store,
        services.plugins.current.table,
        random=KeyedRandom(),
        on_incident=services.incidents.record,
        observer=Observer(
            incident_prefix=f"{services.node}-{services.group}",
            on_slow=(lambda method, milliseconds: None) if services.config.local.debug else _slow,
            on_log=on_log,
            warn=partial(on_log, "warning", "", facts={}) if services.config.local.open_login else None,
            hang_guard=quarantine,
            topology=Topology(
                services.node, {node.name: tuple(map(str, node.gateways)) for node in services.config.nodes}
            ),
        ),
        memory=services.memory,
    )
    services.on_dispatcher(dispatcher)
    return dispatcher


def _group(
    services: WorkerServices,
    backup: Backup,
    dispatcher: Dispatcher,
    background: Callable[[Background, Caller], None],
    host: Host,
) -> Group:
    open_rooms = services.config.rooms.open
    if open_rooms is None and services.config.plugins:  # they can fill rooms in groups that do not run them
        open_rooms = False
    group = Group(
        group=services.group,
        groups=known_groups(backup.store, services.config.groups),
        store=backup.store,
        dispatcher=dispatcher,
        secret=lambda: secrets.token_hex(16),
        resume_window_s=services.config.auth.resume_window_s,
        session_max_age_s=services.config.auth.session_max_age_s or inf,
        background=background,
        host=host,
        limits=services.config.limits,
        keepalive_ms=services.config.gateway.keepalive_ms,
        room_idle_s=services.config.rooms.idle_s,
        open_rooms=open_rooms,
        login_by_plugin=services.config.auth.provider == "plugin",
        dev_provider=services.config.local.dev_provider,
        history=random.Random() if services.config.storage.history_days else None,
        clock=services.clock,
    )
    config = services.config
    use_secrets(group.secrets.source())
    use_provider_settings(
        ProviderSettings(
            is_dev=config.local.open_login, cluster=config.cluster.name, is_isolated=is_isolated(config)
        )
    )
    # Under a debugger, the thread's time limit would interrupt a function that is paused at a breakpoint.
    group.worlds.zones.terrains.generation.uses_thread = not config.local.debug
    return group


def _load(group: Group, era: int, now: float) -> list[Turn]:
    """Load a group, and return the turns that this has filled."""
    turns: list[Turn] = []
    group.set_time(now)
    gc.disable()  # what is loaded mostly stays, so a collection would only lengthen the pause
    try:
        group.load(turns.append, era)
        gc.freeze()
    finally:
        gc.enable()
    return turns


def _slow(method: Method, milliseconds: float) -> None:
    log.warning(
        "method.slow",
        method=method.name,
        plugin=method.plugin,
        version=method.version,
        milliseconds=round(milliseconds, 1),
        field=costliest_field(milliseconds / 1000),
    )
