"""The whole cluster as one gossip process knows it. Routes, `status` and alerts are computed from it.

Invariant: what a node reported in an earlier incarnation, or before it died, is never shown as current.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from connserver.cluster.capacity import suggested_groups
from connserver.cluster.disk_usage import HostUsage, usage_in
from connserver.cluster.feature_levels import OLDEST
from connserver.cluster.messages import (
    ArchiveReplacement,
    CheckResults,
    MachineRecord,
    NodeRecord,
    NotifierReport,
    ProcessRecord,
    SettingsUse,
    WorkerRecord,
)
from connserver.cluster.states import LIVING, STORAGE, NodeStateName
from connserver.protocol.ids import Groups
from connserver.protocol.records import replace
from gossip.placement.moves import REPLICAS, Move, next_move
from gossip.placement.placement import Placement

UNREACHABLE: Final = "unreachable"
"""The state of the other nodes as an isolated node sees them. They may be healthy."""
UNKNOWN: Final = "unknown"
"""State of a process that no live node reports about."""

_STALE, _SECOND_HAND, _FIRST_HAND = range(3)
"""How far a node's report about a process is trusted."""

Cut = tuple[str, str]
"""Two nodes that cannot reach each other, in the order of the file."""


@dataclass(frozen=True, kw_only=True)
class ClusterState:
    """What one gossip process knows of the whole cluster.

    `states`: "alive", "suspect", "dead", "stopped", "refused" or "unreachable", by node in the order of the
    file; `waiting`: why there is no placement yet; `digest` and `settings`: the hashes of this
    node's configuration.
    """

    name: str
    digest: str = ""
    settings: str = ""
    node: str
    groups: Groups
    states: Mapping[str, NodeStateName]
    incarnations: Mapping[str, int]
    records: Mapping[str, NodeRecord]
    placement: Placement | None
    waiting: str
    failures: Mapping[str, str] = field(default_factory=dict)
    """Why gossip processes had to exit, for nodes that have not started again since."""
    cuts: tuple[Cut, ...] = ()
    """Live nodes that cannot reach each other (`gossip.routing.partial_outages`)."""
    may_be_cut_off: bool = False
    """Whether this node is alone, and the others may be serving without it, even if they look dead."""
    level: int = OLDEST
    """The active feature level (`connserver.cluster.feature_levels`)."""
    leaving: frozenset[str] = frozenset()
    """Nodes that must give up their replicas."""

    def settings_of(self, node: str) -> SettingsUse | None:
        """Which settings a live node uses; None if it does not report them."""
        record = self.alive.get(node)
        return record.settings if record else None

    @property
    def is_isolated(self) -> bool:
        """Whether this node is cut off from all others."""
        return UNREACHABLE in self.states.values()

    def is_cut(self, node: str, other: str) -> bool:
        """Whether these two nodes cannot reach each other."""
        return other in self.cut_from.get(node, ())

    @cached_property
    def cut_from(self) -> dict[str, set[str]]:
        """For each node in `cuts`, the nodes that it cannot reach."""
        unreached: dict[str, set[str]] = {}
        for node, other in self.cuts:
            unreached.setdefault(node, set()).add(other)
            unreached.setdefault(other, set()).add(node)
        return unreached

    @cached_property
    def alive(self) -> dict[str, NodeRecord]:
        """The current records of the nodes that are alive and not suspected."""
        names = (name for name, state in self.states.items() if state == "alive")
        return {name: record for name in names if (record := self.current(name)) is not None}

    @cached_property
    def living(self) -> dict[str, NodeRecord]:
        """Like `alive`, but also has the nodes that are suspected and not yet declared dead."""
        names = (name for name, state in self.states.items() if state in LIVING)
        return {name: record for name in names if (record := self.current(name)) is not None}

    @cached_property
    def checks(self) -> dict[str, CheckResults]:
        """The test results of the nodes in `alive` that publish them."""
        return {name: record.checks for name, record in self.alive.items() if record.checks is not None}

    @cached_property
    def voters(self) -> list[str]:
        """The nodes that have replicas. Unlike the node list, this excludes those that have yet to join."""
        return sorted({name for nodes in self.placement.groups for name in nodes}) if self.placement else []

    def is_majority(self, nodes: Collection[str]) -> bool:
        """Whether these nodes include most of the voters."""
        return 2 * sum(name in nodes for name in self.voters) > len(self.voters)

    @property
    def archive(self) -> ArchiveReplacement:
        """The newest database that this node knows; see `gossip.archive_choice`."""
        own = self.records.get(self.node)
        return own.archive if own and own.archive else ArchiveReplacement()

    @cached_property
    def archive_proposals(self) -> dict[str, ArchiveReplacement]:
        """The latest proposal that each live node has accepted."""
        return {name: row.archive_proposal for name, row in self.alive.items() if row.archive_proposal}

    @property
    def is_archive_current(self) -> bool:
        """Whether it is certain that no failover has replaced `archive`."""
        if not self.archive.node:
            return True  # only a shared embedded database fails over
        if not self.is_majority(self.alive):
            return False  # the others may have replaced it without this node
        return not any(each.rank > self.archive.rank for each in self.archive_proposals.values())

    @property
    def holder_usage(self) -> HostUsage:
        """What the machine with the embedded PostgreSQL has measured; empty unless it is alive."""
        record = self.alive.get(self.archive.node)
        return usage_in(record.storage) if record else HostUsage()

    def reaches(self, node: str, archive: ArchiveReplacement) -> bool:
        """Whether a live node's storage process gets answers from this embedded database."""
        row = self.process(node, STORAGE) if node in self.alive else None
        return row is not None and row.state == "ready" and row.endpoint == archive.description

    @property
    def has_starved_worker(self) -> bool:
        """Whether any node reports a worker that is starved of CPU."""
        return any(each.cpu == "starved" for each in self.checks.values())

    def machine(self, node: str) -> MachineRecord | None:
        """What a node has last reported about its machine."""
        record = self.records.get(node)
        return record.machine if record else None

    @cached_property
    def suggested_groups(self) -> int:
        """The number of groups that suits the machines that can lead them; 0 if one of them is unknown."""
        if self.placement is None:
            return 0
        holders = [name for name in self.states if name not in self.leaving]
        if len(holders) < REPLICAS:
            holders = self.voters
        cores = {}
        for machine in map(self.machine, holders):
            if machine is None:
                return 0
            cores[machine.name] = machine.cores
        return suggested_groups(len(self.placement.groups) - self.placement.divided, [*cores.values()])

    def can_lead(self, node: str, group: int) -> bool:
        """Whether a node's replica and worker of a group could take over now."""
        record = self.living.get(node)
        if record is None:
            return False
        return any(row.group == group and row.ready for row in record.positions)

    @cached_property
    def move(self) -> Move | None:
        """The group to reconfigure now, and its target nodes."""
        if self.placement is None or self.is_isolated:
            return None
        holders = [name for name in self.states if name not in self.leaving]
        placed = self.placement.groups[: len(self.groups)]  # excludes a group that is prepared for a split
        if next_move(placed, holders, holders, even=self.placement.even) is None:
            return None  # the usual case, which needs no look at the links between all nodes
        able = [name for name in holders if self._can_take(name)]
        return next_move(placed, holders, able, even=self.placement.even)

    def _can_take(self, node: str) -> bool:
        """Whether a node can be given a replica: it serves, and all live nodes know and reach it.

        A node that is already copying a log stays eligible for as long as it is alive.
        """
        record = self.living.get(node)
        if record is None or record.refusal or self.placement is None:
            return False
        groups_being_copied = {row.group for row in record.positions} - self.placement.groups_of(node)
        if groups_being_copied:
            return True
        others = self._heard_by.keys() - {node}
        hears_all = others <= self._heard_by[node]
        is_heard_by_all = all(node in self._heard_by[other] for other in others)
        return hears_all and is_heard_by_all

    @cached_property
    def _heard_by(self) -> dict[str, set[str]]:
        """For each live node, the nodes whose heartbeats it is known to receive."""
        records = {name: self.current(name) for name, state in self.states.items() if state in LIVING}
        return {name: {*record.receives_from} if record else set() for name, record in records.items()}

    def current(self, node: str) -> NodeRecord | None:
        """A node's record, if it belongs to the node's current incarnation."""
        record = self.records.get(node)
        return record if record and record.incarnation == self.incarnations[node] else None

    def notifiers(self) -> list[NotifierReport]:
        """The notifiers' reports. A node that is down cannot send, but what it has sent still counts."""
        reports = []
        for node, record in self.records.items():
            if record.notifier is None:
                continue
            can_send = node in self.living
            reports.append(record.notifier if can_send else replace(record.notifier, ticket=0))
        return reports

    def worker(self, node: str, group: int) -> WorkerRecord | None:
        """A node's worker for a group, even one that has exited during the node's current incarnation."""
        return self._workers.get((node, group))

    def is_prepared_group(self, group: int) -> bool:
        """Whether a pending split will create this group. Its workers wait for that, not for PostgreSQL."""
        return group >= len(self.groups)

    @cached_property
    def _workers(self) -> dict[tuple[str, int], WorkerRecord]:
        records = [(node, record) for node in self.states if (record := self.current(node)) is not None]
        return {(node, row.group): row for node, record in records for row in record.workers}

    @cached_property
    def commits(self) -> dict[int, tuple[int, int]]:
        """For each group its newest era and the highest op that a replica knows to be committed in it."""
        commits: dict[int, tuple[int, int]] = {}
        for record in self.living.values():
            for row in record.positions:
                commits[row.group] = max(commits.get(row.group, (0, 0)), (row.era, row.commit))
        return commits

    def process(self, node: str, name: str) -> ProcessRecord | None:
        """A process as the supervisor of its node reports it."""
        record = self.current(node)
        if record is None:
            return None
        return next((row for row in record.processes if row.name == name), None)

    @cached_property
    def processes(self) -> list[ProcessRecord]:
        """All processes, by node in the order of the file, then by name.

        A supervisor reports all processes of its host to all nodes of the host. So if a gossip process is
        down, another node of the host still reports its processes; otherwise their state is "unknown".
        """
        best: dict[tuple[str, str], tuple[int, ProcessRecord]] = {}
        for reporter in self.states:
            record = self.records.get(reporter)
            if record is None:
                continue
            for row in record.processes:
                if row.node not in self.states:
                    continue
                trust = self._trust_in(reporter, row)
                known = best.get((row.node, row.name))
                if known is None or trust > known[0]:
                    shown = replace(row, state=UNKNOWN, pid=0) if trust == _STALE else row
                    best[row.node, row.name] = trust, shown
        order = {name: index for index, name in enumerate(self.states)}
        return sorted((row for _, row in best.values()), key=lambda row: (order[row.node], row.name))

    def _trust_in(self, reporter: str, process: ProcessRecord) -> int:
        if reporter not in self.living:
            return _STALE
        return _FIRST_HAND if process.node == reporter else _SECOND_HAND
