"""Decides which database has the archive; see `connserver.storage.replacement`. No I/O.

An operator replaces an external database. With the embedded PostgreSQL on several machines, the nodes agree
on a *holder*, through their records:

1. When the holder has been silent for a minute, or is leaving, the next node proposes itself, with a higher
   generation.
2. Each node stores and publishes the highest proposal that it sees, once the workers could refill a database.
3. When a majority has done so, the proposed node announces the replacement, which all nodes adopt.

Invariants: a proposal is never withdrawn, only completed or superseded. Every majority has a node that has
accepted the latest replacement, so none keeps using an older database, even if the announcement was lost. No
database is given up while a group needs it to load.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from math import inf
from typing import Final

from msgspec import Struct, field

from connserver.cluster.messages import ArchiveReplacement, RouteEntry
from connserver.cluster.states import LIVING, STORAGE
from connserver.errors import DatabaseUnreachable
from connserver.protocol.records import replace
from connserver.storage.replacement import FIRST_GENERATION, HISTORY_WAIT_S
from gossip.admin.status import group_status
from gossip.alerts.history import history_alerts
from gossip.alerts.registry import Alert
from gossip.membership.cluster_state import ClusterState
from gossip.routing.table import READY

SILENCE_S = 60.0
STOPPED_S = 300.0
"""The wait for a holder that has shut down gracefully, so that a slow reboot does not move the history."""
REMOVED_S: Final = 5.0
"""The wait for a holder that the operator has given up. A restarted node needs it to receive all reports."""
DISK_ERRORS: Final = re.compile(r"SQLSTATE (53100|58030|XX001|XX002)")
"""A full, failing or corrupted disk. Writes fail with these while the server still answers."""


class StartupArchive(Struct, frozen=True):
    """What a host has stored. `fails_over`: it shares an embedded PostgreSQL with other machines."""

    current: ArchiveReplacement = field(default_factory=ArchiveReplacement)
    proposal: ArchiveReplacement = field(default_factory=ArchiveReplacement)
    fails_over: bool = False
    has_history: bool = False


class ArchiveChoice:
    """The caller must store `current` and `proposal` before it publishes them."""

    def __init__(self, started: StartupArchive, wall_ms: Callable[[], int]) -> None:
        self.current, self.proposal = started.current, started.proposal
        self._started = started
        self._wall_ms = wall_ms
        self._silent_since = inf
        """Since when the holder's database has not worked, or inf while it does."""
        self._progress: set[str] = set()
        """What the holder's storage process has reported while starting. New progress is not silence."""
        self._pid: int | None = None

    def replace_with(self, dsn: str, cluster: ClusterState) -> None:
        """The generation is at least the Unix time, so it also exceeds one that only a dead node knows."""
        self.adopt(ArchiveReplacement(max(self._wall_ms() // 1000, self._last_generation(cluster)) + 1, dsn))

    def adopt(self, new: ArchiveReplacement | None) -> None:
        """Switch to a replacement, unless this node knows a later one."""
        if new is None or not (new.dsn or new.node):
            return
        if new.rank == self.current.rank:
            # The DSNs decide between two commands that chose the same generation.
            is_later = bool(self.current.dsn) and new.dsn > self.current.dsn
        else:
            is_later = new.rank > self.current.rank
        if is_later:
            self.current = new
            self._end_silence()

    def _end_silence(self) -> None:
        self._silent_since = inf
        self._progress = set()

    def update(self, cluster: ClusterState, routes: Sequence[RouteEntry], now: float) -> None:
        """Propose, accept or announce another holder."""
        if not self._fails_over or not cluster.is_majority(cluster.alive):
            self._silent_since = inf  # it may be this node that is cut off
            return
        self._watch_holder(cluster, now)
        proposal = max([self.proposal, *cluster.archive_proposals.values()], key=lambda each: each.rank)
        if generation := self._generation_to_propose(cluster, proposal, now):
            proposal = ArchiveReplacement(generation, node=cluster.node)
        if proposal.rank <= self.current.rank:
            return
        gives_up_database = proposal.generation > FIRST_GENERATION
        if gives_up_database and self._obstacle(cluster, routes):
            return
        self.proposal = proposal
        accepted = [name for name, each in cluster.archive_proposals.items() if each == proposal]
        if proposal.node == cluster.node and cluster.is_majority(accepted):
            self._announce(proposal, cluster)

    def _announce(self, proposal: ArchiveReplacement, cluster: ClusterState) -> None:
        # In a planned move, the former database still answers and is copied. Otherwise the workers refill it.
        can_copy = cluster.reaches(cluster.node, self.current)
        source = self.current.rank if can_copy else None
        since = self._wall_ms() // 1000
        former_holders = self._former_holders(since)
        self.adopt(replace(proposal, since=since, source=source, former_holders=former_holders))

    def alerts(self, cluster: ClusterState, routes: Sequence[RouteEntry]) -> Iterator[Alert]:
        """Report a pending or recent failover, on the first live node."""
        current = self.current
        if not self._fails_over or not current.node:
            return
        first_live_node = next(iter(cluster.alive), "")
        if first_live_node != cluster.node:
            return
        if self._silent_since < inf:
            text = f"Another machine takes over {self._patience_s(cluster):g} seconds after the failure"
            if obstacle := self._obstacle(cluster, routes):
                text = f"No other machine can take over while {obstacle}"
            text = f"The embedded PostgreSQL of {current.node} is not working. {text}."
            yield Alert("archive-failover", "storage", text)
        if self._started.has_history:
            yield from history_alerts(cluster, current, self._wall_ms() / 1000)

    @property
    def _fails_over(self) -> bool:
        return self._started.fails_over and not self.current.dsn

    def _former_holders(self, unix_time: int) -> tuple[str, ...]:
        """The nodes whose history the next database should await."""
        if not self.current.node or not self._started.has_history:
            return ()
        nodes = {self.current.node}
        if unix_time < self.current.since + HISTORY_WAIT_S:  # the current database may itself be waiting
            nodes.update(self.current.former_holders)
        return tuple(sorted(nodes))

    def _last_generation(self, cluster: ClusterState) -> int:
        known = [each for row in cluster.records.values() for each in (row.archive, row.archive_proposal)]
        return max(each.generation for each in (self.current, self.proposal, *known) if each)

    def _watch_holder(self, cluster: ClusterState, now: float) -> None:
        holder = self.current.node
        storage = cluster.process(holder, STORAGE) if holder in cluster.alive else None
        is_starting = storage is not None and storage.state == "starting" and not storage.reason_code
        if self._is_working(cluster):
            self._end_silence()
        elif storage and is_starting and storage.reason not in self._progress:
            self._progress.add(storage.reason)
            # A restarted process begins with the error of the previous one, which can differ each time.
            self._silent_since = inf if storage.pid == self._pid else min(self._silent_since, now)
        else:
            self._silent_since = min(self._silent_since, now)
        self._pid = storage.pid if storage and storage.pid else None

    def _is_working(self, cluster: ClusterState) -> bool:
        """Whether any node can use the database. A firewall that blocks the others would do so anywhere."""
        workers = (row for record in cluster.alive.values() for row in record.workers)
        if any(row.state == "serving" and DISK_ERRORS.search(row.storage_error) for row in workers):
            return False
        return any(cluster.reaches(name, self.current) for name in cluster.alive)

    def _patience_s(self, cluster: ClusterState) -> float:
        holder = self.current.node
        state = cluster.states.get(holder)
        is_leaving = holder in cluster.leaving
        if state is None:
            return REMOVED_S
        if is_leaving and state == "dead":
            return REMOVED_S
        may_be_rebooting = state == "stopped" and not is_leaving
        if not may_be_rebooting or not self._started.has_history:
            return SILENCE_S
        # A full log refuses writes until a database takes its entries.
        has_full_log = any(row.full for record in cluster.alive.values() for row in record.positions)
        return SILENCE_S if has_full_log else STOPPED_S

    def _generation_to_propose(self, cluster: ClusterState, latest: ArchiveReplacement, now: float) -> int:
        """The generation with which this node should propose itself, or 0."""
        last = self._last_generation(cluster)
        if not last:
            return FIRST_GENERATION if _is_first_holder(cluster) else 0
        if not self._needs_proposal(cluster, latest, now):
            return 0
        if _successor(cluster, self.current.node) != cluster.node:
            return 0
        return last + 1

    def _needs_proposal(self, cluster: ClusterState, latest: ArchiveReplacement, now: float) -> bool:
        is_pending = latest.rank > self.current.rank
        if is_pending:
            # If the proposed node has died before its announcement, only a later proposal can end the wait.
            return cluster.states.get(latest.node) not in LIVING
        is_planned_move = self.current.node in cluster.leaving and cluster.reaches(cluster.node, self.current)
        if is_planned_move:
            return True
        return now - self._silent_since >= self._patience_s(cluster)

    def _obstacle(self, cluster: ClusterState, routes: Sequence[RouteEntry]) -> str:
        """Why the current database must not be given up, or ""."""
        for route in routes:
            if route.state != READY:
                return f"group {route.group} is not served"
            group = group_status(cluster, route)
            if group.is_trimmed and not group.checkpoints and not self._is_working(cluster):
                return f"group {route.group} has no checkpoint, which needs free disk space"
        return ""


def _is_first_holder(cluster: ClusterState) -> bool:
    """A cluster that has grown, or was restored, keeps its database. A new one has it on the first node."""
    without_database = set()
    with_database = []
    for name in cluster.alive:
        storage = cluster.process(name, STORAGE)
        if storage is None:
            continue
        if storage.reason_code == DatabaseUnreachable.code:
            without_database.add(name)
        if storage.state == "ready":
            with_database.append(name)
    if without_database.issuperset(cluster.voters):
        return cluster.voters[0] == cluster.node
    return bool(with_database) and with_database[0] == cluster.node


def _successor(cluster: ClusterState, holder: str) -> str:
    """The next suitable node after the holder, so that repeated failures try every machine."""
    names = cluster.voters
    if holder in names:
        names = names[names.index(holder) + 1 :] + names[: names.index(holder)]
    able = [name for name in names if name in cluster.alive and name not in cluster.leaving]
    return min(able, key=lambda name: _has_alert(cluster, name, "disk-low"), default="")


def _has_alert(cluster: ClusterState, node: str, name: str) -> bool:
    return node in cluster.alive and any(alert.name == name for alert in cluster.alive[node].alerts)
