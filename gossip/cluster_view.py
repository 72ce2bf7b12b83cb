"""What a node knows, as a state of the cluster, and the alerts that only this node can raise. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain

from msgspec import Struct, field

from connserver.cluster.messages import GroupPosition, ProcessRecord
from connserver.protocol.ids import Groups, even_groups
from connserver.runtime.free_space import DISK_FULL
from gossip.alerts.detection import worker_alerts
from gossip.alerts.registry import Alert
from gossip.bootstrap import NodePlacement
from gossip.effects import Place
from gossip.membership.clocks import MAX_SKEW_MS, Clocks
from gossip.membership.cluster_state import UNREACHABLE, ClusterState
from gossip.membership.local_reports import LocalReports
from gossip.membership.membership import Membership, NodeState
from gossip.membership.node_records import OwnRecord, PeerRecords
from gossip.peers.admission import NodeIdentity, Peering
from gossip.peers.handshake import address_of
from gossip.routing.partial_outages import Links
from gossip.workers.worker_processes import WorkerProcesses


class ClusterView(Struct, kw_only=True):
    """The parts of a gossip process that know something of the cluster."""

    identity: NodeIdentity
    membership: Membership
    peering: Peering
    placement: NodePlacement
    own_record: OwnRecord
    records: PeerRecords
    links: Links = field(default_factory=Links)
    clocks: Clocks = field(default_factory=Clocks)
    failures: dict[str, tuple[int, str]] = field(default_factory=dict)
    """Why processes of other nodes have exited, with their incarnation."""
    refusing: set[str] = field(default_factory=set)
    """Nodes whose host refuses connections: their gossip process has exited, and the network works."""
    leaving: frozenset[str] = frozenset()
    """Nodes that must give away their groups."""
    spreads: bool = False
    """Groups must be spread evenly: an operator of this node wants it, or the cluster has more nodes."""
    planned: Groups | None = None
    """The groups after the next division, if an operator has told this node."""
    duplicate_address: str = ""
    """The address of another process that is the node of this name, or ""."""

    def refusal(self) -> str:
        """Why this node serves nothing, or ""."""
        if self.duplicate_address:
            return (
                f"the other nodes know another process as {self.identity.node}, at {self.duplicate_address}"
            )
        return self.placement.refusal(self.peering.placements)

    @property
    def wants_even(self) -> bool:
        """Whether this node or another one knows that groups must be spread evenly."""
        return self.spreads or any(record.even for record in self.records.records.values())

    @property
    def groups(self) -> Groups:
        """The partition groups, as far as workers have said that one was divided."""
        records = (*self.records.records.values(), self.own_record.record)
        found = max((row.groups for record in records for row in record.workers), key=len, default=[])
        begun = even_groups(self.identity.groups)
        return Groups(tuple(found)) if len(found) > len(begun) else begun

    @property
    def planned_groups(self) -> Groups:
        """The same with the one that is made next, if a node knows of it."""
        records = self.records.records.values()
        known = [self.groups, *([self.planned] if self.planned else [])]
        known += [Groups(tuple(record.planned)) for record in records if record.planned]
        return max(known, key=lambda groups: (len(groups), groups.firsts))

    def positions(self, own: Iterable[GroupPosition]) -> Iterable[GroupPosition]:
        """What replicas report, with those of this node."""
        others = (record.positions for record in self.records.records.values() if not record.refusal)
        return chain(own, *others)

    def check_for_duplicate(self, now: float) -> bool:
        """Find out whether another process is the node of this name. Returns whether that has changed."""
        found, before = self.membership.duplicates, self.duplicate_address
        self.duplicate_address = address_of(found.process) if found.has_name(now) else ""
        return self.duplicate_address != before

    def cluster_state(self, processes: Iterable[ProcessRecord]) -> ClusterState:
        """The state of the cluster. `processes`: those of this host, as its supervisor reports them."""
        own, membership, placement = self.identity, self.membership, self.placement.usable
        groups = self.groups
        if placement is not None:  # it follows soon
            groups = Groups(groups.firsts[: len(placement.groups)])
        states = {name: membership.state(name).value for name in own.names}
        if self._is_isolated(processes):
            states |= dict.fromkeys(own.peers, UNREACHABLE)
        if self.duplicate_address:
            states[own.node] = "refused"
        return ClusterState(
            name=own.cluster,
            digest=own.digest,
            settings=own.settings,
            node=own.node,
            groups=groups,
            states=states | dict.fromkeys(self.peering.refused(), "refused"),
            incarnations={name: membership.incarnation_of(name) for name in own.names},
            records={**self.records.records, own.node: self.own_record.record},
            placement=placement,
            waiting=self.refusal(),
            failures={
                name: reason
                for name, (incarnation, reason) in self.failures.items()
                if incarnation == membership.incarnation_of(name)
            },
            cuts=self.links.cuts,
            level=self.peering.level,
            leaving=self.leaving,
        )

    def _is_isolated(self, processes: Iterable[ProcessRecord]) -> bool:
        """Whether all other nodes have fallen silent, and nothing shows that their processes have exited."""
        local = {row.node for row in processes}
        return len(self.identity.peers) > 1 and all(
            peer.state is NodeState.DEAD
            and peer.incarnation
            and peer.name not in self.refusing
            and peer.name not in local
            and self.failures.get(peer.name, (0, ""))[0] != peer.incarnation
            for peer in self.membership.peers.values()
        )

    def alerts(
        self,
        workers: WorkerProcesses,
        reports: LocalReports,
        positions: Sequence[GroupPosition],
        disk_problems: Sequence[str],
        now: float,
    ) -> Iterable[Alert]:
        """The alerts of this node. `disk_problems`: what is wrong with the write-ahead log, in sentences."""
        node = self.identity.node
        if self.duplicate_address:  # then it does not matter why others refuse this process
            text = (
                f"This process is not serving, because {self.refusal()}. Run `cs-cluster down` on the "
                "duplicate machine. If both machines belong in the cluster, give each a unique node name."
            )
            yield Alert("node-twice", f"node:{node}", text)
        else:
            yield from self.peering.alerts(self.membership)
        yield from self.placement.alerts(self.peering.placements)
        yield from worker_alerts(node, workers)
        if reports.supervisor_silent(now):
            text = f"The supervisor of node {node} is not responding, so crashed processes are not restarted."
            yield Alert("node-unsupervised", f"node:{node}", f"{text} Start it again with `cs-cluster up`.")
        if reports.low_disk and not any(text.startswith(DISK_FULL) for text in disk_problems):
            yield Alert("disk-low", f"node:{reports.host_node}", reports.low_disk)
        if reports.low_memory:
            yield Alert("memory-low", f"node:{reports.host_node}", reports.low_memory)
        for name in self.clocks.wrong(node, self.membership.receives_from(now)):
            text = (
                f"The clock of node {name} differs by more than {MAX_SKEW_MS // 1000} s from those of the "
                "other nodes. Token and certificate validation depend on it; synchronise it with chrony "
                "or systemd-timesyncd."
            )
            yield Alert("clock-off", f"node:{name}", text)
        for gateway in reports.hung_gateways():
            text = (
                f"Gateway {gateway.name} on {node} is running but unresponsive (hung or suspended). Run "
                f"`kill -9 {gateway.pid}` on its host, and the supervisor will restart it. Its clients "
                "resume on other gateways."
            )
            yield Alert("gateway-silent", f"process:{gateway.name}", text)
        for gateway in reports.gateways():
            if gateway.problem:
                text = (
                    f"Gateway {gateway.name} is refusing clients, which connect to other gateways instead: "
                    f"{gateway.problem}."
                )
                yield Alert("gateway-refuses", f"process:{gateway.name}", text)
            for text in gateway.advice:
                yield Alert("clients-refused", "clients", text)
        for text in disk_problems:
            yield Alert("node-log", f"node:{node}", f"Write-ahead log of node {node}: {text}.")
        for row in positions:
            if row.problem:
                yield Alert("group-log", f"group:{row.group}", f"{row.problem} (on {node})")


def place_of(cluster: ClusterState) -> Place | None:
    """The replicas that belong on the node that has this state; None before the first start."""
    if cluster.placement is None:
        return None
    present = dict(enumerate(cluster.placement.groups))
    wanted = present | dict([cluster.move] if cluster.move else [])
    groups = {group: nodes for group, nodes in present.items() if cluster.node in (*nodes, *wanted[group])}
    since = {group: cluster.placement.since[group] for group in groups}
    return Place(cluster.placement.cluster_id, groups, cluster.level, wanted, since)
