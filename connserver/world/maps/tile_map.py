"""The public interface of a map."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Mapping, Sequence
from copy import deepcopy
from functools import cache, lru_cache, partial
from hashlib import sha256
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, NoReturn, Self, TypeVar, cast

from connserver.protocol.objects import Object
from connserver.protocol.references import Ref
from connserver.protocol.routes import pack_route
from connserver.world.maps.area_keys import AreaKeys
from connserver.world.maps.areas import AreaIndex
from connserver.world.maps.contents import Chunk, Contents, MapDescription, MapError, Solidity, check_size
from connserver.world.maps.extra import import_libraries
from connserver.world.maps.grid import WAY_OUT_TILES, Grid
from connserver.world.maps.names import CaselessDict, spelled_as
from connserver.world.maps.new_chunk import NewChunk
from connserver.world.maps.objects import MapObject, Point, Properties
from connserver.world.maps.rays import cast_ray
from connserver.world.maps.scene import Marker
from connserver.world.maps.scene_queries import SceneQueries
from connserver.world.maps.sliding import slide

if TYPE_CHECKING:
    from connserver.world.maps.floor_queries import FloorQueries

K = TypeVar("K", bound=Object)

CACHED_CHUNKS: Final = 256
MESH_SUFFIXES: Final = (".tres", ".tscn", ".res", ".scn", ".obj")
"""Godot's binary formats are included so that their error says how to convert them."""


