"""Finds the workers that are still replaying their logs. No I/O.

A replica counts as ready as soon as its worker has attached, which may be long before that could serve.
Under load, reports always show a backup somewhat behind, so a worker is not compared with the latest commit:
it has caught up once it has applied what was committed when it was first seen.
"""

from __future__ import annotations

from gossip.membership.cluster_state import ClusterState


class Replays:
    """Observes the workers of all live nodes during one rolling restart."""

    def __init__(self) -> None:
        self._targets: dict[tuple[str, int, int, int], int] = {}
        """By node, group, pid and era: the op that a worker must reach."""

    def update(self, cluster: ClusterState) -> dict[str, str]:
        """Return the nodes that are replaying a log, each with a description."""
        before, self._targets = self._targets, {}
        replaying: dict[str, str] = {}
        for name, state in cluster.states.items():
            record = cluster.current(name) if state == "alive" else None
            for row in record.positions if record else ():
                if not row.ready or (worker := cluster.worker(name, row.group)) is None:
                    continue
                era, commit = cluster.commits[row.group]
                key = name, row.group, worker.pid, era
                # A primary has applied everything, whatever its last report says.
                self._targets[key] = 0 if worker.state == "serving" else before.get(key, commit)
                if worker.commit < self._targets[key]:
                    replaying.setdefault(name, f"{name} is catching up with the log of group {row.group}")
        return replaying
