"""The admin commands that a gossip process executes for one of its replicas: handoff, usage and recovery.

A recovery begins a new *era* of a group, from this node's log or from the archive. The other replicas then
discard their logs.

Invariant: no era begins while this node knows of a majority that has the current log, because entries that
only the other replicas have would be lost. A log is not current if a later era or the archive is ahead of it.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Protocol

from connserver.cluster.admin_api.base import Handler
from connserver.cluster.admin_api.recovery import (
    REPLICA_CONFIG,
    ArchiveFailed,
    ArchiveTaken,
    BeginEra,
    EraBegun,
    GroupArchive,
    InspectArchive,
    InspectReplica,
    Pending,
    ReplicaLog,
    TakeArchive,
    WorldArchive,
)
from connserver.cluster.admin_api.status import GetNodeUsage, NodeUsage
from connserver.cluster.admin_api.topology import HandOff, HandoffStarted
from connserver.cluster.last_copy import reaches_log
from connserver.cluster.states import ABLE
from connserver.errors import ClusterError, Retryable, TemporaryRefusal
from gossip.consensus.protocol import ConfigId, ReplicaNodes
from gossip.consensus.replica import ReplicaStatus
from gossip.membership.cluster_state import ClusterState
from gossip.placement.moves import REPLICAS
from gossip.placement.placement import CLUSTER_ID
from gossip.routing.table import positions, table

DOUBT_S = 15.0
"""Long enough for the workers to begin their checkpoints."""


class Log(Protocol):
    """The operations that these commands need from this node's replicas."""

    def status(self, group: int) -> ReplicaStatus | None:
        """Return the state of this node's replica of a group, or None if it has none."""

    def resign(self, group: int, target: str | None) -> str:
        """Begin a handoff. Returns why that is impossible, or ""."""

    def usage(self) -> NodeUsage:
        """Return the size of the node's log, and its free disk space and memory."""

    def learn_config(self, group: int, since: ConfigId, nodes: ReplicaNodes) -> None:
        """Record that a group has been on `nodes` since the configuration `since`."""

    def begin_era(self, group: int, base: int | None, above: tuple[int, int]) -> str:
        """Begin an era and view greater than `above`, from this node's log or from op `base` of the archive.

        Returns why that is impossible, or "".
        """


class Archive(Protocol):
    """The operations that these commands need from PostgreSQL; see `ArchiveEras`."""

    def state(self, group: int) -> GroupArchive | Pending | ArchiveFailed:
        """Return the state of a group in the archive."""

    def world(self) -> WorldArchive | Pending | ArchiveFailed:
        """Return the archived states from which the whole cluster can continue."""

    def take_over(
        self, owner: str | None, empty: list[int], back: bool = False
    ) -> ArchiveTaken | Pending | ArchiveFailed:
        """Take the archive over from the cluster `owner`, and clear the groups `empty` in it."""


