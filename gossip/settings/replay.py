"""Finds the workers that are still replaying their logs. No I/O.

A replica counts as ready as soon as its worker has attached, which may be long before that could serve.
Under load, reports always show a backup somewhat behind, so a worker is not compared with the latest commit:
it has caught up once it has applied what was committed when it was first seen.
"""

from __future__ import annotations

from collections.abc import Collection

from connserver.cluster.states import WORKER, group_of_worker
from gossip.membership.cluster_state import ClusterState


class Replays:
    """Observes the workers of all live nodes during one rolling restart."""

    def __init__(self) -> None:
        self._targets: dict[tuple[str, int, int, int], int] = {}
        """By node, group, pid and era: the op that a worker must reach."""
        self.behind: set[tuple[str, int]] = set()
        """The node and group of each worker that is replaying."""

    def update(self, cluster: ClusterState) -> dict[str, str]:
        """Return the nodes that are replaying a log, each with a description."""
        before, self._targets = self._targets, {}
        self.behind = set()
        replaying: dict[str, str] = {}
        for name, record in cluster.alive.items():
            for row in record.positions:
                worker = cluster.worker(name, row.group)
                if not row.ready or worker is None:
                    continue
                era, commit = cluster.commits[row.group]
                key = name, row.group, worker.pid, era
                # A primary has applied everything, whatever its last report says.
                self._targets[key] = 0 if worker.state == "serving" else before.get(key, commit)
                if worker.commit < self._targets[key]:
                    self.behind.add((name, row.group))
                    replaying.setdefault(name, _describe(name, row.group))
        return replaying

    def reason(self, node: str, ignored: Collection[int]) -> str:
        """Describe a replay on a node, other than of the `ignored` groups, or return ""."""
        groups = [group for name, group in self.behind if name == node and group not in ignored]
        return _describe(node, min(groups)) if groups else ""

    def crashed_groups(self, cluster: ClusterState, node: str) -> set[int]:
        """The groups whose worker on a live node has crashed, and has not caught up again."""
        if cluster.states.get(node) != "alive":
            return set()
        workers = (row for row in cluster.processes if row.node == node and row.role == WORKER)
        groups = {group_of_worker(row.name) for row in workers if row.last_end}
        return {
            group for group in groups if (node, group) in self.behind or not cluster.can_lead(node, group)
        }


def _describe(node: str, group: int) -> str:
    return f"{node} is catching up with the log of group {group}"
