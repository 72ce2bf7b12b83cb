"""The gossip process's side of its workers' activity pages (`connserver.cluster.activity_page`)."""

from __future__ import annotations

import time
from collections.abc import Container

from connserver.cluster.activity_page import (
    ActivityReader,
    activity_page_path,
    revoke_leases,
    watched_workers,
)
from connserver.config import Locations
from connserver.config.memory_folder import is_memory_folder_lost
from gossip.consensus.leases import PROMISE_S


class WorkerPages:
    """Keeps the pages of a node open, and follows a new worker if the folder in memory was deleted."""

    def __init__(self, locations: Locations, node: str) -> None:
        self._locations = locations
        self._node = node
        self._folder = locations.pages_dir(node)
        self._readers: dict[int, ActivityReader] = {}

    def revoke_leases(self) -> None:
        """End the leases that a previous gossip process gave to workers that are still running."""
        # The workers of a killed supervisor use the disk if it had no folder in memory.
        for folder in {self._folder, self._locations.node_dir(self._node)}:
            revoke_leases(folder)
        if is_memory_folder_lost(self._locations.cluster_dir):
            time.sleep(PROMISE_S)  # leases that cannot be reached must expire

    def of(self, group: int, pid: int | None = None) -> ActivityReader:
        """Return a group's page. With `pid`, open it again if it does not belong to that worker."""
        reader = self._readers.get(group)
        if reader is not None and pid in (None, reader.pid):
            return reader
        if reader is not None:
            reader.close()
        self._folder = self._locations.pages_dir(self._node)
        reader = self._readers[group] = ActivityReader(activity_page_path(self._folder, group))
        return reader

    def watched_workers(self, skipped: Container[int]) -> dict[int, tuple[int, int]]:
        """See `activity_page.watched_workers`."""
        return watched_workers(self._folder, skipped)

    def close(self) -> None:
        """Unmap the pages."""
        for reader in self._readers.values():
            reader.close()
