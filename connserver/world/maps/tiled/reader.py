"""Builds a map from Tiled's layers."""

from __future__ import annotations

import re
import warnings
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import remainder
from pathlib import Path
from typing import Final

import numpy as np
from numpy.typing import NDArray

from connserver.world.maps import layers
from connserver.world.maps.contents import (
    MAX_MAP_TILES,
    MAX_OBJECTS,
    Contents,
    MapError,
    MapWarning,
    check_size,
)
from connserver.world.maps.objects import Point
from connserver.world.maps.problems import Problems
from connserver.world.maps.tiled.collision import (
    SOLID_LAYER_NAMES,
    SOLID_PROPERTIES,
    Collision,
    first_set,
    flag,
)
from connserver.world.maps.tiled.files import RESAVE, read_file
from connserver.world.maps.tiled.references import ID_MASK, Templates, Tilesets
from connserver.world.maps.tiled.schema import Block, Layer, Map
from connserver.world.maps.tiled.shapes import convert_object
from connserver.world.maps.tiled.tile_data import decode_tiles

MAX_LAYERS: Final = 256
MAX_LAYER_TILES: Final = 4 * MAX_MAP_TILES**2
"""The tiles of all layers together."""

_suggests_collision: Final = re.compile(r"(?<!no.)(?<!no[nt].)(?<!no)colli[sd]", re.IGNORECASE).search
_suggests_walls: Final = re.compile(r"wall|solid|block|obstacle|barrier|impass", re.IGNORECASE).search


@dataclass(frozen=True, slots=True)
class PlacedLayer:
    """A layer with the settings that it inherits from its groups. `offset` is in pixels."""

    source: Layer
    offset: Point = (0, 0)
    visible: bool = True
    solid: bool | None = None
    opaque: bool | None = None


def read_tiled(path: Path, collision: Sequence[str] | None) -> Contents:
    """Read a map. `collision` names its solid layers, or is None for the default rules."""
    problems = Problems()
    with problems.caught():
        contents, doubts = _build(read_file(path, Map), path.parent, collision, problems)
    if problems:
        raise MapError(f"{path}: {problems}")
    for doubt in doubts:
        warnings.warn(f"{path}: {doubt}", MapWarning, stacklevel=3)
    return contents


def _build(
    source: Map, folder: Path, solid_names: Sequence[str] | None, problems: Problems
) -> tuple[Contents, list[str]]:
    """Return the map and its warnings. Raises `MapError` only for a problem that stops the reading."""
    if source.orientation != "orthogonal":
        problems.add(
            f"the map is {source.orientation[:40]}, and only orthogonal maps are supported; "
            "in Tiled's map properties, set the orientation to Orthogonal"
        )
    placed = list(_place(source.layers, PlacedLayer(Layer()), solid_names))
    _check_names(placed, solid_names or (), problems)
    tilesets = Tilesets(source.tilesets, folder, problems)
    tile_size = (source.tilewidth, source.tileheight)
    tile_layers = [(layer, _blocks(source, layer)) for layer in placed if layer.source.type == "tilelayer"]
    blocks = [block for _, layer_blocks in tile_layers for block in layer_blocks]
    left, top, width, height = _bounds(source, blocks)
    check_size(width, height)
    stored_tiles = sum(block.width * block.height for block in blocks)
    _check_count("layers", len(placed), MAX_LAYERS)
    _check_count("tiles in all layers", max(len(tile_layers) * width * height, stored_tiles), MAX_LAYER_TILES)
    _check_count("objects", sum(len(layer.source.objects) for layer in placed), MAX_OBJECTS)

    collision = Collision(width, height, tile_size, tilesets, use_properties=solid_names is None)
    visible = []
    is_solid: dict[int, bool] = {}  # by the id() of each layer that is not empty
    for layer, layer_blocks in tile_layers:
        gids = np.zeros((height, width), np.uint32)
        with problems.caught():
            for block in layer_blocks:
                _paste(gids, decode_tiles(layer.source, block), block.x - left, block.y - top)
        if gids.any():
            offset = remainder(layer.offset[0], tile_size[0]), remainder(layer.offset[1], tile_size[1])
            is_solid[id(layer.source)] = collision.add_tiles(gids, offset, layer.solid, layer.opaque)
        if layer.visible:
            visible.append(layers.Layer(layer.source.name, gids))
    templates = Templates(folder, tilesets, problems)
    objects = []
    for layer in placed:
        offset = layer.offset[0] - left * tile_size[0], layer.offset[1] - top * tile_size[1]
        for instance in map(templates.apply, layer.source.objects):
            objects.append(convert_object(*instance, layer.source.name, offset, tile_size))
            is_blocking = collision.add_object(objects[-1], *instance, offset, layer.solid, layer.opaque)
            is_solid[id(layer.source)] = is_blocking or is_solid.get(id(layer.source), False)
    contents = Contents(
        width,
        height,
        solid=collision.solid.tobytes(),
        opaque=collision.opaque.tobytes(),
        layers=visible,
        objects=objects,
        tile_size=tile_size,
        tilesets=tilesets.describe(),
        properties=source.values(),
        origin=(left, top),
        special_ids=collision.special_ids,
        id_mask=ID_MASK,
        tile_flags=collision.rule([(layer.solid, layer.opaque) for layer, _ in tile_layers if layer.visible]),
    )
    return contents, [*_doubt_layers(placed, is_solid), *_doubt_tilesets(tilesets)]


