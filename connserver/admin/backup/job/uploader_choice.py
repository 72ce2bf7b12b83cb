"""Decides which machine uploads. Every machine takes its own backups, but one copy is enough.

A machine leaves the uploads to a healthy one with a lower node name. That needs no agreement: in doubt, both
upload, and their files fit together.
"""

from __future__ import annotations

from typing import Final

from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.series import last_scheduled_time
from connserver.admin.client import Admin
from connserver.cluster.admin_api.status import GetStatus
from connserver.cluster.states import BACKUP
from connserver.config import ClusterConfig, Locations
from connserver.errors import ClusterError

RESTART_WAIT_S: Final = 90
"""Taking over costs the upload of a full backup, so a machine first waits for the other to return."""
COPY_WAIT_S: Final = 1_800
"""How long after its own full backup a machine waits for the copy of another."""


class UploaderChoice:
    """One machine's view."""

    def __init__(self, config: ClusterConfig) -> None:
        self._config = config
        self._node = config.host_nodes[0].name
        self._peer_seen_at: float | None = None

    def has_preferred_peer(self, now: float) -> bool:
        """Whether a machine with a lower node name is healthy, or was a moment ago."""
        if any(node < self._node for node in self._healthy_peers()):
            self._peer_seen_at = now
        return self._peer_seen_at is not None and 0 <= now - self._peer_seen_at < RESTART_WAIT_S

    def is_peer_late(self, remote: Catalog, taken_at: float, listed_at: float) -> bool:
        """Whether the remote lacks the peer's backup: its upload hangs, or it has another destination."""
        if not taken_at or listed_at < taken_at + COPY_WAIT_S:
            return False
        due = last_scheduled_time(self._config.backup, taken_at)
        return not any(full.node != self._node and full.time >= due for full in remote.fulls)

    def _healthy_peers(self) -> list[str]:
        if self._config.host_nodes == self._config.nodes:
            return []
        try:
            with Admin(self._config, Locations(self._config)) as admin:
                status = admin.call(GetStatus())
        except ClusterError:
            return []
        alive = {node.name for node in status.nodes if node.state == "alive"}
        jobs = (row for row in status.processes if row.role == BACKUP and row.node in alive)
        return [job.node for job in jobs if job.state == "ready" and not job.reason]
