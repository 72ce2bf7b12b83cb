"""The entries of the `PluginTable` for worlds. `partition.callbacks.world_assembly` builds them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from connserver.protocol.objects import Object
from connserver.world import Entity
from connserver.world.declarations import EntityDeclaration, WorldDeclaration
from partition.objects.kinds import Kind

if TYPE_CHECKING:
    from partition.callbacks.plugin_table import Method


class EntityKind(Struct, frozen=True, kw_only=True, eq=False):
    """A kind of entity.

    * `number`: its index in the world's kinds, which rows carry.
    * `public`, `private`: the fields that everyone nearby sees, and those that only an avatar's player sees.
    * `hooks`: the handlers that the class overrides, by name. "areas" and "arrival" run those of routes.
    * `has_containers`: whether a public field can hold a list or map.
    * `read_only_class`: the class of the copies that other entities see.
    * `row_head`: the bytes with which its rows begin.
    """

    declared: EntityDeclaration
    kind: Kind
    cls: type[Entity]
    number: int
    is_avatar: bool
    public: tuple[str, ...]
    private: tuple[str, ...]
    hooks: Mapping[str, Method]
    has_containers: bool
    read_only_class: type[Entity]
    row_head: bytes


class SpawnPoint(Struct, frozen=True, eq=False):
    """A map object that spawns an entity with these `fields`.

    `name` identifies it by kind and tile, so that it depends neither on zones nor on the other objects.
    """

    name: str
    x: float
    y: float
    kind: EntityKind
    fields: Mapping[str, Any]
    is_buried: bool
    """Whether it is deep inside a wall, or lacks a field. It then keeps its entity, but spawns no other."""


class StateKind(Struct, frozen=True, eq=False):
    """The `WorldState` of a world. `read_only_class` is that of the copy that handlers read."""

    world: str
    oid: int
    kind: Kind
    read_only_class: type[Object]
    on_start: Method


class WorldKind(Struct, frozen=True, kw_only=True, eq=False):
    """A world.

    * `methods`: the avatar's methods that clients call, by name.
    * `spawn_points`: by map, from left to right.
    * `row_format`: a checksum of the layout of rows. During a reload, it differs between groups.
    """

    declared: WorldDeclaration
    kinds: tuple[EntityKind, ...]
    avatar: EntityKind
    methods: Mapping[str, Method]
    spawn_points: Mapping[str, tuple[SpawnPoint, ...]]
    row_format: int
    state: StateKind | None = None

    @property
    def new_features(self) -> list[str]:
        """What it uses that release 537f38ed lacks."""
        features = {
            "editable or generated maps": self.declared.editable,
            "world-wide state": self.state is not None,
            "on_arrive": any("arrival" in kind.hooks for kind in self.kinds),
        }
        return [name for name, is_used in features.items() if is_used]

    @property
    def name(self) -> str:
        """The name by which clients join it."""
        return self.declared.name