def _doubt_layers(placed: Sequence[PlacedLayer], is_solid: dict[int, bool]) -> Iterator[str]:
    """Warn about layers and groups that block nothing although their names suggest it."""

    def states(layer: Layer) -> set[bool | None]:
        return {is_solid.get(id(layer))}.union(*map(states, layer.layers)) - {None}

    has_solid_layer = any(is_solid.values())
    names = []
    for layer in placed:
        name = layer.source.name
        sounds_solid = _suggests_collision(name) or (_suggests_walls(name) and not has_solid_layer)
        if sounds_solid and layer.solid is None and states(layer.source) == {False}:
            names.append(name)
    if names:
        yield (
            f"nothing is solid in {', '.join(map(repr, names))}, although the name suggests it; in Tiled, "
            "give each such layer the property `solid`, true or false, or list all solid layers in "
            f"TileMap.load(..., collision={names})"
        )


def _doubt_tilesets(tilesets: Tilesets) -> Iterator[str]:
    for tileset in tilesets:
        if any(tile.image and tile.objectgroup and not tile.imageheight for tile in tileset.tiles):
            yield (
                f"tileset {tileset.name!r} does not state the sizes of its images, so their collision shapes "
                f"cannot be placed; {RESAVE}"
            )


def _place(
    members: Sequence[Layer], group: PlacedLayer, solid_names: Sequence[str] | None
) -> Iterator[PlacedLayer]:
    """Yield the layers and groups within a group, from the bottom one up."""
    for layer in members:
        properties = layer.values()
        name = layer.name.lower()
        if solid_names is None:
            solid = first_set(flag(properties, *SOLID_PROPERTIES), name in SOLID_LAYER_NAMES or group.solid)
        else:
            solid = bool(group.solid) or name in map(str.lower, solid_names)
        placed = PlacedLayer(
            layer,
            offset=(group.offset[0] + layer.offsetx, group.offset[1] + layer.offsety),
            visible=group.visible and layer.visible,
            solid=solid,
            opaque=first_set(flag(properties, "opaque"), group.opaque),
        )
        yield placed
        yield from _place(layer.layers, placed, solid_names)


def _check_names(placed: Sequence[PlacedLayer], solid_names: Sequence[str], problems: Problems) -> None:
    names = [layer.source.name for layer in placed]
    for name in solid_names:
        if name.lower() not in map(str.lower, names):
            problems.add(
                f"collision names the layer {name!r}, which does not exist; choose from {names[:20]}"
            )


def _check_count(what: str, count: int, limit: int) -> None:
    if count > limit:
        raise MapError(
            f"it has {count} {what}, and at most {limit} are allowed; remove some, or split the map"
        )


def _blocks(source: Map, layer: PlacedLayer) -> list[Block]:
    """Return the rectangles of tiles in a layer, moved by its offset, which is rounded to whole tiles."""
    x, y = round(layer.offset[0] / source.tilewidth), round(layer.offset[1] / source.tileheight)
    tiles = layer.source
    if tiles.chunks or (source.infinite and not tiles.data):
        return [Block(part.x + x, part.y + y, part.width, part.height, part.data) for part in tiles.chunks]
    return [Block(x, y, tiles.width or source.width, tiles.height or source.height, tiles.data or [])]


def _bounds(source: Map, blocks: Sequence[Block]) -> tuple[int, int, int, int]:
    """Return the map's left, top, width and height. An infinite map's declared size means nothing."""
    if not (source.infinite and blocks):
        return 0, 0, source.width, source.height
    left, top = min(0, *(block.x for block in blocks)), min(0, *(block.y for block in blocks))
    right = max(block.x + block.width for block in blocks)
    return left, top, right - left, max(block.y + block.height for block in blocks) - top


def _paste(target: NDArray[np.uint32], tiles: NDArray[np.uint32], x: int, y: int) -> None:
    """Copy `tiles` to (x, y), except for those outside the target."""
    tiles = tiles[max(0, -y) :, max(0, -x) :]
    x, y = max(0, x), max(0, y)
    window = target[y : y + tiles.shape[0], x : x + tiles.shape[1]]
    window[:] = tiles[: window.shape[0], : window.shape[1]]
