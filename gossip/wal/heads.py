"""Reads how far the log of a stopped node reaches, without changing anything."""

from __future__ import annotations

from pathlib import Path

from gossip.wal.encoding import restore


def stored_heads(folder: Path) -> dict[int, tuple[int, int, int]]:
    """Read a stopped node's log, and return (era, log_view, head) for each group that has entries."""
    paths = sorted(path for path in folder.glob("????????????.wal") if path.stem.isdecimal())
    node = restore((int(path.stem), path.read_bytes()) for path in paths).node if paths else None
    groups = node.groups if node else {}
    return {int(group): (log.era, log.log_view, log.head) for group, log in groups.items() if log.head}
