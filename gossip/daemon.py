"""The gossip process: the I/O shell of `gossip.node`, which also hosts `gossip.workers.log_shell`.

The process is ready as soon as its sockets are open, without waiting for other nodes. It performs effects in
order and exits if it cannot store something, so nothing that depends on a failed write is ever sent.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import Counter, deque
from collections.abc import Iterable
from functools import partial
from math import inf
from pathlib import Path
from typing import Any, assert_never

import zmq

from connserver import telemetry
from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import ForwardReply, GetConfiguration, GetSettings, Routes
from connserver.cluster.messages.nodes import GOSSIP_TOPIC
from connserver.config import Locations
from connserver.config.active_settings import store_settings
from connserver.config.shared import with_shared
from connserver.errors import ClusterError, ConnServerError, WireError
from connserver.limits import GOSSIP_MESSAGE_BYTES, WIRE_MESSAGE_BYTES
from connserver.runtime.metrics import MetricsSocket, Sample
from connserver.runtime.process import SUPERVISOR_GONE, Lifeline, ProcessOptions, abort_with_traceback
from connserver.runtime.timers import CoalescedTimers
from connserver.storage.embedded import embedded_dsn, socket_folder
from connserver.storage.network import end_redirect
from connserver.storage.ownership import ArchiveAccess
from connserver.storage.replacement import store_replacement, stored_replacement
from connserver.system import cpu_wait, idle_cpu_s, usable_cores
from connserver.transport import sockets
from connserver.transport.driver import Port, create_process_loop, open_context
from connserver.transport.pipes import PipeServer
from connserver.transport.sockets import SendResult
from gossip import metrics, startup_failure
from gossip.admin.incidents import IncidentReader
from gossip.archive_eras import ArchiveEras
from gossip.effects import (
    ForgetCrash,
    GatewayStuck,
    LogNote,
    NodeEffect,
    Place,
    Publish,
    Reconnect,
    SendLocal,
    SendPeer,
    StoreArchive,
    StoreIncarnation,
    StoreLevel,
    StorePlacement,
    StoreSettings,
)
from gossip.joined_gateways import FROM_GATEWAYS, configuration
from gossip.membership.membership import MembershipTiming
from gossip.node import GossipNode
from gossip.peers.links import GATEWAY, PeerEvents, PeerLinks
from gossip.peers.pipes import PeerPipes, connect_peers
from gossip.peers.port_probe import PortProbe
from gossip.placement.node_folder import NodeFolder
from gossip.routing.checks import Probes
from gossip.startup import identity_of, read_startup_state, replication_of
from gossip.startup_failure import StartupFailure
from gossip.wal.diagnostics import advice, failure
from gossip.web_files import WebFileSync
from gossip.workers import crash_notes
from gossip.workers.log_shell import LOG_TOPIC, LogShell
from gossip.workers.pages import WorkerPages
from gossip.workers.replication import WORKER_MESSAGES, GroupsChanged

EARLY_TICK, LATE_TICK = 0.7, 1.7
"""The window for a tick, in intervals, so that it can share a wakeup with a log heartbeat. With the default
settings one always falls within the window; otherwise each node would wake the others once more."""
SINGLE_NODE_TIMING = MembershipTiming(heartbeat_s=0.6)
"""The only node of a cluster sends no heartbeats, and ticks only to update its alerts."""
LINGER_S = 0.05
"""Time for ZeroMQ to send the last heartbeat before its sockets are closed."""

log = telemetry.get_logger(__name__)
limited_log = telemetry.RateLimited(log)

refused_messages = Counter[str]()
"""Malformed messages by their source: the name of a node, or "local"."""


def main(options: ProcessOptions) -> int:
    """Run the gossip process of a node until it is asked to stop. Returns the exit status."""
    loop = create_process_loop()
    try:
        return loop.run_until_complete(_serve(loop, options))
    except ConnServerError as error:
        log.error("gossip.cannot_start", reason=str(error))
    except zmq.ZMQError as error:
        log.error("gossip.cannot_start", reason=f"{error}: check that no other process uses its sockets")
    except OSError as error:
        log.error("gossip.cannot_start", reason=f"{error}: check that its directory is writable")
    finally:
        loop.close()
    return 1


async def _serve(loop: asyncio.AbstractEventLoop, options: ProcessOptions) -> int:
    folder = NodeFolder(options.locations.node_dir(options.node))
    context = open_context(loop, options.config.cluster_secret_file)
    try:
        try:
            daemon = Daemon(loop, context, folder, options)
        except ClusterError as error:
            await _report_failure(loop, context, folder, options, str(error))
            raise
        try:
            return await daemon.ended
        finally:
            daemon.close()
    finally:
        context.term()
        folder.close()


async def _report_failure(
    loop: asyncio.AbstractEventLoop,
    context: sockets.Context,
    folder: NodeFolder,
    options: ProcessOptions,
    reason: str,
) -> None:
    """Tell the other nodes why this one cannot start, if it can store an incarnation for that."""
    identity = identity_of(options.config, options.node, secrets.randbits(63))
    try:
        heartbeats = StartupFailure(identity, folder.next_incarnation(), reason, folder.keep_incarnation)
        await startup_failure.publish(loop, context, options.locations, identity, heartbeats)
    except OSError, ClusterError:
        return  # the caller reports the first error


class Daemon:
    """One gossip process. `ended` gets its exit status."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        context: sockets.Context,
        folder: NodeFolder,
        options: ProcessOptions,
    ) -> None:
        self.ended: asyncio.Future[int] = loop.create_future()
        self._loop = loop
        self._options = options
        self._folder = folder
        timing = SINGLE_NODE_TIMING if len(options.config.nodes) == 1 else MembershipTiming()
        self._interval_s = timing.heartbeat_s
        self._failed = False
        self._routes: Routes | None = None
        self._routes_bytes = b""
        self._timers = CoalescedTimers(loop)
        loop.set_exception_handler(self._on_exception)
        locations, node = options.locations, options.node
        self._secret_file = str(options.config.cluster_secret_file or "")
        startup = read_startup_state(options.config, node, folder, timing)
        self._eras = ArchiveEras(loop, lambda: self._archive(options))
        cluster, replication = options.config.cluster, replication_of(options.config)
        self._logs = LogShell(
            loop=loop,
            cluster=cluster.name,
            name=node,
            groups=cluster.partition_groups,
            boot=startup.boot,
            level=startup.level,
            folder=folder.path,
            pages=WorkerPages(locations, node),
            config=replication,
            owner=self,
            timers=self._timers,
            workers_may_pause=options.config.local.debug,
            keeps_checkpoints=startup.archive.fails_over,
        )
        incidents = IncidentReader(lambda: locations.log_dir)
        self._node = GossipNode(
            startup,
            self._logs,
            self._eras,
            loop.time(),
            Probes(PortProbe().problem, cpu_wait, idle_cpu_s, usable_cores(), self._logs.stalled_groups),
            incidents.read,
        )
        self._node.disk_problems = self._logs.problems
        self._web_files = WebFileSync(loop, options.config, node)
        local = sockets.router(context)
        self._local = Port(loop, local, self._from_local)
        self._workers: PipeServer | None = None
        self._links: PeerLinks | PeerPipes | None = None
        try:
            if startup.placement is None and not startup.placement_damaged:
                _refuse_logs_without_placement(folder.path, self._logs)
            events = PeerEvents(
                published=self._published,
                direct=self._direct,
                down=self._logs.peer_down,
                exited=self._node.refuses_connections,
                secret=self._compare_secret,
                gateway=self._from_joined_gateway,
                admits=self._admits,
                arriving=self._arriving,
                stranger=self._from_unknown_node,
                files=self._from_files_client,
            )
            self._links = connect_peers(
                loop,
                context,
                locations,
                startup.identity.handshake,
                startup.identity.peers,
                [GOSSIP_TOPIC, LOG_TOPIC],
                events,
            )
            endpoint = sockets.bind(local, locations.gossip_endpoint(node))
            self._workers = PipeServer(loop, locations.gossip_pipe(node), self._from_process)
        except Exception:
            self.close()
            raise
        self._lifeline = Lifeline(loop, options, self._stop)
        self._metrics_socket = MetricsSocket(
            loop, options, self._metrics, lambda: metrics.problem(self._node.admin_answers.cluster)
        )
        self._timers.set(self._tick, loop.time(), loop.time())
        self._web_files.start()
        log.info("gossip.ready", incarnation=startup.incarnation, endpoint=endpoint)
        self._lifeline.ready(endpoint)

    def _archive(self, options: ProcessOptions) -> ArchiveAccess:
        dsn = (
            stored_replacement(options.config).dsn
            or options.storage_dsn
            or embedded_dsn(options.locations.storage_dir)
        )
        return ArchiveAccess(dsn, self._node.node_placement.cluster_id, has_log=True)

    def _metrics(self) -> list[Sample]:
        answers = self._node.admin_answers
        alerts = answers.alerts(self._loop.time())
        return [
            *metrics.log_samples(self._logs.machine.host, refused_messages),
            *metrics.cluster_samples(answers.cluster, answers.routes.entries, alerts),
            *metrics.backup_samples(answers.cluster, time.time()),
        ]

    def close(self) -> None:
        """Close everything. Sockets are closed whatever else fails, or ending their context would block."""
        try:
            self._logs.close(clean=not self._failed, linked=self._links is not None)
            self._eras.close()
        finally:
            self._web_files.close()
            if self._links is not None:
                self._links.close()
            self._local.close()
            if self._workers is not None:
                self._workers.close()
            self._timers.close()
            if hasattr(self, "_lifeline"):
                self._metrics_socket.close()
                self._lifeline.close()

    # --- events -----------------------------------------------------------------------------------

    def _tick(self) -> None:
        now = self._loop.time()
        self._timers.set(self._tick, now + self._interval_s * EARLY_TICK, now + self._interval_s * LATE_TICK)
        self._perform(self._node.tick(now))

    def _admits(self, peer: str, announced: bytes, published: bool) -> bool:
        return self._node.admits(peer, announced, self._loop.time(), published=published)

    def _published(self, peer: str, topic: bytes, payload: bytes) -> None:
        if topic == LOG_TOPIC:
            self._logs.receive_peer(peer, payload)
            return
        message = _read(payload, peer)
        if message is not None:
            self._perform(self._node.receive_published(peer, message, self._loop.time()))

    def _direct(self, peer: str, topic: bytes, payload: bytes) -> None:
        if topic == LOG_TOPIC:
            self._logs.receive_peer(peer, payload)
            return
        message = _read(payload, peer) if topic == GOSSIP_TOPIC else None
        if message is not None:
            self._perform(self._node.receive_direct(peer, message, self._loop.time()))

    def _arriving(self, peer: str) -> None:
        if self._node.on_partial_message(peer, self._loop.time()):
            self._logs.on_partial_message(peer)

    def _compare_secret(self, peer: str, fits: bool) -> None:
        self._perform(self._node.compare_secret(peer, fits, self._secret_file, self._loop.time()))

    def _from_local(self, frames: list[bytes]) -> None:
        if len(frames) != 2:
            refused_messages["local"] += 1
            return
        self._from_process(frames[0], frames[1])

    def _from_joined_gateway(self, identity: bytes, payload: bytes) -> None:
        message = _read(payload, "gateway")
        if isinstance(message, GetConfiguration):
            answer = configuration(
                self._options.config, self._options.node, self._node.peering.level, message
            )
            if answer.error:
                limited_log.warning("gateway.refused", reason=answer.error)
            self._open_links.send_gateway(identity, encode(answer))
        elif isinstance(message, FROM_GATEWAYS):
            self._perform(self._node.receive_local(identity, message, self._loop.time()))

    def _from_files_client(self, identity: bytes, payload: bytes) -> None:
        self._web_files.receive(payload, partial(self._open_links.send_gateway, identity))

    def _from_unknown_node(self, payload: bytes) -> bytes:
        """Send the active settings to an unknown node, so that a removed node learns of its removal."""
        is_asked = isinstance(_read(payload, "stranger"), GetSettings)
        return encode(self._node.settings.answer("").message) if is_asked else b""

    def _from_process(self, identity: bytes, payload: bytes) -> None:
        message = _read(payload, "local", WIRE_MESSAGE_BYTES)
        if isinstance(message, WORKER_MESSAGES):
            self._logs.receive(identity, message)
        elif message is not None:
            self._perform(self._node.receive_local(identity, message, self._loop.time()))

    def _stop(self, reason: str) -> None:
        log.info("gossip.stopping", reason=reason)
        if reason != SUPERVISOR_GONE:  # else the node has crashed, and the others must say so
            self._perform(self._node.stopping(self._loop.time()))
        self._timers.set(self._tick, inf, inf)
        self._loop.call_later(LINGER_S, self._end, 0)

    # --- called by the log shell --------------------------------------------------------------------

    def groups_changed(self, change: GroupsChanged) -> None:
        """Handle a change of this node's replicas or workers."""
        self._eras.update(change.positions)
        self._perform(self._node.groups_changed(change, self._loop.time()))

    def announce_exit(self, reason: str) -> None:
        """Tell the other nodes that this process is about to exit, and why."""
        self._perform(self._node.announce_exit(reason, self._loop.time()))

    def accepts(self, peer: str) -> bool:
        """Whether messages of this peer are accepted."""
        return self._node.accepts(peer)

    def publish_log(self, payload: bytes) -> None:
        """Send to all other nodes. The logs recover from lost messages."""
        self._open_links.publish(LOG_TOPIC, payload)

    def send_log(self, peer: str, payload: bytes) -> None:
        """Send to one node. The logs recover from lost messages."""
        self._open_links.send(peer, LOG_TOPIC, payload)

    def send_worker(self, identity: bytes, payload: bytes) -> None:
        """Send to a worker of this node. It recovers from lost messages."""
        self._send_local(identity, payload)

    def _send_local(self, identity: bytes, payload: bytes) -> SendResult:
        assert self._workers is not None
        outcome = self._workers.send(identity, payload)
        if outcome is SendResult.UNREACHABLE:
            outcome = self._local.send([identity, payload])
        if outcome is SendResult.UNREACHABLE and identity.startswith(GATEWAY):
            outcome = self._open_links.send_gateway(identity, payload)
        return outcome

    # --- effects ------------------------------------------------------------------------------------

    def _perform(self, effects: Iterable[NodeEffect]) -> None:
        queue = deque(effects)
        while queue and not self._failed:
            effect = queue.popleft()
            match effect:
                case SendLocal(identity, message):
                    outcome = self._send_local(identity, self._bytes(message))
                    queue.extend(self._after(outcome, message))
                case Publish(topic, message):
                    self._open_links.publish(topic, self._bytes(message))
                case SendPeer(peer, message):
                    outcome = self._open_links.send(peer, GOSSIP_TOPIC, _for_peer(message))
                    queue.extend(self._after(outcome, message))
                case StoreIncarnation() | StorePlacement() | StoreLevel() | StoreSettings() | StoreArchive():
                    self._store(effect)
                case Reconnect(peer, settings):
                    self._open_links.reconnect(peer, Locations(with_shared(self._options.config, settings)))
                case Place(cluster_id, groups, level, wanted, since):
                    self._logs.place(cluster_id, groups, level, wanted, since)
                case ForgetCrash(crash):
                    crash_notes.forget(self._options.locations.pages_dir(self._options.node), crash)
                case GatewayStuck(name, pid):
                    # The kernel would keep giving it a share of the new connections to the domain.
                    if self._options.config.https.domain:
                        log.error("gateway.hangs", name=name, pid=pid)
                        abort_with_traceback(self._loop, pid)
                case LogNote(level, event, facts):
                    write = limited_log.warning if level == "warning" else log.info
                    write(event, **facts)
                case _:
                    assert_never(effect)
        self._timers.set(self._wake, self._node.due, self._node.due)

    def _wake(self) -> None:
        self._perform(self._node.wake(self._loop.time()))

    def _bytes(self, message: Any) -> bytes:
        """Encode a message; the routing table only if it has changed, because it is sent regularly."""
        if not isinstance(message, Routes):
            return encode(message)
        if message is not self._routes:
            self._routes, self._routes_bytes = message, encode(message)
        return self._routes_bytes

    def _after(self, outcome: SendResult, message: Any) -> list[NodeEffect]:
        return [] if outcome is SendResult.YES else self._node.not_sent(message, self._loop.time())

    def _store(
        self, effect: StoreIncarnation | StorePlacement | StoreLevel | StoreSettings | StoreArchive
    ) -> None:
        try:
            match effect:
                case StoreIncarnation(incarnation):
                    self._folder.keep_incarnation(incarnation)
                case StorePlacement(placement):
                    self._folder.keep_placement(placement)
                case StoreLevel(level):
                    self._folder.keep_level(level)
                case StoreSettings(settings):
                    store_settings(self._folder.path, settings)
                case StoreArchive(replacement, proposal):
                    if replacement != stored_replacement(self._options.config):
                        end_redirect(socket_folder(self._options.locations.storage_dir))
                    store_replacement(self._options.config, replacement, proposal)
                    self._eras.start_over()
        except OSError as error:
            log.error("folder.cannot_write", folder=str(self._folder.path), reason=str(error))
            self.announce_exit(
                f"its directory {self._folder.path} cannot be written: {failure(error)}. {advice(error)}"
            )
            self._failed = True
            self._loop.call_later(LINGER_S, self._end, 1)

    @property
    def _open_links(self) -> PeerLinks | PeerPipes:
        assert self._links is not None
        return self._links

    # --- shutdown -----------------------------------------------------------------------------------

    def _on_exception(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Exit on an unhandled exception, since the state may be corrupt. The supervisor restarts us."""
        error = context.get("exception")
        facts = telemetry.describe(error) if isinstance(error, BaseException) else {}
        log.error("gossip.broken", what=str(context.get("message", "")), **facts)
        self._fail()

    def _fail(self) -> None:
        self._failed = True
        self._end(1)

    def _end(self, status: int) -> None:
        if not self.ended.done():
            self.ended.set_result(status)


def _refuse_logs_without_placement(folder: Path, logs: LogShell) -> None:
    """Raise ClusterError if logs exist without a placement, since they may be another cluster's."""
    if logs.machine.host.replicas:
        raise ClusterError(
            f"{folder} has logs of partition groups, but no `placement` file that identifies their cluster: "
            "restore it from a backup; or move the whole directory away, and the node copies the groups from "
            "the others"
        )


def _read(payload: bytes, source: str, limit: int = GOSSIP_MESSAGE_BYTES) -> Any:
    """Decode a message. None if it is malformed, which is counted and logged."""
    try:
        if len(payload) > limit:
            raise WireError(f"a message of {len(payload)} bytes; the limit is {limit}")
        return decode(payload)
    except WireError as error:
        refused_messages[source] += 1
        limited_log.warning("message.refused", source=source, reason=str(error))
        return None


def _for_peer(message: Any) -> bytes:
    """Encode a message for another node. An answer that is too large is replaced by an error."""
    payload = encode(message)
    if len(payload) > GOSSIP_MESSAGE_BYTES and isinstance(message, ForwardReply):
        error = f"the reply has {len(payload)} bytes; the limit is {GOSSIP_MESSAGE_BYTES}: ask for fewer rows"
        return encode(ForwardReply(message.number, None, error))
    return payload
