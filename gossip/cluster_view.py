"""Combines what a node's components know into one `ClusterState`, and decides whether the node may serve."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain

from connserver.cluster.messages import GroupPosition, ProcessRecord
from connserver.cluster.states import NodeStateName
from connserver.protocol.ids import Groups, even_groups
from gossip.alerts.registry import Alert
from gossip.bootstrap import NodePlacement
from gossip.effects import Place
from gossip.membership.cluster_state import UNREACHABLE, ClusterState
from gossip.membership.membership import Membership
from gossip.membership.node_records import NodeRecords
from gossip.membership.pacing import pause_for
from gossip.peers.admission import Peering
from gossip.peers.handshake import address_of
from gossip.routing.partial_outages import Links
from gossip.settings.tracker import SettingsTracker


class ClusterView:
    """Reads the given components, and adds what the operator has told this node."""

    def __init__(
        self, membership: Membership, records: NodeRecords, peering: Peering, placement: NodePlacement
    ) -> None:
        self.identity = peering.identity
        self.links = Links(pause_for(len(self.identity.names)))
        self.leaving: frozenset[str] = frozenset()
        """Nodes that must give up their replicas."""
        self.spreads = False
        """Whether groups must be spread evenly, on an operator's request or because nodes were added."""
        self.planned: Groups | None = None
        """The groups after the next split, if an operator has told this node."""
        self.duplicate_address = ""
        """The address of another process that holds this node's name, or ""."""
        self._membership = membership
        self._records = records
        self._peering = peering
        self._placement = placement

    def follow_node_list(self, settings: SettingsTracker) -> None:
        """Update `spreads` and `leaving` from the active settings, which may be newer than this process."""
        if settings.has_more_nodes:
            self.spreads = True
        known = set(self.identity.names)
        listed = set(settings.named) or known
        if not listed <= known:
            # A process that does not know a leaving node's successor yet would shrink groups to one replica.
            return
        # Until its restart it also knows the nodes that were dropped, which must not get groups back.
        self.leaving = settings.leaving | (known - listed)

    def refusal(self) -> str:
        """Why this node serves nothing, or ""."""
        if self.duplicate_address:
            node = self.identity.node
            return f"the other nodes already know a different process as {node}, at {self.duplicate_address}"
        return self._placement.refusal(self._peering.placements)

    @property
    def wants_even(self) -> bool:
        """Whether this node or another one knows that groups must be spread evenly."""
        return self.spreads or any(record.even for record in self._records.peers.records.values())

    @property
    def groups(self) -> Groups:
        """The partition groups, including the splits that workers have reported."""
        records = self._records.by_node().values()
        reported = max((row.groups for record in records for row in record.workers), key=len, default=[])
        initial = even_groups(self.identity.groups)
        return Groups(tuple(reported)) if len(reported) > len(initial) else initial

    @property
    def planned_groups(self) -> Groups:
        """The partition groups after the next split, if any node knows of one."""
        records = self._records.peers.records.values()
        known = [self.groups]
        if self.planned:
            known.append(self.planned)
        known += map(Groups, {tuple(record.planned) for record in records if record.planned})
        return max(known, key=lambda groups: (len(groups), groups.firsts))

    def positions(self, own: Iterable[GroupPosition]) -> Iterable[GroupPosition]:
        """The positions of this node's replicas, `own`, and of those on all other serving nodes."""
        others = (record.positions for record in self._records.peers.records.values() if not record.refusal)
        return chain(own, *others)

    def check_for_duplicate(self, now: float) -> bool:
        """Update `duplicate_address`, and return whether it has changed."""
        detector = self._membership.duplicates
        before = self.duplicate_address
        self.duplicate_address = address_of(detector.process) if detector.has_name(now) else ""
        return self.duplicate_address != before

    def cluster_state(self, processes: Iterable[ProcessRecord]) -> ClusterState:
        """The state of the cluster. `processes`: those of this host, as its supervisor reports them."""
        own = self.identity
        membership = self._membership
        placement = self._placement.usable
        groups = self.groups
        if placement is not None:  # the placement may not include the latest split yet
            groups = Groups(groups.firsts[: len(placement.groups)])
        states: dict[str, NodeStateName] = {name: membership.state(name).value for name in own.names}
        local_nodes = {row.node for row in processes}
        if membership.is_isolated(local_nodes):
            states |= dict.fromkeys(own.peers, UNREACHABLE)
        if self.duplicate_address:
            states[own.node] = "refused"
        return ClusterState(
            name=own.cluster,
            digest=own.digest,
            settings=own.settings,
            node=own.node,
            groups=groups,
            states=states | dict.fromkeys(self._peering.refused(), "refused"),
            incarnations={name: membership.incarnation_of(name) for name in own.names},
            records=self._records.by_node(),
            placement=placement,
            waiting=self.refusal(),
            failures=membership.failures(),
            cuts=self.links.cuts,
            may_be_cut_off=membership.may_be_cut_off(local_nodes),
            level=self._peering.level,
            leaving=self.leaving,
        )

    def alerts(self) -> Iterable[Alert]:
        """Alerts about refused or duplicate nodes, and about the placement."""
        if self.duplicate_address:  # then it does not matter why others refuse this process
            text = (
                f"This process is not serving, because {self.refusal()}. Run `cs-cluster down` on the "
                "duplicate machine. If both machines belong in the cluster, give each a unique node name."
            )
            yield Alert("node-twice", f"node:{self.identity.node}", text)
        else:
            yield from self._peering.alerts(self._membership)
        yield from self._placement.alerts(self._peering.placements)


def place_of(cluster: ClusterState) -> Place | None:
    """The replicas that belong on the node that has this state; None before the first start."""
    if cluster.placement is None:
        return None
    present = dict(enumerate(cluster.placement.groups))
    wanted = present | dict([cluster.move] if cluster.move else [])
    groups = {group: nodes for group, nodes in present.items() if cluster.node in (*nodes, *wanted[group])}
    since = {group: cluster.placement.since[group] for group in groups}
    return Place(cluster.placement.cluster_id, groups, cluster.level, wanted, since)
