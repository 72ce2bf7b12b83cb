"""The entries of the `PluginTable` for worlds. `partition.loading.world_assembly` builds them."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from types import UnionType
from typing import Any, TypeAlias, Union, get_args, get_origin

from msgspec import Struct, field

from connserver.protocol.elevations import elevated
from connserver.protocol.objects import Object
from connserver.world import Entity, Heading, Instance, Projectile
from connserver.world.avatar import STEER
from connserver.world.declarations import EntityDeclaration, FlightDeclaration, WorldDeclaration
from connserver.world.maps.chunks import OPAQUE, SOLID
from partition.objects.schema.kinds import Kind
lazy from partition.kernel.handlers.methods import Method

Classes: TypeAlias = type | tuple[type, ...]


def classes_in(classes: object) -> tuple[Any, ...]:
    """Return the members of a tuple or union of classes, or else the value itself."""
    if get_origin(classes) in (Union, UnionType):
        return get_args(classes)
    return sum(map(classes_in, classes), ()) if isinstance(classes, tuple) else (classes,)


class FlightKind(Struct, frozen=True, kw_only=True, eq=False):
    """A kind of projectile: the `fields` that a launch sets, the classes that it hits, and its handlers."""

    declared: FlightDeclaration
    fields: tuple[str, ...]
    targets: tuple[type, ...]
    on_hit: Method | None
    on_hit_wall: Method | None


class EntityKind(Struct, frozen=True, kw_only=True, eq=False):
    """A kind of entity.

    * `number`: its index in the world's kinds, which rows carry.
    * `public`, `private`: the fields that everyone nearby sees, and those that only an avatar's player sees.
    * `hooks`: the handlers that the class overrides, by name. "areas" and "arrival" run those of routes.
    * `has_containers`: whether a public field can hold a list or map.
    * `read_only_class`: the class of the copies that other entities see.
    * `row_head`: the bytes with which its rows begin.
    * `flight`: set for a projectile.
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
    flight: FlightKind | None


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
    elevation: float | None = None

    @property
    def position(self) -> tuple[float, float]:
        """Its `(x, y)`, on its floor."""
        return elevated(self.x, self.y, self.elevation)


class StateKind(Struct, frozen=True, eq=False):
    """A `GameState`, which belongs to the whole game unless it has a `world`.

    `name` is that of its object, and `read_only_class` the class of the copy that handlers read.
    """

    name: str
    world: str
    oid: int
    kind: Kind
    read_only_class: type[Object]
    on_start: Method


class InstanceKind(Struct, frozen=True, eq=False):
    """The `Instance` of a map. `methods` has those that the server calls, by their names in the class."""

    kind: Kind
    cls: type[Instance]
    methods: Mapping[str, Method]

    def id_of(self, zone: str) -> int:
        """Return the ID of an instance's state."""
        return self.cls.DECLARATION.id_at(zone)


class WorldKind(Struct, frozen=True, kw_only=True, eq=False, dict=True):
    """A world.

    * `methods`: the avatar's methods that clients call, by name.
    * `spawn_points`: by map, from left to right.
    * `instances`: by the stored name of their map.
    * `row_format`: a checksum of the layout of rows. During a reload, it differs between groups.
    """

    declared: WorldDeclaration
    kinds: tuple[EntityKind, ...]
    avatar: EntityKind
    methods: dict[str, Method]
    spawn_points: Mapping[str, tuple[SpawnPoint, ...]]
    row_format: int
    state: StateKind | None = None
    instances: Mapping[str, InstanceKind] = field(default_factory=dict)

    def instance_at(self, place: str) -> InstanceKind | None:
        """Return the kind of a place's state, if it is an instance that has one."""
        map_name, _, instance = place.partition("/")
        return self.instances.get(map_name) if instance else None

    @cached_property
    def listed_kinds(self) -> dict[str, tuple[EntityKind, int]]:
        """The kinds that cover tiles, by their names in chunks, each with the flags that its tiles get."""
        listed: dict[str, tuple[EntityKind, int]] = {}
        for kind in self.kinds:
            declared = kind.declared
            if declared.blocks:
                flags = SOLID | OPAQUE if declared.opaque else SOLID
                listed[declared.listed_as(True)] = kind, flags
            always_blocks = declared.blocks is True
            if declared.size and not always_blocks:
                listed[declared.listed_as(False)] = kind, 0
        return listed

    @cached_property
    def overhang(self) -> int:
        """How many tiles its largest kind extends beyond the tile of its position."""
        return max(max(kind.declared.size or (1,)) for kind in self.kinds) - 1

    @property
    def takes_headings(self) -> bool:
        """Whether the avatar steers at any angle. An override with a plain `int` may expect -1, 0 or 1."""
        steer = self.methods.get(STEER)
        parameters = steer.signature.parameters if steer is not None else ()
        return {each.name for each in parameters if each.annotation == Heading} >= {"dx", "dy"}

    @property
    def client_features(self) -> list[str]:
        """What it uses that a client would not show correctly if its join omits `chunks`."""
        features = {
            "editable or generated maps": self.declared.editable,
            "projectiles": any(kind.flight for kind in self.kinds),
            "3D maps": any(tiles.contents.scene for tiles in self.declared.maps.values()),
            "world-wide state": self.state is not None,
        }
        return [name for name, is_used in features.items() if is_used]

    def unsupported_features(self, chunks: bool | None, floors: bool) -> list[str]:
        """Return what a client would not show correctly, given these arguments of its join."""
        features = []
        if chunks is None:
            features += self.client_features
        if self.declared.maps_with_floors and not floors:
            features.append("floors above each other")
        return features

    @property
    def name(self) -> str:
        """The name by which clients join it."""
        return self.declared.name

    def numbers_of(self, classes: Classes) -> set[int]:
        """Return the kinds that a query for some classes finds. Raises TypeError if they are not classes."""
        originals: dict[type, type] = {kind.read_only_class: kind.cls for kind in self.kinds}
        wanted = {originals.get(cls, cls) for cls in classes_in(classes)}
        if not all(isinstance(cls, type) and not issubclass(cls, Projectile) for cls in wanted):
            raise TypeError(
                f"cannot search for {classes!r:.80}; pass a class of entities other than projectiles, or a "
                "tuple of such classes"
            )
        return {
            kind.number for kind in self.kinds if wanted.intersection(kind.cls.__mro__) and not kind.flight
        }
