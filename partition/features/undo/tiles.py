"""Reverses a change of a `StoredChunk` tile by tile. Pure; the planner and the workers apply the same rule.

A chunk is never deleted and never loses its `ground`, because what others build later stands on it.
"""

from __future__ import annotations

from connserver.world.maps.chunks import CHUNK_AREA, pack_changes
from connserver.world.stored_tiles import TILE_FIELDS, changed_tiles, changes_in, describe_tile
from partition.features.undo.reversal import Conflict, Fields


def reversed_tiles(present: Fields | None, after: Fields | None, before: Fields | None) -> Fields | None:
    """Return the chunk `present` without the change from `before` to `after`, or raise Conflict."""
    if after is None:
        if present is not None:
            raise Conflict("exists again")
        return before and {name: before[name] for name in TILE_FIELDS}
    if present is None:
        raise Conflict("no longer exists")
    changes = changes_in(present)
    for (layer, index), (old, new) in changed_tiles(before, after).items():
        ids = changes.get(layer) or changes.setdefault(layer, [None] * CHUNK_AREA)
        if ids[index] != new:
            raise Conflict(f"has a different tile at {describe_tile(present, (layer, index))} now")
        ids[index] = old
    # Only an operator's edit replaces a stored ground.
    ground = present["ground"]
    if before and before.get("ground") and ground == after.get("ground"):
        ground = before["ground"]
    return {**present, "ground": ground, "changes": pack_changes(changes)}
