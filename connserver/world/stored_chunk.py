"""The object that stores the changed tiles of a chunk. Each editable world declares a kind of it."""

from __future__ import annotations

from connserver.protocol.objects import Object


class StoredChunk(Object):
    """The chunk in column `x` and row `y` of a place. `connserver.world.maps.chunks` has the formats.

    `ground` is the generated chunk as it was at its first change, plus any tiles by which the map has grown
    since. It is empty for other maps. `changes` lie over that, or over the map's file. `blockers` lists the
    entities that cover its tiles, and is derived from them. With all three empty, the object has no effect.
    """

    place: str
    x: int
    y: int
    ground: bytes = b""
    changes: bytes = b""
    blockers: bytes = b""


def chunk_kind(world: str) -> str:
    """Return the name of the kind of a world's chunks."""
    return f"{world}-chunk"
