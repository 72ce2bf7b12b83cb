"""All that the tools may import from the gossip process: the rules of placement, and a node's files.

A running node is reached through `connserver.cluster.admin_api` instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path

from gossip.placement.moves import REPLICAS, all_moves
from gossip.placement.node_folder import PLACEMENT_FILE, DamagedFile, NodeFolder, stored_placement
from gossip.placement.placement import Placement, compute, misfit, new_cluster_id

__all__ = [
    "PLACEMENT_FILE",
    "REPLICAS",
    "DamagedFile",
    "NodeFolder",
    "Placement",
    "all_moves",
    "compute",
    "misfit",
    "new_cluster_id",
    "newest_heads",
    "stored_placement",
]


def newest_heads(
    node_folders: Iterable[Path], counts: Callable[[bytes], bool] | None = None
) -> dict[int, tuple[int, int, int]]:
    """Return the era, view and last op of each group's newest log among these stopped nodes.

    With `counts`, the op is that of the last entry whose payload it accepts, or 0.
    """
    from gossip.wal.files import stored_heads  # only backups need the write-ahead log

    newest: dict[int, tuple[int, int, int]] = {}
    for folder in node_folders:
        for group, log in stored_heads(folder / "log", counts).items():
            newest[group] = max(log, newest.get(group, log))
    return newest