class TileMap:
    """A map of up to 4096 × 4096 tiles. Create it with `load`, `from_text`, `generated` or `empty`.

    Coordinates are in tiles: tile (i, j) covers [i, i+1) × [j, j+1), and y points down. A route is a flat
    list of points, `[x0, y0, x1, y1, ...]`. `tile_size` is in pixels, and `origin` is the position that
    tile (0, 0) has in Tiled, which is negative if an infinite map extends up or to the left. `objects` lists
    its `MapObject`s, and `properties` are the map's custom properties. `layers` has the names of its tile
    layers. See [Maps](../maps.md).

    On a [3D map](../3d.md), coordinates, distances, `width` and `height` are in the scene's units instead,
    and each unit has `resolution` tiles.

    Example:

        from connserver.world import TileMap

        yard = TileMap.from_text("..#..\\n.....")
        assert (yard.width, yard.height) == (5, 2)
        assert not yard.is_free(2.5, 0.5)
        assert yard.find_path(0.5, 0.5, 4.5, 0.5) is not None
    """

    def __init__(self, contents: Contents) -> None:
        import_libraries()
        from connserver.world.maps.layers import encode_chunk
        from connserver.world.maps.pathfinding import Pathfinder

        self.contents: Final = contents
        self.layers: Final = tuple(layer.name for layer in contents.layers)
        self.width: Final = contents.width
        self.height: Final = contents.height
        self.resolution: Final = contents.scene.resolution if contents.scene else 1
        self.tile_size: Final = contents.tile_size
        self.origin: Final = contents.origin
        self.objects: Final[Sequence[MapObject]] = tuple(contents.objects)
        self.properties: Final[Properties] = MappingProxyType(CaselessDict(contents.properties))
        self.area_keys: Final = AreaKeys(self.objects)
        if contents.generate is None:
            self._solid = Grid(self.width, self.height, contents.solid)
            self._opaque = Grid(self.width, self.height, contents.opaque)
            self._pathfinder = Pathfinder(self._solid)
        else:
            self._solid = self._opaque = self._pathfinder = cast(Any, _NoTiles())
        self.area_index = AreaIndex(self.objects, self.width, self.height)
        self._chunk = lru_cache(CACHED_CHUNKS)(partial(encode_chunk, contents))
        self._description = _describe(contents)

    @classmethod
    def load(
        cls,
        path: str | os.PathLike[str],
        *,
        solid: Solidity | None = None,
        collision: str | Sequence[str] | None = None,
        markers: Sequence[Marker] = (),
        resolution: int = 2,
        origin: tuple[int, int] | None = None,
        heights: tuple[float, float] | None = None,
        mirror_x: bool = False,
        eye_height: float = 1.5,
    ) -> Self:
        """Read a map of the Tiled editor, or a navigation mesh. Raises `MapError` if it is invalid.

        `solid` adds to the [collision rules](maps.md#collision) by layer, class, name or property, as in
        `{"Trees": True}`. `collision` instead replaces them with a list of solid layers.

        The other options are for a [navigation mesh](../3d.md), in a `.tres`, `.tscn` or `.obj` file:

        * `markers`: start points, spawn points and areas, in addition to those of a `.tscn` file.
        * `resolution`: 1, 2 or 4 tiles per unit.
        * `origin`: the scene's x and z at the map's (0, 0). By default, the mesh's lowest ones, rounded down
          to multiples of 16.
        * `heights`: the lowest and highest y to load, which selects one floor with its markers.
        * `mirror_x`: reverses an exporter's negation of x.
        * `eye_height`: how far above the ground a line of sight begins and ends.
        """
        import_libraries()
        from connserver.world.maps.navmesh import MeshOptions, read_navmesh
        from connserver.world.maps.tiled import read_tiled

        options = MeshOptions(markers, resolution, origin, heights, mirror_x, eye_height)
        if Path(path).suffix.lower() in MESH_SUFFIXES:
            if collision is not None or solid is not None:
                raise MapError(f"{path}: a navigation mesh has no layers; omit `collision` and `solid`")
            return cast(Self, in_units(cls(read_navmesh(Path(path), options))))
        if options != MeshOptions():
            raise MapError(f"{path}: only a .tres, .tscn or .obj file takes the options of a navigation mesh")
        return cls(read_tiled(Path(path), [collision] if isinstance(collision, str) else collision, solid))

    @classmethod
    def from_text(
        cls,
        text: str,
        *,
        solid: str = "#",
        transparent: str = "~",
        objects: Mapping[str, str] = MappingProxyType({}),
    ) -> Self:
        """Create a map from one character per tile, ignoring indentation and surrounding blank lines.

        The characters in `solid` block movement and sight, and those in `transparent` only movement.
        `objects` maps a character to the type of a 1 × 1 `MapObject`. The map has one layer, `ground`, whose
        tile IDs are the characters' code points.
        """
        import_libraries()
        from connserver.world.maps.text import read_text

        return cls(read_text(text, solid, transparent, objects))

    @classmethod
    def generated(
        cls,
        function: Callable[[NewChunk], None],
        width: int,
        height: int,
        *,
        layers: Sequence[str] = ("ground",),
        solid: Collection[int] = (),
        transparent: Collection[int] = (),
        seed: int | str = 0,
        start: tuple[float, float] | None = None,
    ) -> Self:
        """Create a map whose chunks a function [generates](../building.md#generate-a-map) on demand.

        The function fills a `NewChunk`, and must depend on nothing else. `solid` and `transparent` are as in
        `from_text`, for the IDs of every layer. Avatars begin on the tile `start`, by default in the middle.
        Handlers query the map through `Entity.tiles`, and tests through `preview`.
        """
        import_libraries()
        from connserver.world.maps.generated import declare_generated

        return cls(
            declare_generated(
                function=function,
                width=width,
                height=height,
                layers=layers,
                solid=solid,
                transparent=transparent,
                seed=seed,
                start=start,
            )
        )

    @classmethod
    def empty(cls, width: int, height: int) -> Self:
        """Create a map without walls, layers or objects."""
        check_size(width, height)
        cells = bytes(width * height)
        return cls(Contents(width, height, cells, cells))

    def __repr__(self) -> str:
        return f"<TileMap of {self.width} × {self.height} tiles>"

    def preview(self, instance: str = "") -> TileMap:
        """Generate every chunk now, and return a fixed map whose `objects` include the spawn points.

        It takes seconds for a large map, and has no changed tiles.
        """
        from connserver.world.maps.generated import generate_all

        return in_units(TileMap(generate_all(self.contents, instance)))

    def tile(self, layer: str | int, x: float, y: float) -> int:
        """Return the ID of the tile at a point, or 0 if there is none."""
        if self.contents.generate is not None:
            _refuse_query()
        ids = self.contents.layers[self._layer_index(layer)].ids
        return int(ids[int(y), int(x)]) if self._contains(x, y) else 0

    def set_tile(self, layer: str | int, x: float, y: float, tile: int) -> None:
        """Change the tile at a point, as part of the handler's transaction; see [Building](../building.md).

        The map's rules say whether the new ID is solid or opaque.
        """
        raise TypeError(
            "this map cannot change: pass editable=True to World, and use self.tiles or world.tiles()"
        )

    def entity_at(
        self, x: float, y: float, kind: type[K] | tuple[type[K], ...] | None = None
    ) -> Ref[K] | None:
        """Return a reference to the entity that covers the tile at a point, or None.

        It finds the kinds with `size` or `blocks`, or only those of the classes `kind`. Of several entities,
        it returns the newest. Like `tile`, it is part of the handler's transaction.
        """
        raise TypeError(
            "no entity covers the tiles of this map: pass editable=True to World, and use self.tiles or "
            "world.tiles()"
        )

    def is_known(self, x: float, y: float) -> bool:
        """Whether the tile at a point is in memory. A handler that reads another one has to wait for it."""
        return True

    def _contains(self, x: float, y: float) -> bool:
        return 0 <= x < self.width and 0 <= y < self.height

    def _layer_index(self, layer: str | int) -> int:
        if layer in self.layers:
            return self.layers.index(layer)
        if type(layer) is int and 0 <= layer < len(self.layers):
            return layer
        if isinstance(layer, str) and (spelling := spelled_as(layer, self.layers)):
            return self.layers.index(spelling)
        known = f"its layers are {', '.join(self.layers)}" if self.layers else "use a map with tile layers"
        raise ValueError(f"the map has no layer {layer!r:.80}; {known}")

    def is_free(self, x: float, y: float) -> bool:
        """Whether the point is inside the map and not on a solid tile."""
        return self._solid.is_free(x, y)

    def nearest_free(self, x: float, y: float, max_distance: float = 8) -> tuple[float, float] | None:
        """Return the point if it is free, else the nearest one at least 0.25 inside a free tile, or None."""
        return self._solid.nearest_free(x, y, max_distance)

    def way_out(self, x: float, y: float) -> tuple[float, float] | None:
        """Like `nearest_free` within 32 tiles, but avoid enclosed gaps of up to eight tiles."""
        return self._solid.way_out(x, y, WAY_OUT_TILES)

    def is_clear(self, x0: float, y0: float, x1: float, y1: float) -> bool:
        """Whether the straight line is walkable. Touching the corner of a solid tile blocks it."""
        return self._solid.is_clear(x0, y0, x1, y1)

    def line_of_sight(self, x0: float, y0: float, x1: float, y1: float) -> bool:
        """Whether the straight line is inside the map and touches no opaque tile, nor a 3D map's ground."""
        return self._opaque.is_clear(x0, y0, x1, y1)

    def first_obstacle(self, x0: float, y0: float, x1: float, y1: float) -> tuple[float, float] | None:
        """Return the center of the first solid tile on the straight line, or None if it is walkable."""
        found = cast_ray(in_tiles(self).is_clear, self.resolution, x0, y0, x1, y1)
        return found and found[1]

    def find_path(
        self, x0: float, y0: float, x1: float, y1: float, max_distance: float = 48
    ) -> list[float] | None:
        """Return a smoothed route from start to goal, with all coordinates rounded to 1/100.

        Returns None if an end is solid, if the goal is more than `max_distance` (at most 256) away, or if
        no path exists within that many tiles of the start along each axis. Raises `MemoryError` if the search
        does not fit in memory.
        """
        return self._pathfinder.find(x0, y0, x1, y1, max_distance)

    def path_between(self, start: Point, goal: Point, max_distance: float = 48) -> list[float] | None:
        """Like `find_path`, for positions that can be on [different floors](../3d.md#floors-and-bridges)."""
        return self.find_path(*start, *goal, max_distance)

    def slide(self, x: float, y: float, dx: int, dy: int, distance: float) -> list[float]:
        """Return the route of a steered avatar: in direction (dx, dy), for `distance`.

        Each component is a `Heading`, so (100, 36) is at 20°. The route slides along walls, also slanted
        ones, and ends 0.25 tiles before a wall that it meets head-on. It has only its start if no movement is
        possible. Coordinates are rounded to 1/100. To follow a slanted wall, `distance` must span a few
        tiles.

        If both components are -1, 0 or 1, only a diagonal slides, and every inner corner stops it.
        """
        return slide(self._solid, x, y, dx, dy, distance)

    def floor_at(self, point: Point) -> TileMap:
        """Return the map whose queries refer to the floor of a position. Without floors, that is this map."""
        return self

    _pack_route = staticmethod(pack_route)  # with floors, it adds the elevations of the ground

    def to_scene(self, x: float, y: float) -> tuple[float, float, float]:
        """Return the scene position of the ground at a point, with y up. On a flat map, it is (x, 0, y).

        Where there is no ground, the height is below the whole map.
        """
        return x, 0.0, y

    def from_scene(self, x: float, y: float, z: float) -> tuple[float, float]:
        """Return the point of the map that is above or below a scene position. It remembers its floor."""
        return x, z

    def objects_at(self, x: float, y: float) -> Sequence[MapObject]:
        """Return the objects that contain a point of the map."""
        return self.area_index.at(x, y)

    def chunk(self, cx: int, cy: int) -> Chunk:
        """Return the 32 × 32 tiles from (32 cx, 32 cy) for clients. The result is shared: don't modify it."""
        return self._chunk(cx, cy) if self.contents.generate is None else _refuse_query()

    def describe(self) -> MapDescription:
        """Return the size, layer names and tilesets for clients, and a digest of the tiles."""
        return deepcopy(self._description)


