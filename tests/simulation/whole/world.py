"""The whole cluster in one seed: real logs, workers and gateways, and clients on their sockets.

The real code of each process runs, shells included: `gossip.workers.replication` over the disks and the
network of the core's world, `partition.worker.Worker`, `gateway.server.Gateway`, `gossip.node`.
Only which worker process counts for a group is modelled.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from math import inf
from pathlib import Path
from random import Random
from typing import Any, cast

from connserver.cluster.codec import decode
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import Committed, Role
from connserver.protocol.ids import GroupId, split_base_op
from connserver.transport.chunks import MARK, Reassembler
from gossip.archive_choice import StartupArchive
from gossip.consensus.protocol import Publish, ReplicaEffect, SendTo, Status, Write
from gossip.consensus.records import DurableNode
from gossip.consensus.replica import Replica
from gossip.consensus.replica_state import ReplicaTiming
from gossip.effects import Place
from gossip.placement.placement import Placement, compute
from gossip.workers.replication import GroupsChanged, Replication, SendToProcess
from partition.serving import entry_encoding
from tests.simulation.checkers import Violation
from tests.simulation.machines import Node
from tests.simulation.whole.archiver import Archive
from tests.simulation.whole.checkers import WholeCheckers
from tests.simulation.whole.gossip import CLUSTER_ID, Gossip
from tests.simulation.whole.processes import Process
from tests.simulation.whole.seats import GatewaySeat, Seat
from tests.simulation.whole.settings import GROUPS, PLUGIN, Settings
from tests.simulation.whole.wires import Frames, Wires
from tests.simulation.workers import ReplyCache
from tests.simulation.world import World

WHOLE_TIMING = ReplicaTiming(
    heartbeat_ms=60,
    suspicion_ms=180,
    read_leases=True,
    tail_entries=12,
    chunk_bytes=60_000,
    log_bytes=1 << 22,
    handoff_ms=400,
)
entry_encoding.PATCHED_BYTES = 32
"""Objects are small here, and are to be written as patches nevertheless."""
RATES = (0.98, 1.02)
"""The clock rates. Timers must be on time here; the simulation of the core tests larger drift."""
MACHINE_OF_ALL = ("node", "all", "power_loss", "disk_loss", "bit_flip", "after_early_barrier")
"""The kill reasons that also take down the node's gateways."""


@dataclass(slots=True)
class WholeNode(Node):
    """A machine with a gossip process, a worker per group and a gateway."""

    replication: Replication | None = None
    gossip: Gossip | None = None
    gateway: GatewaySeat | None = None
    seats: dict[int, Seat] = field(default_factory=dict)
    clock_error_s: float = 0.0
    archive: StartupArchive = field(default_factory=StartupArchive)
    incarnation: int = 0
    """The last incarnation that the gossip process has stored."""
    placement: Placement | None = None
    """The placement that it has stored, if that has changed since the first start."""


