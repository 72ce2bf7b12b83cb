"""What a plugin has declared about a world and its kinds of entities."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from math import ceil, inf
from typing import Any, Final

from connserver.errors import InvalidName
from connserver.plugin.fixed_options import ChangeableOption
from connserver.plugin.renames import Renames
from connserver.plugin.source_lines import SourceLine
from connserver.protocol.ids import ObjectId, local_of, named_id, object_id, partition_of
from connserver.protocol.names import composed
from connserver.protocol.objects import Object
from connserver.world.context import running
from connserver.world.maps import TileMap
from connserver.world.maps.scene import Scene
from connserver.world.maps.tile_ids import SAME_IDS, TileIds
from connserver.world.state import WorldState

HANDOVER_MARGIN: Final = 4.0
"""How many tiles an entity must be beyond a border before it is handed over, so that it does not flap."""

CELL_HYSTERESIS: Final = 0.5
"""How many tiles an entity must be beyond its cell of the interest grid before it changes cells."""

VIEW_CELLS: Final = 2
"""A player sees this many cells in each direction around the avatar's cell."""

AVATAR_OF: Final = "avatar of the world"
"""The fixed option by which a group remembers which kind is a world's avatar."""

START: Final = "start"
"""The type of the map objects at which avatars start."""

MAX_INSTANCE_CHARS: Final = 64
"""With the names of the world and the map, this fits the name of a room, which inputs carry."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WorldDeclaration:
    """The options of a `World`, which describes them. `maps` begins with the map on which avatars start.

    Maps are listed by their stored names, which places and zones use too.
    """

    name: str
    maps: dict[str, TileMap]
    zone_size: int
    sight: float
    hz: float
    bytes_per_s: int
    instance_kept_s: dict[str, float]
    source: SourceLine
    editable: bool = False
    state: type[WorldState] | None = None
    renamed_kinds: Renames = field(default_factory=lambda: Renames("kind"))
    renamed_maps: Renames = field(default_factory=lambda: Renames("map"))
    tile_ids: dict[str, TileIds] = field(default_factory=dict)
    """For the maps whose tiles were renumbered, by their current names."""
    named_maps: Mapping[str, TileMap] = field(default_factory=dict)
    """The maps by the names that the game and its clients use."""

    def tiles(self, place: str) -> TileMap:
        """Return the map of a place for the running handler."""
        if self.editable:
            return running.get().terrain(self.name, place)
        return self.map_of(place)

    def map_of(self, place: str) -> TileMap:
        """Return the declared map of a place. Raises KeyError if a reload has removed it."""
        stored = place.partition("/")[0]
        tiles = self.maps.get(stored)
        if tiles is None:
            raise KeyError(
                f"{self.describe_missing_map(stored)}; declare it again, or use world.migrate(maps=…)"
            )
        return tiles

    def describe_missing_map(self, stored: str) -> str:
        """Say why no map has this stored name."""
        if stored in self.named_maps:
            first = self.renamed_maps.stored(stored)
            return (
                f"world {self.name} hides the map that was called {stored!r} before {first!r} got that name"
            )
        return f"world {self.name} no longer has the map {stored!r}"

    def kept_s(self, place: str) -> float:
        """Return how long an instance without an owner is kept. One of a removed map waits for its return."""
        return self.instance_kept_s.get(place.partition("/")[0], inf)

    def tile_ids_of(self, place: str) -> TileIds:
        """Return how the tiles of a place are stored."""
        return self.tile_ids.get(self.renamed_maps.current(place.partition("/")[0]), SAME_IDS)

    @property
    def maps_with_floors(self) -> list[str]:
        """The 3D maps on which players can be above each other."""
        return [name for name, tiles in self.maps.items() if tiles.contents.floors]

    @property
    def cell_size(self) -> float:
        """The side of a cell of the interest grid, in tiles."""
        return self.sight / VIEW_CELLS + CELL_HYSTERESIS

    @property
    def ghost_range(self) -> float:
        """How far beyond its borders a zone's avatars can see."""
        return HANDOVER_MARGIN + (VIEW_CELLS + 1) * self.cell_size + CELL_HYSTERESIS

    def zone_grid(self, map_name: str) -> tuple[int, int]:
        """Return the number of columns and rows of zones in a map."""
        tiles = self.maps[map_name]
        return ceil(tiles.width / self.zone_size), ceil(tiles.height / self.zone_size)


@dataclass(frozen=True, slots=True, kw_only=True)
class FlightDeclaration:
    """The options of `World.projectile`, which describes them."""

    speed: float
    range: float
    radius: float


