"""What the dispatcher knows about handlers that use tiles; see `partition.features.worlds.terrain`."""

from __future__ import annotations

from typing import Any, Protocol, TypeAlias

from connserver.errors import ClientError
from connserver.protocol.model import Message
from connserver.protocol.records import Row
from connserver.world import Entity


class ChunkName(Row):
    """Identifies a chunk, which may not be stored yet."""

    world: str
    place: str
    x: int
    y: int

    @property
    def fields(self) -> Message:
        """The fields with which its `StoredChunk` is created."""
        return {"place": self.place, "x": self.x, "y": self.y}


Chunks: TypeAlias = dict[int, ChunkName]
"""By the IDs of their objects."""


class Rerun(Row):
    """Makes a call a transaction that borrows `chunks`, for a handler that has raised ChunksNeeded.

    `may_fail`: it is dropped or refused if their group is down. `result`: if it is a `then`, the fields of
    its `Result`.
    """

    chunks: Chunks
    may_fail: bool
    result: dict[str, Any] | None = None


class ChunksNeeded(ClientError):
    """A handler was rolled back, and must run again as a transaction that borrows these chunks.

    Without `chunks`, it only has to wait until some have loaded.
    """

    def __init__(self, chunks: Chunks) -> None:
        reason = "this part of the map has not loaded yet; try again later"
        super().__init__("overloaded", reason, code="busy", retry_after_ms=100)
        self.chunks = chunks


class TileUse(Protocol):
    """The tiles that a running handler has read and changed."""

    needed: ChunksNeeded | None
    """The error that was raised in the handler, which may have caught it."""

    def set_blocking(self, entity: Entity, is_blocking: bool) -> None:
        """Let an entity that the handler has spawned block its tile, or free that of one that it removes."""

    def write(self) -> None:
        """Add the changed chunks to the handler's transaction, or raise ChunksNeeded."""

    def close(self) -> None:
        """End the handler's view of the tiles, after its commit or rollback."""
