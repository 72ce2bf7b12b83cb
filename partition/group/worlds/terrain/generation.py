"""Runs the functions that generate maps."""

from __future__ import annotations

from connserver.world.maps.chunks import ChunkKey, Ground
from connserver.world.places import split_place
from partition.callbacks.world_table import WorldKind


class Generation:
    """Generates the chunks that a group needs."""

    def ground(self, world: WorldKind, place: str, key: ChunkKey, wait: bool) -> Ground | None:
        """Return a generated chunk. Without `wait`, return None if it is not ready."""
        map_name, instance = split_place(place)
        generate = world.declared.maps[map_name].contents.generate
        assert generate is not None
        return generate(instance, key)
