"""What a call carries when its handler must run again, as a transaction that borrows chunks of a map."""

from __future__ import annotations

from typing import Any, TypeAlias

from connserver.protocol.model import Message
from connserver.protocol.records import Row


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
    """Makes a call a transaction that borrows `chunks`, for a handler that has raised MustBorrow.

    `may_fail`: it is dropped or refused if their group is down. `result`: if it is a `then`, the fields of
    its `Result`. `is_late`: that call has taken effect; see `Calls.list_late_refusal`.
    """

    chunks: Chunks
    may_fail: bool
    result: dict[str, Any] | None = None
    is_late: bool = False
