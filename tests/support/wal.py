"""Writes and reopens a write-ahead log."""

from __future__ import annotations

from pathlib import Path

from connserver.protocol.ids import GroupId
from gossip.consensus.protocol import Entry, entry_crc
from gossip.consensus.records import Append, Boot, Formed, NodeGeneration, Opened, Record
from gossip.wal.files import Opened as OpenedLog
from gossip.wal.files import WalFiles

G = GroupId(0)


def append(op: int, size: int = 20) -> Append:
    """Return a record that appends an entry with a payload of `size` bytes."""
    payload = bytes([op % 256]) * size
    return Append(G, Entry(op, 0, entry_crc(op, payload), payload))


START: tuple[Record, ...] = (
    NodeGeneration(1),
    Formed(G, 1, 0, ("n1", "n2", "n3"), False, "n1"),
    Opened(G),
)


def reopened(folder: Path, power: bool = False, boot: str = "boot 1") -> OpenedLog:
    """Open the log in a folder."""
    return WalFiles.open(folder, Boot(boot, power, "demo", "n1"))