@dataclass(frozen=True, slots=True, kw_only=True)
class EntityDeclaration:
    """A kind of entity: `World.entity` or `World.avatar`, which describe the options."""

    world: WorldDeclaration
    name: str
    respawn_s: float | None = None
    lasts_s: float | None = None
    linger_s: float = 0.0
    flight: FlightDeclaration | None = None
    blocks: bool | str = False
    opaque: bool = True
    size: tuple[int, int] | None = None
    """Set for the kinds that cover tiles, which include all with `blocks`."""
    source: SourceLine

    @property
    def stored_name(self) -> str:
        """The name of the kind in stored data."""
        return self.world.renamed_kinds.stored(self.name)

    def listed_as(self, is_blocking: bool) -> str:
        """Return the label under which a chunk stores an entity of this kind that covers its tiles.

        The format is `KIND[ WIDTHxHEIGHT][ passable]`: "wall", "house 3x2", or "gate 2x1 passable" for an
        open gate, which occupies its tiles without blocking them. Labels are stored, so the format must not
        change. They are looked up whole among those of the running plugins. After a reload that resizes a
        kind, its stored labels match none, which marks those footprints as outdated.
        """
        words = [self.stored_name]
        if self.size is not None and self.size != (1, 1):
            width, height = self.size
            words.append(f"{width}x{height}")
        if not is_blocking:
            words.append("passable")
        return " ".join(words)


@dataclass(frozen=True, slots=True, kw_only=True)
class InstanceDeclaration(ChangeableOption):
    """The options of `World.instance`. As a fixed option, it keeps the kind on its map."""

    world: WorldDeclaration
    name: str
    map: str
    source: SourceLine

    @property
    def stored_map(self) -> str:
        """The name of the map in stored data."""
        return self.world.renamed_maps.stored(self.map)

    def id_at(self, zone: str) -> ObjectId:
        """Return the ID of an instance's state, which is in the partition of its zone."""
        kind = self.world.renamed_kinds.stored(self.name)
        return object_id(partition_of(named_id("room", zone)), local_of(named_id(kind, zone)))

    def zone_named(self, instance: str) -> str:
        """Return the zone of an instance. Raises InvalidName if there can be no such instance."""
        if not is_instance_name(instance):
            raise InvalidName(describe_bad_instance(instance))
        return f"{self.world.name}:{self.stored_map}/{composed(instance)}"

    def zone_of(self, state: Object) -> str | None:
        """Return the zone of a state object, or None if an operator has created it under another ID."""
        zone = self.zone_named(state.named) if state.named and is_instance_name(state.named) else None
        return zone if zone is not None and self.id_at(zone) == state.oid else None

    def stored(self) -> Any:
        """Return the world and the map."""
        return [self.world.name, self.stored_map]

    def objection(self, stored: Any, now: float) -> str:
        """Refuse every change."""
        return (
            f"instance {self.name}: its stored objects belong to the map {stored[1]!r} of world {stored[0]}; "
            "keep that map, rename it with world.migrate(maps=…), or give the kind another name"
        )


def is_instance_name(name: object) -> bool:
    """Whether an instance can have this name."""
    return isinstance(name, str) and len(name) <= MAX_INSTANCE_CHARS and name.isprintable()


def describe_bad_instance(name: object) -> str:
    """Say why a value is not the name of an instance."""
    return (
        f"the name of an instance must be a string of at most {MAX_INSTANCE_CHARS} printable characters, "
        f"not {name!r:.80}"
    )


@dataclass(frozen=True)
class FixedZoneGrid(ChangeableOption):
    """Keeps a reload from changing a map's zones, which decide in which partitions its entities are
    stored.
    """

    world: WorldDeclaration
    map_name: str

    def stored(self) -> Any:
        """Return the zone size, and the number of columns and rows."""
        return [self.world.zone_size, *self.world.zone_grid(self.map_name)]

    def objection(self, stored: Any, now: float) -> str:
        """Refuse every change."""
        size, columns, rows = stored
        return (
            f"world {self.world.name}: the map {self.map_name!r} has {columns} × {rows} zones of {size} "
            f"tiles, which cannot change while entities exist; keep zone_size={size}, a width of "
            f"{(columns - 1) * size + 1} to {columns * size} and a height of {(rows - 1) * size + 1} to "
            f"{rows * size} tiles, or give the map a new name, which leaves its "
            "entities behind"
        )


@dataclass(frozen=True)
class FixedScene(ChangeableOption):
    """Keeps a new navigation mesh from shifting the scene under stored positions and changed tiles."""

    world: WorldDeclaration
    map_name: str
    scene: Scene

    def stored(self) -> Any:
        """Return the origin's x and z, and the resolution if stored tiles can depend on it."""
        return [*self.scene.origin[::2], self.scene.resolution if self.world.editable else None]

    def objection(self, stored: Any, now: float) -> str:
        """Refuse another origin, and another resolution of an editable map."""
        x, z, resolution = stored
        if (x, z) == self.scene.origin[::2] and resolution in (None, self.scene.resolution):
            return ""
        options = f"origin=({x}, {z})" + (f" and resolution={resolution}" if resolution else "")
        return (
            f"world {self.world.name}: what is stored on the map {self.map_name!r} would move in the scene; "
            f"load it with {options}, or give the map a new name, which leaves its entities behind"
        )


@dataclass(frozen=True)
class FixedWorld(ChangeableOption):
    """Keeps a reload from renaming a world, whose name is part of its zones' names and its avatars' IDs."""

    name: str

    def stored(self) -> Any:
        """Return the world's name."""
        return self.name

    def objection(self, stored: Any, now: float) -> str:
        """Refuse every change."""
        return (
            f"world {self.name}: its kinds have stored entities in the world {stored!r}; keep that name, "
            "or give the kinds of the new world other names"
        )