class WholeWorld(World):
    """Three nodes, each with a replica of every group."""

    archive: Archive  # type: ignore[assignment]

    def __init__(
        self, seed: int, trace: bool = False, groups: int = GROUPS, plugins: tuple[Path, ...] = (PLUGIN,)
    ) -> None:
        self._pids = 100
        super().__init__(seed, groups, ReplyCache, trace)
        self.operated = False
        self.wires = Wires(self)
        self.settings = Settings(self.random, groups, plugins)
        self.archive = Archive(self)
        self._reassembler = Reassembler()
        self.judge = WholeCheckers(self)
        self.checkers = self.judge
        self.gateways = [node.gateway for node in self.whole_nodes if node.gateway is not None]
        self.wires.heard = self._heard

    def draw_timing(self, rng: Random) -> ReplicaTiming:
        """Use the defaults of cluster.toml, but become quiescent sooner."""
        return replace(WHOLE_TIMING, quiesce_after_ms=rng.choice((0, 150)), wake_submits=10)

    def note_leases(self, node: Node) -> None:
        """Publish leases in the workers' shared memory. This must precede sending any message."""
        assert node.set is not None
        for group, lease in node.set.take_leases().items():
            self.whole_node(node.name).seats[int(group)].page.set_lease(lease.grant, lease.until)

    @staticmethod
    def draw_alone(random: Random) -> bool:
        """Always use three nodes."""
        random.random()
        return False

    @staticmethod
    def draw_more_nodes(rng: Random) -> int:
        """Add no nodes, so that groups never move."""
        return 0

    @property
    def whole_nodes(self) -> list[WholeNode]:
        return cast(list[WholeNode], list(self.nodes.values()))

    def whole_node(self, name: str) -> WholeNode:
        """Return the machine with this name."""
        return cast(WholeNode, self.nodes[name])

    def make_node(self, name: str) -> WholeNode:
        node = WholeNode(name, self.random.uniform(*RATES), self.random.uniform(0, 1000))
        node.gateway = GatewaySeat(self, node)
        return node

    def archive_of(self, node: WholeNode) -> Archive | None:
        """Return the database to which a machine connects, or None if it cannot."""
        return self.archive

    def pid(self) -> int:
        """Return a new process id."""
        self._pids += 1
        return self._pids

    # --- gossip processes ---

    def start(self, node: Node, state: DurableNode) -> None:
        """Start the gossip process, and the workers and gateway if they are not running."""
        assert isinstance(node, WholeNode)
        now, boot = self.clock(node), self.random.getrandbits(62)
        rng = Random(self.random.getrandbits(64))
        node.replication = Replication(
            node.name,
            self.settings.groups,
            boot,
            state,
            self.timing,
            rng,
            lambda group: node.seats[group].source,
            now,
        )
        node.set = node.replication.host
        placements = dict(enumerate(self.placement_of(node).groups))
        node.replication.place(CLUSTER_ID, placements, KNOWN, now)
        node.statuses = {}
        node.gossip = Gossip(self, node, boot)
        node.tick_at = inf
        self.set_timer(node)
        for group in placements:
            self._start_worker(node, GroupId(group))
        assert node.gateway is not None
        node.gateway.start_if_empty()

    def _start_worker(self, node: WholeNode, group: GroupId) -> None:
        seat = node.seats.setdefault(int(group), Seat(self, node, group))
        node.workers[group] = cast(Any, seat)
        seat.start_if_empty()

    def placement_of(self, node: WholeNode) -> Placement:
        """Return the placement with which a node's gossip process starts."""
        return node.placement or compute("simulated", CLUSTER_ID, tuple(self.nodes), self.settings.groups)

    def place(self, node: WholeNode, place: Place) -> None:
        """Start the log and the worker of a group that a split adds."""
        added = [GroupId(group) for group in place.groups if group not in node.seats]
        if not added:
            return
        for group in added:
            if group not in self.placements:
                self.placements[group] = place.groups[group]
                self.judge.add_group(group)
            self._start_worker(node, group)

        def host(logs: Replication, now: float) -> None:
            logs.place(place.cluster_id, place.groups, place.level, now)

        self.after(0, lambda: self.with_replication(node, host))

    def _follow_era(self, group: GroupId, replica: Replica) -> None:
        """The log of a split's new group begins before the archive has the group."""
        if group in self.archive.rows:
            super()._follow_era(group, replica)
        elif replica.era > self.checkers.eras[group][-1].era:
            self.judge.era_begun(group, replica.era, replica.log, split_base_op(group))

    def kill(self, node: Node, why: str, workers: bool = True) -> None:
        assert isinstance(node, WholeNode)
        if node.set is None:
            return
        gossip, node.gossip, node.replication = node.gossip, None, None
        super().kill(node, why, workers)
        assert gossip is not None and node.gateway is not None
        gossip.process.die()
        if workers and why in MACHINE_OF_ALL:
            node.gateway.kill("with_its_node")

    def report_down(self, node: Node, by: Node) -> None:
        """Make one node find that another's host refuses connections."""
        super().report_down(node, by)
        gossip = self.whole_node(by.name).gossip
        if gossip is not None:
            gossip.refuses_connections(node.name)

    def lose_disk(self, node: Node) -> None:
        super().lose_disk(node)
        self.whole_node(node.name).incarnation = 0

    def due(self, node: Node) -> float:
        """Include the messages to workers, which are due between the heartbeats of the logs."""
        assert isinstance(node, WholeNode) and node.replication is not None
        return node.replication.due(self.clock(node))[1]

    def tick(self, node: Node, now: float) -> None:
        assert isinstance(node, WholeNode) and node.replication is not None
        node.replication.tick(now)

    def flush(self, node: Node, now: float) -> list[ReplicaEffect]:
        """Perform the effects of this turn, including those for workers and routes."""
        assert isinstance(node, WholeNode) and node.replication is not None and node.gossip is not None
        effects: list[ReplicaEffect] = []
        drained = node.replication.drain(now, self.boot_clock(node))
        self.note_leases(node)
        for effect in drained:
            match effect:
                case Write() | Publish() | SendTo():
                    effects.append(effect)
                case SendToProcess(identity, message):
                    self._watch(node, message)
                    node.gossip.tell(identity, message)
                case GroupsChanged():
                    node.gossip.groups_changed(effect)
        return effects

    def _watch(self, node: WholeNode, message: Any) -> None:
        assert node.set is not None
        if isinstance(message, Committed):
            for group, replica in node.set.replicas.items():
                if replica.grant == message.grant:
                    self.checkers.committing_primary(group, replica.era, replica.view, node.name)
        elif isinstance(message, Role) and message.grant:
            self.judge.role(node.name, message)

    def with_replication(self, node: WholeNode, action: Callable[[Replication, float], None]) -> None:
        """Run this with the node's logs and workers, in a turn of its gossip process if that is running."""
        replication = node.replication
        if replication is not None:
            self.turn(node, node.run_id, lambda replicas, now: action(replication, now))

    # --- status ---

    def _heard(self, source: Process, target: Process, frames: Frames) -> None:
        """Called for every message between processes."""
        if source.name.startswith("worker") and not target.name.startswith("gossip"):
            message: bytes | None = frames[-1]
            if frames[-1].startswith(MARK):
                message = self._reassembler.add((source.name.encode(), target.name.encode()), frames[-1])
            if message is not None:
                self.judge.sent(source, target, decode(message))

    def heal(self) -> None:
        """End all faults except long cuts; paused processes continue."""
        self.archive.down = False
        self.wires.choke = self.wires.loss = 0.0
        super().heal()

    def until_equal(self, within_s: float) -> None:
        """Run until all replicas and workers are equal. Raise Violation if that takes too long."""
        end = self.now + within_s
        while self.now < end:
            if all(node.set is not None for node in self.nodes.values()):
                with suppress(Violation):
                    self.judge.check_converged()
                    return
            self.run_until(self.now + 0.05)
        self.judge.check_converged()

    def end(self) -> None:
        """Stop everything."""
        for node in self.whole_nodes:
            for process in [seat.process for seat in node.seats.values()]:
                if process is not None:
                    process.alive = False
            for seat in (node.gateway, node.gossip):
                if seat is not None and seat.process is not None:
                    seat.process.alive = False

    def serves(self, node: Node, group: GroupId) -> bool:
        """Whether the worker of this group may execute on this node, as far as its gossip process knows."""
        replica = node.set.replicas.get(group) if node.set is not None else None
        return replica is not None and bool(replica.grant) and replica.status is Status.NORMAL
