"""Seamless worlds: entities on tile maps, which are spread over the partition groups.

Start with `world` and `entity`. This package is the API that games use; `partition/features/worlds/` runs it.
"""

from connserver.world.avatar import Avatar, Heading
from connserver.world.checked_entity import CheckedEntity
from connserver.world.entity import Entity
from connserver.world.fields import nearby, own
from connserver.world.instance import Instance
from connserver.world.maps import MapObject, Marker, NewChunk, TileMap
from connserver.world.projectile import Projectile
from connserver.world.state import WorldState
from connserver.world.world import World

__all__ = [
    "Avatar",
    "CheckedEntity",
    "Entity",
    "Heading",
    "Instance",
    "MapObject",
    "Marker",
    "NewChunk",
    "Projectile",
    "TileMap",
    "World",
    "WorldState",
    "nearby",
    "own",
]
