"""A cluster of gossip processes in virtual time, with their replicated logs and models of workers.

All messages are encoded and decoded, links can be cut, and the disk of a node keeps what was written.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from functools import partial
from random import Random
from typing import Any

from connserver.cluster.admin_api.recovery import (
    ArchiveFailed,
    ArchiveTaken,
    GroupArchive,
    Pending,
    WorldArchive,
)
from connserver.cluster.codec import decode, encode
from connserver.cluster.feature_levels import OLDEST
from connserver.cluster.messages import (
    AdminReply,
    AdminRequest,
    Entry,
    Heartbeat,
    Role,
    RouteEntry,
    WorkerReport,
)
from connserver.cluster.messages.nodes import GOSSIP_TOPIC
from connserver.config import settings_of
from connserver.protocol.records import replace
from gossip.consensus import protocol, replica_state
from gossip.consensus.records import Boot, replay
from gossip.consensus.wire import Decoder, Encoder
from gossip.effects import (
    ForgetCrash,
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
from gossip.membership.membership import MembershipTiming
from gossip.node import GossipNode
from gossip.peers.admission import NodeIdentity
from gossip.routing.checks import Probes
from gossip.settings.tracker import StartupSettings
from gossip.startup import StartupState
from gossip.workers.multicast import Multicast
from gossip.workers.replication import (
    WORKER_MESSAGES,
    GroupsChanged,
    Replication,
    SendToProcess,
    WatchProcesses,
)
from tests.simulation.cloning import built_once
from tests.support import alert_coverage
from tests.support.cluster_state import group_archive
from tests.unit.gossip.mesh_host import Host, HostLogs
from tests.unit.gossip.model_worker import ModelWorker

BEGIN_S, WALL_MS = 1000.0, 1_700_000_000_000
"""The start by the monotonic and by the wall clock."""
ROUNDING_S = 1e-6


class Mesh:
    """`names` in one cluster of `groups`; `cuts`: (from, to) pairs of broken links.

    `muted`: workers whose messages are lost.
    """

    def __init__(self, names: tuple[str, ...] = ("n1", "n2", "n3"), groups: int = 4) -> None:
        self.now = BEGIN_S
        self.names = names
        self.groups = groups
        self.hosts = {name: Host(name) for name in names}
        self.cuts: set[tuple[str, str]] = set()
        self.muted: set[bytes] = set()
        self.timing = MembershipTiming()
        self.log_timing = replica_state.ReplicaTiming()
        self._sent: deque[tuple[str, Any, str, Any]] = deque()
        self._boots = self._steps = 0
        self.archive: GroupArchive | Pending | ArchiveFailed = group_archive(era=1, view=0, op=0)
        """The state of the archive, as `ArchiveEras.state` returns it."""
        self.taken: list[tuple[str | None, list[int]]] = []
        """Takeovers of the archive."""

    def state(self, group: int) -> GroupArchive | Pending | ArchiveFailed:
        """The archive's part in `recover`."""
        return self.archive

    def world(self) -> WorldArchive:
        return WorldArchive([], "", 0.0, 1)

    def take_over(self, owner: str | None, empty: list[int], back: bool = False) -> ArchiveTaken:
        self.taken.append((owner, empty))
        return ArchiveTaken()

    # --- processes --------------------------------------------------------------------------------

    def start(self, *names: str) -> None:
        """Start these nodes' gossip processes, or all."""
        for name in names or self.names:
            host = self.hosts[name]
            assert host.node is None
            host.disk.incarnation += 1
            host.watched.clear()
            host.waiting.clear()
            host.paused = False
            self._boots += 1
            startup = StartupState(
                identity=self._identity(host),
                incarnation=host.disk.incarnation,
                boot=self._boots,
                level=max(host.disk.level, OLDEST),
                archive=host.disk.archive,
                placement=host.disk.placement,
                placement_damaged=host.disk.damaged,
                wall_ms=partial(self._wall_ms, host),
                clock=partial(self._clock, host),
                timing=self.timing,
                crashes=tuple(host.disk.crashes),
                settings=self._started_with(host),
            )
            host.announced = startup.identity.handshake.encode()
            restored = replay(host.disk.records)
            host.disk.records.append(Boot("boot", False, host.cluster, host.name))
            host.encoder, host.decoder = Encoder(host.name), Decoder(host.name)
            random, take_source = Random(self._boots), host.running.get
            host.logs = Replication(
                host.name, self.groups, self._boots, restored, self.log_timing, random, take_source, self.now
            )
            log = HostLogs(host, lambda: self.now)
            archive, probes = self.surroundings(host)
            host.node = GossipNode(startup, log, archive, self.now, probes)
            self._settle(host)

    def surroundings(self, host: Host) -> tuple[Any, Probes]:
        """The archive and the probes of a node."""
        return self, Probes()

    def _started_with(self, host: Host) -> StartupSettings:
        """The settings of a node; see `settings_mesh`."""
        return StartupSettings()

    def _wall_ms(self, host: Host) -> int:
        return WALL_MS + round((self.now - BEGIN_S) * 1000) + host.clock_off_ms

    def _clock(self, host: Host) -> float:
        host.clock_reads += 1
        return self.now + host.clock_reads * host.clock_step_s

    def add_machine(self, key: str, node: str) -> Host:
        """Another machine for a node, which those that run do not know."""
        host = self.hosts[key] = Host(node, key)
        return host

    def _identity(self, host: Host) -> NodeIdentity:
        return NodeIdentity(
            cluster=host.cluster,
            node=host.name,
            names=host.names or self.names,
            groups=self.groups,
            digest=host.digest,
            sections=host.sections,
            settings=settings_of(host.sections),
            version=host.version,
            heartbeat_ms=self.log_timing.heartbeat_ms,
            suspicion_ms=self.log_timing.suspicion_ms,
            level=host.level,
            process=f"{host.key}#{self._boots}",
        )

    def kill(self, name: str) -> None:
        """All processes of the node crash; the disk stays."""
        self.kill_gossip(name)
        self.hosts[name].workers.clear()
        self.hosts[name].inbox.clear()

    def kill_gossip(self, name: str) -> None:
        """Only the gossip process crashes; its workers continue. Its host refuses connections to it."""
        self.hosts[name].node = self.hosts[name].logs = None
        for host in self.hosts.values():
            if host.node is not None and (name, host.name) not in self.cuts:
                host.node.refuses_connections(name)

    def run(self, seconds: float) -> None:
        """Let time pass, a tick of the logs at a time."""
        beats = round(self.timing.heartbeat_s * 1000 / self.log_timing.tick_ms)
        for _ in range(round(seconds * 1000 / self.log_timing.tick_ms)):
            self.now = round(self.now + self.log_timing.tick_ms / 1000, 6)
            self._steps += 1
            for host in self.hosts.values():
                if host.node is not None and not host.paused:
                    self._tick(host, beat=self._steps % beats == 0)
                if self._steps % beats == 0:
                    self._tick_workers(host)
            self.deliver()

    def _tick(self, host: Host, *, beat: bool) -> None:
        if beat:
            self._perform(host, host.machine.tick(self.now))
        if host.machine.due <= self.now:
            self._perform(host, host.machine.wake(self.now))
        elif not beat and self.now + ROUNDING_S < host.log.due(self.now)[0]:
            return  # the logs have nothing to do yet
        host.log.tick(self.now)
        if self._perform_log_effects(host) or beat:
            host.log.check_invariants()

    def _tick_workers(self, host: Host) -> None:
        for worker in host.workers.values():
            self._send(host, worker, worker.tick(self.now))

    def wake(self, name: str) -> None:
        """A paused node continues: with the messages that have arrived, then its overdue tick."""
        host = self.hosts[name]
        host.paused = False
        while host.waiting:
            self._give(host, *host.waiting.popleft())
        self._tick(host, beat=True)
        self.deliver()

    def deliver(self) -> None:
        """Deliver all messages."""
        while self._sent:
            how, sender, receiver, message = self._sent.popleft()
            host = self.hosts[receiver]
            if how == "worker":
                worker = host.workers.get(sender)
                if worker is not None:
                    self._send(host, worker, worker.receive(message, self.now))
            elif host.node is None or (sender, receiver) in self.cuts:
                continue
            elif host.paused:
                host.waiting.append((how, sender, message))
            else:
                self._give(host, how, sender, message)

    # --- local processes --------------------------------------------------------------------------

    def local(self, name: str, identity: bytes, message: Any) -> None:
        """A process of a node sends a message."""
        self._give(self.hosts[name], "local", identity, decode(encode(message)))
        self.deliver()

    def attach(self, name: str, group: int, pid: int, *, loaded: bool = True) -> bytes:
        """A worker attaches; its identity."""
        return self.start_worker(
            name, ModelWorker(group, pid, f"ipc:///run/w-{name}-{group}-{pid}", self.now, loaded=loaded)
        ).identity

    def start_worker(self, name: str, worker: ModelWorker) -> ModelWorker:
        """Start this worker process."""
        host = self.hosts[name]
        host.workers[worker.identity] = worker
        self._send(host, worker, [worker.hello()])
        self.deliver()
        return worker

    def attach_all(self) -> None:
        """Attach a worker for every group on every running node, that of the primary first."""
        count = len(self.names)
        for group in range(self.groups):
            for index in (step % count for step in range(group, group + count)):
                if self.hosts[self.names[index]].node is not None:
                    self.attach(self.names[index], group, 10_000 * (index + 1) + group)

    def worker(self, name: str, group: int) -> ModelWorker:
        """The newest worker of a group on a node."""
        found = [worker for worker in self.hosts[name].workers.values() if worker.group == group]
        assert found, f"{name} has no worker of group {group}"
        return found[-1]

    def submit(self, name: str, group: int, *payloads: bytes) -> ModelWorker:
        """A primary's worker executes something and submits it."""
        worker = self.worker(name, group)
        self._send(self.hosts[name], worker, [worker.submit(*payloads)])
        self.deliver()
        return worker

    def report(self, name: str, identity: bytes, commit: int, archived: int, **more: Any) -> None:
        """A worker's report."""
        facts = {"storage": "ok", "storage_error": "", **more}
        group = int(identity.split(b":")[1])
        self.local(name, identity, WorkerReport(group, commit, archived, **facts))

    def crash_worker(self, name: str, pid: int) -> None:
        """A worker process exits, and its gossip process notices it."""
        host = self.hosts[name]
        assert pid in host.watched, f"{pid} is not watched"
        host.watched.discard(pid)
        host.workers = {key: worker for key, worker in host.workers.items() if worker.pid != pid}
        host.log.exited(pid, self.now)
        self._settle(host)
        self.deliver()

    def ask(self, name: str, command: str, **arguments: Any) -> AdminReply | None:
        """An administrator's request to a node: the reply if it is there already."""
        identity = b"cli:%d" % len(self.hosts[name].inbox)
        self.local(name, identity, AdminRequest(7, command, arguments))
        replies = [row for row in self.got(name, identity) if isinstance(row, AdminReply)]
        return replies[-1] if replies else None

    def result(self, name: str, command: str, **arguments: Any) -> Any:
        """The result of a command that must succeed at once."""
        reply = self.ask(name, command, **arguments)
        assert reply is not None and not reply.error, reply
        if command == "status":
            alert_coverage.observe(reply.result)
        return reply.result

    def error(self, name: str, command: str, **arguments: Any) -> str:
        """The error of a command that must fail at once."""
        reply = self.ask(name, command, **arguments)
        assert reply is not None and reply.error, reply
        return reply.error

    def got(self, name: str, identity: bytes) -> list[Any]:
        """All messages that a local process has received."""
        return self.hosts[name].inbox.get(identity, [])

    def role(self, name: str, identity: bytes) -> Role:
        """The last Role that a worker has received."""
        roles = [row for row in self.got(name, identity) if isinstance(row, Role)]
        assert roles, f"{identity!r} has received no Role"
        return roles[-1]

    # --- state -------------------------------------------------------------------------------------

    def states(self, name: str) -> dict[str, str]:
        """The states of all nodes, as far as this one knows."""
        return {row["name"]: row["state"] for row in self.result(name, "status")["nodes"]}

    def route(self, name: str, group: int) -> RouteEntry:
        """A group's entry in a node's table."""
        return self.hosts[name].machine.admin_answers.routes.entries[group]

    def route_states(self, name: str) -> list[str]:
        """The state of each group in a node's table."""
        return [entry.state for entry in self.hosts[name].machine.admin_answers.routes.entries]

    def alerts(self, name: str) -> list[str]:
        """The texts of a node's alerts."""
        return [row["text"] for row in self.result(name, "status")["alerts"]]

    def payloads(self, name: str, group: int) -> list[bytes]:
        """The committed payloads in a node's log."""
        replica = next(row for key, row in self.hosts[name].log.host.replicas.items() if key == group)
        return [replica.log.entry(op).payload for op in range(replica.log.base + 1, replica.commit + 1)]

    def suspects(self, name: str, group: int) -> list[list[int]]:
        """What was running in crashes, from a node's log."""
        found = []
        for payload in self.payloads(name, group):
            try:
                entry = decode(payload)
            except Exception:
                continue  # tests submit other payloads, too
            assert isinstance(entry, Entry)
            found += entry.suspects
        return found

    # --- inside -----------------------------------------------------------------------------------

    def perform(self, name: str, effects: list[NodeEffect]) -> None:
        """Perform effects that a test has caused."""
        self._perform(self.hosts[name], effects)
        self._settle(self.hosts[name])
        self.deliver()

    def _send(self, host: Host, worker: ModelWorker, messages: Iterable[Any]) -> None:
        if worker.identity not in self.muted:
            for message in messages:
                self._sent.append(("local", worker.identity, host.key, decode(encode(message))))

    def _give(self, host: Host, how: str, sender: Any, message: Any) -> None:
        if how != "local":
            source, is_published = self.hosts[sender], how.startswith("published")
            sender = source.name
            if sender not in host.machine.identity.names:
                return  # the links to other nodes ignore it
            if not host.machine.admits(sender, source.announced, self.now, published=is_published):
                return
        match how:
            case "published":
                self._perform(host, host.machine.receive_published(sender, message, self.now))
            case "direct":
                self._perform(host, host.machine.receive_direct(sender, message, self.now))
            case "log" | "published log" if host.machine.accepts(sender):
                bundle = host.decoder.decode(message)
                assert bundle.sender == sender
                host.log.receive_peer(bundle, self.now)
            case "local" if isinstance(message, WORKER_MESSAGES):
                try:
                    host.log.receive(sender, message, self.now)
                except ValueError as error:
                    host.notes.append(LogNote("warning", "local.refused", {"reason": str(error)}))
            case "local":
                self._perform(host, host.machine.receive_local(sender, message, self.now))
        self._settle(host)

    def _perform(self, host: Host, effects: list[NodeEffect]) -> None:
        for effect in effects:
            match effect:
                case Publish(topic, message):
                    self._publish(host, topic, decode(encode(message)))
                case SendPeer(peer, message):
                    self._send_peer(host, "direct", peer, decode(encode(message)))
                case SendLocal(identity, message):
                    self._send_worker(host, identity, message)
                case StoreIncarnation(incarnation):
                    assert incarnation > host.disk.incarnation
                    host.disk.incarnation = incarnation
                case StorePlacement(placement):
                    host.disk.placement, host.disk.damaged = placement, False
                case StoreSettings(settings):
                    host.disk.settings = settings
                case Reconnect(peer, settings):
                    host.reconnects.append(peer)
                    host.connected_with[peer] = settings
                case StoreArchive(current, proposal):
                    host.disk.archive = replace(host.disk.archive, current=current, proposal=proposal)
                case StoreLevel(level):
                    assert level >= host.disk.level
                    host.disk.level = level
                case Place(cluster_id, groups, level, wanted, since):
                    host.log.place(cluster_id, groups, level, self.now, wanted, since)
                case ForgetCrash(death):
                    host.disk.crashes = [crash for crash in host.disk.crashes if crash != death]
                case LogNote():
                    host.notes.append(effect)
        host.machine.check_invariants()

    def _settle(self, host: Host) -> None:
        """The end of a turn."""
        self._perform_log_effects(host)
        host.log.check_invariants()

    def _perform_log_effects(self, host: Host) -> bool:
        """Perform the effects of the logs, and what follows from them. Return whether there were any."""
        logs = host.log
        write = logs.host.take_write()
        has_effects = write is not None
        if write is not None:
            host.disk.records.extend(write.records)
            logs.written(write.upto, self.now)
        while effects := logs.drain(self.now):
            has_effects, incarnation = True, logs.host.generation
            for effect in effects:
                match effect:
                    case protocol.Write(records, upto):
                        host.disk.records.extend(records)
                        logs.written(upto, self.now)
                    case protocol.Publish():
                        self._send_all(host, "published log", host.encoder.encode(effect, incarnation))
                    case protocol.SendTo(node):
                        self._send_peer(host, "log", node, host.encoder.encode(effect, incarnation))
                    case Multicast(nodes, bundle):
                        payload = host.encoder.encode(bundle, incarnation)
                        for node in nodes:
                            self._send_peer(host, "log", node, payload)
                    case SendToProcess(identity, message):
                        self._send_worker(host, identity, message)
                    case WatchProcesses(pids):
                        host.watched = set(pids)
                    case GroupsChanged():
                        self._perform(host, host.machine.groups_changed(effect, self.now))
        return has_effects

    def _send_worker(self, host: Host, identity: bytes, message: Any) -> None:
        message = decode(encode(message))
        host.inbox.setdefault(identity, []).append(message)
        if identity in host.workers:
            self._sent.append(("worker", identity, host.key, message))

    def _publish(self, host: Host, topic: bytes, message: Any) -> None:
        if topic != GOSSIP_TOPIC:
            host.routes.append(message)
            return
        assert message.incarnation <= host.disk.incarnation, "sent before it was stored"
        self._send_all(host, "published", message)

    def _send_peer(self, host: Host, how: str, peer: str, message: Any) -> None:
        """To the address that a node has in this host's cluster.toml."""
        self._sent.append((how, host.key, host.elsewhere.get(peer, peer), message))

    def _send_all(self, host: Host, how: str, message: Any) -> None:
        """To all that listen at this address."""
        own = host.key
        for key, other in self.hosts.items():
            if other.name != host.name and other.elsewhere.get(host.name, host.name) == own:
                self._sent.append((how, own, key, message))