class ReplicaCommands:
    """The handlers of `RunsOn.REPLICA_GOSSIP` commands on `node`. `cluster()` returns the cluster state."""

    def __init__(self, node: str, cluster: Callable[[], ClusterState], log: Log, archive: Archive) -> None:
        self._node = node
        self._cluster = cluster
        self._log = log
        self._archive = archive
        self.doubts_archive_until = -inf
        """Until then this node's workers need checkpoints, because a command has found the archive lacking.
        In an idle cluster nothing else notices that."""

    def handlers(self) -> list[Handler[[float]]]:
        """Return a handler for each of these commands."""
        return [
            HandOff.handled_by(self._hand_off),
            GetNodeUsage.handled_by(lambda request, now: self._log.usage()),
            InspectReplica.handled_by(self._inspect_replica),
            InspectArchive.handled_by(lambda request, now: self._archive.world()),
            TakeArchive.handled_by(self._take_archive),
            BeginEra.handled_by(self._begin_era),
        ]

    def _hand_off(self, request: HandOff, now: float) -> HandoffStarted:
        group, target = request.group, request.to
        replica = self._status(group)
        if len(replica.placement) == 1:
            raise ClusterError(
                f"group {group} has only one replica, on {self._node}, and cannot be handed over"
            )
        if target == self._node and replica.primary == self._node:
            raise ClusterError(f"{target} is already the primary of group {group}")
        refusal = self._log.resign(group, target)
        if isinstance(refusal, TemporaryRefusal):
            raise Retryable(refusal)
        if refusal:
            raise ClusterError(refusal)
        return HandoffStarted(group=group, from_node=self._node, view=replica.view)

    def _inspect_replica(self, request: InspectReplica, now: float) -> ReplicaLog:
        replica = self._status(request.group)
        archive = self._archive.state(request.group)
        if not isinstance(archive, Pending) and not reaches_log(archive, replica.base):
            self.doubts_archive_until = now + DOUBT_S
        return ReplicaLog(
            node=self._node,
            era=replica.era,
            view=replica.view,
            log_view=replica.log_view,
            status=replica.status.value,
            head=replica.head,
            commit=replica.commit,
            base=replica.base,
            problem=replica.problem,
            archive=archive,
            needs_recovery=replica.needs_recovery,
        )

    def _take_archive(self, request: TakeArchive, now: float) -> ArchiveTaken | Pending | ArchiveFailed:
        if request.owner and not CLUSTER_ID.fullmatch(request.owner):
            raise ClusterError("`owner` must be the id of a cluster")
        return self._archive.take_over(request.owner, request.empty, request.back)

    def _begin_era(self, request: BeginEra, now: float) -> EraBegun | Pending:
        """Recover a group. The command repeats its request while the answer is `Pending`."""
        self._learn_roster(request)
        replica = self._status(request.group)
        archived = self._archive.state(request.group)
        if isinstance(archived, Pending):
            return archived
        if isinstance(archived, GroupArchive) and archived.is_foreign:
            return Pending()  # the cached state is older than the takeover
        if request.archive:
            return self._recover_from_archive(request, replica, archived)
        return self._recover_from_log(request, replica, archived)

    def _learn_roster(self, request: BeginEra) -> None:
        """Adopt the group's nodes from the request, because this node may have missed a move."""
        if request.roster is None:
            return
        config_era, config_number, nodes = request.roster
        has_duplicates = len(set(nodes)) < len(nodes)
        if len(nodes) not in (1, REPLICAS) or has_duplicates:
            raise ValueError(f"`roster` must be {REPLICA_CONFIG}")
        self._log.learn_config(request.group, (config_era, config_number), tuple(nodes))

    def _recover_from_archive(
        self, request: BeginEra, replica: ReplicaStatus, archived: GroupArchive | ArchiveFailed
    ) -> EraBegun:
        group = request.group
        if isinstance(archived, ArchiveFailed):
            raise ClusterError(f"the archive of group {group} cannot be read: {archived.error}")
        # If the nodes' disks were restored from old snapshots, a majority has a log, but the archive is ahead
        # of it. That majority cannot serve, and must not prevent the recovery.
        if _contains(replica, archived):
            self._refuse_with_majority(group, replica)
        if not request.era:
            return self._start_era(group, archived.op, _highest_era_and_view(request, archived))
        if replica.era >= request.era or archived.era > request.era:
            raise ClusterError(f"era {request.era} of group {group} has already begun")
        return self._start_era(group, archived.op, (request.era - 1, archived.view))

    def _recover_from_log(
        self, request: BeginEra, replica: ReplicaStatus, archived: GroupArchive | ArchiveFailed
    ) -> EraBegun:
        """Works even while PostgreSQL is down, though the log then cannot be compared with the archive."""
        group = request.group
        highest_era_seen, _ = request.above or (0, 0)
        # If the command has found a copy in a later era, not even a majority in this era is served.
        is_superseded = highest_era_seen > replica.era
        if not is_superseded:
            self._refuse_with_majority(group, replica)
        if isinstance(archived, GroupArchive) and not _contains(replica, archived):
            raise ClusterError(
                f"the archive of group {group} (op {archived.op}, era {archived.era}) does not match the log "
                f"of {self._node} (op {replica.head}, era {replica.era}): recover from the archive"
            )
        return self._start_era(group, None, _highest_era_and_view(request, archived))

    def _start_era(self, group: int, base: int | None, above: tuple[int, int]) -> EraBegun:
        refusal = self._log.begin_era(group, base, above)
        if refusal:
            raise ClusterError(refusal)
        return EraBegun(group=group, node=self._node, era=self._status(group).era)

    def _status(self, group: int) -> ReplicaStatus:
        replica = self._log.status(group)
        if replica is None:
            raise ClusterError(f"{self._node} has no replica of group {group} yet: see `cs-cluster status`")
        return replica

    def _refuse_with_majority(self, group: int, replica: ReplicaStatus) -> None:
        """Raise ClusterError if a majority of the group's replicas is alive and has the log."""
        cluster = self._cluster()
        rows = positions(cluster, table(cluster)[group])
        nodes = [name for name, position in rows.items() if position.status in ABLE]
        if len(nodes) > len(replica.placement) // 2:
            raise ClusterError(
                f"a majority of group {group} has its log ({', '.join(nodes)}): there is nothing to recover"
            )


def _highest_era_and_view(request: BeginEra, archived: GroupArchive | ArchiveFailed) -> tuple[int, int]:
    """What the new era must exceed: the highest numbers that the command has seen, or the archive has."""
    era, view = request.above or (0, 0)
    era = max(era, request.cluster_era)
    if isinstance(archived, ArchiveFailed):
        return era, view
    return max(era, archived.era), max(view, archived.view)


def _contains(replica: ReplicaStatus, archived: GroupArchive) -> bool:
    """Whether the log is certain to contain everything in the archive, so that an era can continue from it.

    What was archived in a view was committed, so it is in every log of that view or a later one.
    """
    if archived.era != replica.era:
        return archived.era < replica.era
    if archived.op <= replica.commit:
        return True
    # This replica may have the entries without having learned that they were committed.
    return replica.log_view >= archived.view and archived.op <= replica.head