class SceneMap(SceneQueries, TileMap):  # type: ignore[misc]  # it sets the final attributes itself
    """A 3D map."""


@cache
def floor_map_class() -> type[FloorQueries]:
    """Like `SceneMap`, for a map with floors. Its queries need the `world` extra."""
    from connserver.world.maps.floor_queries import FloorQueries

    return type("FloorMap", (FloorQueries, TileMap), {})


def in_units(grid: TileMap) -> TileMap:
    """Return the map that takes the positions of entities, for one that works in tiles."""
    scene = grid.contents.scene
    floors = grid.contents.floors
    if scene and floors:
        return floor_map_class()(grid, scene, floors)
    return SceneMap(grid, scene) if scene else grid


def in_tiles(tiles: TileMap) -> TileMap:
    """Reverse `in_units`."""
    return tiles._grid if isinstance(tiles, SceneQueries) else tiles


def first_wall(
    tiles: TileMap, x0: float, y0: float, x1: float, y1: float
) -> tuple[float, tuple[float, float]] | None:
    """Cast a ray against opaque tiles. The hills of a 3D map are not walls."""
    return cast_ray(in_tiles(tiles).line_of_sight, tiles.resolution, x0, y0, x1, y1)


class _NoTiles:
    """Stands in for the grids of a generated map, so that the queries of other maps need no check."""

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("_"):  # `copy` and `inspect` probe for these
            raise AttributeError(name)
        _refuse_query()


def _refuse_query() -> NoReturn:
    raise TypeError(
        "a generated map has no tiles of its own: query self.tiles or world.tiles() in a handler, or the "
        "map's preview() in a test"
    )


def _describe(contents: Contents) -> MapDescription:
    digest = sha256(f"{contents.width} {contents.height}".encode())
    digest.update(contents.solid)
    for layer in contents.layers:
        digest.update(bytes([layer.ids.itemsize]))
        digest.update(layer.ids.data)
    if scene := contents.scene:
        digest.update(f"{scene.origin} {scene.resolution}".encode())
    description: MapDescription = {
        "width": contents.width,
        "height": contents.height,
        "tile_size": list(contents.tile_size),
        "layers": [layer.name for layer in contents.layers],
        "tilesets": list(contents.tilesets),
        "digest": digest.hexdigest()[:16],
    }
    if scene:
        description["scene"] = {"origin": list(scene.origin), "resolution": scene.resolution}
        if contents.floors:
            description["scene"]["floors"] = contents.floors.count
    return description