def heartbeat(mesh: Mesh, name: str) -> Heartbeat:
    """The next heartbeat of a node."""
    machine = mesh.hosts[name].machine
    return Heartbeat(
        cluster="demo",
        node=name,
        incarnation=machine.membership.incarnation,
        number=machine.membership.number + 1,
        leaving=False,
        digest="d" * 32,
        settings=machine.identity.settings,
        placement=machine.node_placement.digest,
        sightings=[],
        records=[],
        process=machine.identity.process,
    )


@built_once
def serving(timing: replica_state.ReplicaTiming | None = None, groups: int = 4) -> Mesh:
    """Three nodes that serve; the primary of group 1 is n2, then n3, then n1."""
    mesh = Mesh(groups=groups)
    mesh.log_timing = timing or mesh.log_timing
    mesh.start()
    mesh.run(1.0)
    mesh.attach_all()
    mesh.run(0.3)
    assert mesh.route_states("n1") == ["ready"] * groups
    return mesh


def received(mesh: Mesh, name: str, worker: ModelWorker, kind: type) -> list[Any]:
    """The messages of one type that a worker has received."""
    return [row for row in mesh.got(name, worker.identity) if isinstance(row, kind)]


def everywhere(mesh: Mesh, group: int) -> list[list[bytes]]:
    """The committed payloads of a group, on each node."""
    return [mesh.payloads(name, group) for name in mesh.names]
