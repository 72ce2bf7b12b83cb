"""A node of the mesh: its state machines while they run, and its disk."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from connserver.cluster.activity_page import Source, WorkerCrash
from connserver.cluster.feature_levels import OLDEST
from connserver.cluster.messages import ProcessRecord, Routes
from connserver.config.active_settings import NodeSettings
from gossip.archive_choice import StartupArchive
from gossip.consensus.records import Record
from gossip.consensus.replica import ReplicaStatus
from gossip.consensus.wire import Decoder, Encoder
from gossip.effects import LogNote
from gossip.node import GossipNode
from gossip.placement.placement import Placement
from gossip.workers.replication import Replication
from gossip.workers.worker_processes import WorkerProcesses
from tests.unit.gossip.model_worker import ModelWorker

SECTIONS = {"cluster": "a", "nodes": "b", "replication": "c"}


@dataclass
class Disk:
    """What remains if a process crashes."""

    incarnation: int = 0
    level: int = 1
    placement: Placement | None = None
    damaged: bool = False
    settings: NodeSettings = field(default_factory=NodeSettings)
    archive: StartupArchive = field(default_factory=StartupArchive)
    crashes: list[WorkerCrash] = field(default_factory=list)
    """Crashes of workers that were noted."""
    records: list[Record] = field(default_factory=list)
    """The write-ahead log."""

    def lose(self) -> None:
        """A new machine with the same name."""
        self.incarnation, self.placement, self.level = 0, None, 1
        self.records.clear()


@dataclass
class Host:
    """One node on its machine, with what its local processes have received."""

    name: str
    own_key: str = ""
    elsewhere: dict[str, str] = field(default_factory=dict)
    """Nodes that have the address of another host in this one's cluster.toml."""
    version: str = "1"
    names: tuple[str, ...] = ()
    """The nodes in its cluster.toml, if they are not those of the mesh."""
    level: int = OLDEST
    """The highest one that this version knows."""
    disk: Disk = field(default_factory=Disk)
    digest: str = "d" * 32
    sections: dict[str, str] = field(default_factory=lambda: dict(SECTIONS))
    cluster: str = "demo"
    node: GossipNode | None = None
    logs: Replication | None = None
    paused: bool = False
    clock_off_ms: int = 0
    """By how much its wall clock is wrong."""
    clock_step_s: float = 0.0
    """How much the clock advances with each reading within an event."""
    clock_reads: int = 0
    watched: set[int] = field(default_factory=set)
    workers: dict[bytes, ModelWorker] = field(default_factory=dict)
    running: dict[int, Source] = field(default_factory=dict)
    """What each group's worker is running."""
    inbox: dict[bytes, list[Any]] = field(default_factory=dict)
    notes: list[LogNote] = field(default_factory=list)
    reconnects: list[str] = field(default_factory=list)
    connected_with: dict[str, str] = field(default_factory=dict)
    """By peer: the settings with whose address this process has reconnected to it."""
    routes: list[Routes] = field(default_factory=list)
    waiting: deque[tuple[str, Any, Any]] = field(default_factory=deque)
    """Messages that arrived while it was paused: (how, from, message)."""
    announced: bytes = b""
    """What its last process has announced."""
    encoder: Encoder = field(init=False)
    decoder: Decoder = field(init=False)

    @property
    def key(self) -> str:
        """The key of this host in the mesh."""
        return self.own_key or self.name

    @property
    def machine(self) -> GossipNode:
        """The running machine."""
        assert self.node is not None
        return self.node

    @property
    def log(self) -> Replication:
        """The running logs."""
        assert self.logs is not None
        return self.logs


@dataclass
class HostLogs:
    """A host's logs as the rest of its gossip process uses them (see local_processes.Logs)."""

    host: Host
    now: Callable[[], float]

    @property
    def workers(self) -> WorkerProcesses:
        """The worker processes of the host."""
        return self.host.log.workers

    def supervised(self, processes: Iterable[ProcessRecord]) -> None:
        """The supervisor has reported its processes."""
        self.host.log.supervised(processes, self.now())

    def adopt_peer_timing(self, peer: str, heartbeat_ms: int, suspicion_ms: int) -> None:
        """A peer has these settings."""
        self.host.log.adopt_peer_timing(peer, heartbeat_ms, suspicion_ms)

    def status(self, group: int) -> ReplicaStatus | None:
        """The state of a replica."""
        return self.host.log.status(group)

    def resign(self, group: int, target: str | None) -> str:
        """Begin a handoff."""
        return self.host.log.resign(group, target, self.now())

    def learn_config(self, group: int, since: tuple[int, int], nodes: tuple[str, ...]) -> None:
        """Where the group is."""
        self.host.log.learn_config(group, since, nodes, self.now())

    def begin_era(self, group: int, base: int | None, above: tuple[int, int]) -> str:
        """Begin a new era."""
        return self.host.log.begin_era(group, base, above, self.now())
