"""Builds a map from Tiled's layers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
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
    Solidity,
    Survey,
    check_size,
)
from connserver.world.maps.names import suggests
from connserver.world.maps.objects import Point
from connserver.world.maps.problems import Problems
from connserver.world.maps.tiled.collision import (
    SOLID_LAYER_NAMES,
    SOLID_PROPERTIES,
    Collision,
    first_set,
    flag,
    labels_of,
)
from connserver.world.maps.tiled.doubts import find_lost_walls, find_pictures
from connserver.world.maps.tiled.files import RESAVE, read_file
from connserver.world.maps.tiled.references import ID_MASK, Templates, Tilesets
from connserver.world.maps.tiled.schema import Block, Layer, Map
from connserver.world.maps.tiled.shapes import convert_object
from connserver.world.maps.tiled.tile_data import decode_tiles

MAX_LAYERS: Final = 256
MAX_LAYER_TILES: Final = 4 * MAX_MAP_TILES**2
"""The tiles of all layers together."""


@dataclass(frozen=True, slots=True)
class PlacedLayer:
    """A layer with the settings that it inherits from its groups. `offset` is in pixels."""

    source: Layer
    offset: Point = (0, 0)
    visible: bool = True
    solid: bool | None = None
    opaque: bool | None = None
    labels: tuple[str, ...] = ()


def read_tiled(path: Path, collision: Sequence[str] | None, solid: Solidity | None) -> Contents:
    """Read a map. See `TileMap.load` for the options."""
    problems = Problems()
    with problems.caught():
        contents = _build(read_file(path, Map), path.parent, collision, solid, problems)
    if problems:
        raise MapError(f"{path}: {problems}")
    return contents


def _build(
    source: Map, folder: Path, solid_names: Sequence[str] | None, solid: Solidity | None, problems: Problems
) -> Contents:
    """Return the map. Raises `MapError` only for a problem that stops the reading."""
    if source.orientation != "orthogonal":
        problems.add(
            f"the map is {source.orientation[:40]}, and only orthogonal maps are supported; "
            "in Tiled's map properties, set the orientation to Orthogonal"
        )
    stated = {} if solid is None else _checked(solid, solid_names)
    placed = list(_place(source.layers, PlacedLayer(Layer()), solid_names, stated))
    _check_names("collision", solid_names or (), [layer.source.name for layer in placed], problems)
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

    collision = Collision((width, height), tile_size, tilesets, stated, use_properties=solid_names is None)
    painted = []
    solid_by_layer = Counter[str]()
    for layer, layer_blocks in tile_layers:
        gids = np.zeros((height, width), np.uint32)
        with problems.caught():
            for block in layer_blocks:
                _paste(gids, decode_tiles(layer.source, block), block.x - left, block.y - top)
        if gids.any():
            offset = remainder(layer.offset[0], tile_size[0]), remainder(layer.offset[1], tile_size[1])
            collision.add_tiles(gids, offset, layer.solid, layer.opaque)
            solid_by_layer[layer.source.name] += collision.end_layer()
        painted.append((layers.Layer(layer.source.name, gids), layer))
    solid_tiles = collision.solid.copy()
    templates = Templates(folder, tilesets, problems)
    drawn = []
    for layer in (layer for layer in placed if layer.source.objects):
        offset = layer.offset[0] - left * tile_size[0], layer.offset[1] - top * tile_size[1]
        items = []
        for instance in map(templates.apply, layer.source.objects):
            items.append(convert_object(*instance, layer.source.name, offset, tile_size))
            collision.add_object(items[-1], *instance, offset, layer.solid, layer.opaque)
        solid_by_layer[layer.source.name] += collision.end_layer()
        drawn.append((items, layer))
    objects = [item for items, _ in drawn for item in items]
    buried = collision.uncover(objects, solid_tiles)

    tile_classes = {tile.class_name or tile.type for tile in tilesets.tiles.values()} - {""}
    elements = (*(layer.source for layer in placed), *tilesets.tiles.values())
    properties = {key for element in elements for key in element.values()}
    labels = [label for item in objects for label in (item.type, item.name, *item.properties)]
    labels = [*(layer.source.name for layer in placed), *sorted({*tile_classes, *properties, *labels} - {""})]
    _check_names("solid", solid or (), labels, problems)
    lost = find_lost_walls(
        collision,
        tilesets,
        [(tiles, layer.labels) for tiles, layer in painted if layer.solid is None],
        [(items, layer.labels) for items, layer in drawn if layer.solid is None],
    )
    pictures = find_pictures(lost, solid_by_layer) if solid_names is None else []
    walls: Solidity = {
        **{label: "shapes" for label in collision.hitboxes if not suggests("door", label)},
        **{label: True for label in lost if label not in pictures},
    }
    flagged = [layer.source.name for layer in placed if flag(layer.source.values(), *SOLID_PROPERTIES)]
    survey = Survey(
        solid=solid,
        is_stated=solid is not None or solid_names is not None,
        pictures=[name for name in pictures if name.lower() not in stated and name not in flagged],
        solid_by_layer=solid_by_layer,
        solid_objects=set(collision.solid_objects),
        buried=buried,
        lost_walls={label: value for label, value in walls.items() if label.lower() not in stated},
        tile_classes=sorted(tile_classes),
        properties=sorted(properties),
        problems=list(_unplaced_shapes(tilesets)),
    )
    return Contents(
        width,
        height,
        solid=collision.solid.tobytes(),
        opaque=collision.opaque.tobytes(),
        layers=[tiles for tiles, layer in painted if layer.visible],
        objects=objects,
        tile_size=tile_size,
        tilesets=tilesets.describe(),
        properties=source.values(),
        origin=(left, top),
        special_ids=collision.special_ids,
        id_mask=ID_MASK,
        tile_flags=collision.rule([(layer.solid, layer.opaque) for layer, _ in tile_layers if layer.visible]),
        survey=survey,
    )


def _checked(solid: Solidity, solid_names: Sequence[str] | None) -> Solidity:
    """Return the option `solid` with its keys in lower case."""
    values = solid.values() if isinstance(solid, Mapping) else [None]
    if solid_names is not None:
        raise MapError("`collision` replaces the rules to which `solid` adds; pass only one of them")
    if not all(isinstance(each, bool) or each == "shapes" for each in values):
        raise MapError('`solid` must be a dict, as in solid={"Trees": True}')
    stated = {label.lower(): value for label, value in solid.items()}
    if any(stated[label.lower()] != value for label, value in solid.items()):
        raise MapError("`solid` has names that differ only in letter case; remove one")
    return stated


def _unplaced_shapes(tilesets: Tilesets) -> Iterator[str]:
    for tileset in tilesets:
        if any(tile.image and tile.objectgroup and not tile.imageheight for tile in tileset.tiles):
            yield (
                f"tileset {tileset.name!r} does not state the sizes of its images, so their collision shapes "
                f"cannot be placed; {RESAVE}"
            )


def _place(
    members: Sequence[Layer], group: PlacedLayer, solid_names: Sequence[str] | None, stated: Solidity
) -> Iterator[PlacedLayer]:
    """Yield the layers and groups within a group, from the bottom one up."""
    for layer in members:
        properties = layer.values()
        name = layer.name.lower()
        labels = labels_of(properties, layer.name)
        if solid_names is None:
            is_wall = name in SOLID_LAYER_NAMES and name not in stated
            is_stated = any(stated.get(label.lower()) is True for label in labels)
            solid = first_set(flag(properties, *SOLID_PROPERTIES), is_wall or is_stated or group.solid)
        else:
            solid = bool(group.solid) or name in map(str.lower, solid_names)
        placed = PlacedLayer(
            layer,
            offset=(group.offset[0] + layer.offsetx, group.offset[1] + layer.offsety),
            visible=group.visible and layer.visible,
            solid=solid,
            opaque=first_set(flag(properties, "opaque"), group.opaque),
            labels=(*group.labels, *labels),
        )
        yield placed
        yield from _place(layer.layers, placed, solid_names, stated)


def _check_names(option: str, given: Iterable[str], names: Sequence[str], problems: Problems) -> None:
    for name in given:
        if name.lower() not in map(str.lower, names):
            problems.add(f"{option} names {name!r}, which does not exist; choose from {names[:20]}")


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
