"""A simulated node's gossip process: the real `gossip.node` around the logs of the core's world.

It has sockets for workers, gateways and subscribers of routes. Messages to other gossip processes take the
links of the world. Only the worker process that is running now is listened to.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from math import inf
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from connserver.cluster.admin_api.recovery import Pending
from connserver.cluster.codec import decode, encode
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import Attach, ProcessRecord, ProcessTable
from connserver.cluster.messages.nodes import GOSSIP_TOPIC
from connserver.protocol.records import replace
from connserver.transport import sockets
from connserver.transport.driver import Port
from connserver.transport.sockets import SendResult
from gossip.consensus.replica import ReplicaStatus
from gossip.effects import (
    LogNote,
    NodeEffect,
    Place,
    Publish,
    SendLocal,
    SendPeer,
    StoreArchive,
    StoreIncarnation,
    StorePlacement,
)
from gossip.membership.membership import MembershipTiming
from gossip.node import GossipNode
from gossip.peers.admission import NodeIdentity
from gossip.startup import StartupState
from gossip.workers.replication import WORKER_MESSAGES, GroupsChanged, Replication
from gossip.workers.worker_processes import WorkerProcesses
from tests.simulation.whole.pipes import SimulatedPipeServer
from tests.simulation.whole.processes import Process

if TYPE_CHECKING:
    import asyncio

    from tests.simulation.whole.world import WholeNode, WholeWorld

CLUSTER_ID = "0123456789abcdef"
LINK_S = (0.0002, 0.003)


class Gossip:
    """A gossip process. `boot` counts the starts of its node."""

    def __init__(self, world: WholeWorld, node: WholeNode, boot: int) -> None:
        self._world, self._node = world, node
        self.process = Process(world, node, f"gossip-{node.name}", world.pid())
        self._waker: asyncio.Handle | None = None
        node.incarnation += 1
        options = world.settings.options("gossip", node.name, "")
        startup = StartupState(
            identity=NodeIdentity(
                cluster="simulated",
                node=node.name,
                names=tuple(world.nodes),
                groups=world.settings.groups,
                digest=options.config.digest,
                sections={},
                process=f"{node.name}#{boot}",
            ),
            incarnation=node.incarnation,
            boot=boot,
            placement=world.placement_of(node),
            placement_damaged=False,
            wall_ms=lambda: int(self.process.wall() * 1000),
            clock=self.process.clock,
            archive=node.archive,
            level=KNOWN,
        )
        logs = Logs(world, node)
        archive = SimpleNamespace(state=lambda group: Pending())
        self.machine = GossipNode(startup, logs, archive, self.process.clock())
        self.process.run(self._listen)

    def _listen(self) -> None:
        loop, locations = (
            self.process.loop,
            self._world.settings.options("gossip", self._node.name, "").locations,
        )
        context = sockets.context()
        local = sockets.router(context)
        sockets.bind(local, locations.gossip_endpoint(self._node.name))
        self._local = Port(loop, local, lambda frames: self._from_process(frames[0], frames[1]))
        self._workers = SimulatedPipeServer(loop, locations.gossip_pipe(self._node.name), self._from_process)
        self._publisher = sockets.publisher(context)
        sockets.bind(self._publisher, locations.publish_endpoint(self._node.name))
        self._tick()

    # --- events ---

    def _tick(self) -> None:
        self.process.loop.call_later(MembershipTiming().heartbeat_s, self._tick)
        self._perform(self.machine.tick(self.process.clock()))

    def _wake(self) -> None:
        self._waker = None
        self._perform(self.machine.wake(self.process.clock()))

    def _from_process(self, identity: bytes, payload: bytes) -> None:
        message = decode(payload)
        if isinstance(message, Attach) and not self._node.seats[message.group].is_this(message.pid):
            return  # it has exited, and the simulator has no pidfd to detect that

        def receive(logs: Replication, now: float) -> None:
            with suppress(ValueError):  # from a worker that is not attached any more
                logs.receive(identity, message, now)

        if isinstance(message, WORKER_MESSAGES):
            self._world.with_replication(self._node, receive)
        else:
            self._perform(self.machine.receive_local(identity, message, self.process.clock()))

    def groups_changed(self, change: GroupsChanged) -> None:
        """Handle a change of this node's replicas or workers."""
        self._later(lambda now: self.machine.groups_changed(change, now))

    def supervisor_reports(self, table: ProcessTable) -> None:
        """Handle the process table of this node's host."""
        self._later(lambda now: self.machine.receive_local(b"supervisor:1", table, now))

    def refuses_connections(self, peer: str) -> None:
        """Report that another node's host refuses connections."""
        self.machine.refuses_connections(peer)

    def _later(self, event: Callable[[float], list[NodeEffect]]) -> None:
        self.process.loop.call_soon(lambda: self._perform(event(self.process.clock())))

    # --- effects ---

    def tell(self, identity: bytes, message: Any) -> None:
        """Send to a worker."""
        self.process.run(lambda: self._send_local(identity, message))

    def _send_local(self, identity: bytes, message: Any) -> None:
        payload = encode(message)
        if self._workers.send(identity, payload) is SendResult.UNREACHABLE:
            self._local.send([identity, payload])

    def _perform(self, effects: Iterable[NodeEffect]) -> None:
        node = self._node
        for effect in effects:
            match effect:
                case Publish(topic, message) if topic == GOSSIP_TOPIC:
                    for other in self._world.whole_nodes:
                        if other is not node:
                            self._send(other, message, published=True)
                case Publish(topic, message):
                    sockets.send(self._publisher, [topic, encode(message)])
                case SendPeer(peer, message):
                    self._send(self._world.whole_node(peer), message, published=False)
                case SendLocal(identity, message):
                    self._send_local(identity, message)
                case StoreIncarnation(incarnation):
                    node.incarnation = incarnation
                case StoreArchive(current, proposal):
                    node.archive = replace(node.archive, current=current, proposal=proposal)
                case StorePlacement(placement):
                    node.placement = placement
                case Place():
                    self._world.place(node, effect)
                case LogNote(event="group.moved"):
                    self._world.coverage["primaries_moved"] += 1
        self.machine.check_invariants()
        if self._waker is None and self.machine.due < inf:
            self._waker = self.process.loop.call_at(self.machine.due, self._wake)

    def _send(self, other: WholeNode, message: Any, *, published: bool) -> None:
        """Send to another gossip process, unless the link is cut."""
        world, sender = self._world, self._node.name

        def arrive() -> None:
            gossip = other.gossip
            if gossip is None or world.is_cut(sender, other.name):
                return
            machine = gossip.machine
            receive = machine.receive_published if published else machine.receive_direct
            gossip._later(lambda now: receive(sender, message, now))

        world.after(world.random.uniform(*LINK_S), arrive)


class Logs:
    """The logs and workers of a node, as its gossip process uses them (see `gossip.local_processes.Logs`)."""

    def __init__(self, world: WholeWorld, node: WholeNode) -> None:
        assert node.replication is not None
        self._world, self._node, self._replication = world, node, node.replication

    @property
    def workers(self) -> WorkerProcesses:
        """The worker processes of the node."""
        return self._replication.workers

    def supervised(self, processes: Iterable[ProcessRecord]) -> None:
        """There is no supervisor here."""

    def status(self, group: int) -> ReplicaStatus | None:
        """The state of a replica."""
        return self._replication.status(group)

    def resign(self, group: int, target: str | None) -> str:
        """Begin a handoff."""
        refusal = self._replication.resign(group, target, self._world.clock(self._node))
        self._world.after(0, lambda: self._world.with_replication(self._node, lambda logs, now: None))
        return refusal

    def begin_era(self, group: int, base: int | None, above: tuple[int, int]) -> str:
        """Start the log of a split's new group. No operator runs `recover` here."""
        assert group not in self._world.archive.rows
        refusal = self._replication.begin_era(group, base, above, self._world.clock(self._node))
        self._world.after(0, lambda: self._world.with_replication(self._node, lambda logs, now: None))
        return refusal
