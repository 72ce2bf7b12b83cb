"""Finds what looks like a wall in Tiled, but is not marked as one in a way that `collision` knows."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping

import numpy as np

from connserver.world.maps.layers import Layer
from connserver.world.maps.names import suggests
from connserver.world.maps.objects import MapObject
from connserver.world.maps.tiled.collision import SOLID_PROPERTIES, Collision, flag, labels_of
from connserver.world.maps.tiled.references import ID_MASK, Tilesets


def find_lost_walls(
    collision: Collision,
    tilesets: Tilesets,
    tile_layers: Iterable[tuple[Layer, Iterable[str]]],
    object_layers: Iterable[tuple[list[MapObject], Iterable[str]]],
) -> list[str]:
    """Return the labels that suggest a wall, although most of what has them is walkable.

    Each layer comes with its labels and those of its groups. A picture of a wall is not lost if another
    layer blocks its tiles.
    """
    walkable_excess = Counter[str]()
    ids_by_label = defaultdict[str, list[int]](list)
    for gid, tile in tilesets.tiles.items():
        if flag(tile.values(), *SOLID_PROPERTIES) is None:
            for label in _walls(labels_of(tile.values(), tile.class_name or tile.type)):
                ids_by_label[label].append(gid)
    for layer, labels in tile_layers:
        marked = {label: np.isin(layer.ids & np.uint32(ID_MASK), ids) for label, ids in ids_by_label.items()}
        for label, cells in (marked | dict.fromkeys(_walls(labels), layer.ids != 0)).items():
            walkable_excess[label] += int(cells.sum()) - 2 * int((cells & collision.solid).sum())
    for objects, labels in object_layers:
        shapes = [item for item in objects if item.shape != "point"]
        own = {item: _walls(labels_of(item.properties, item.type or item.name)) for item in shapes}
        # If some objects of a layer are marked as walls, the others are something else.
        inherited = [] if any(own.values()) else _walls(labels)
        for item in shapes:
            if flag(item.properties, *SOLID_PROPERTIES) is None:
                for label in own[item] + inherited:
                    walkable_excess[label] += -1 if collision.is_blocked(item) else 1
    return list(+walkable_excess)


def find_pictures(lost_walls: Iterable[str], solid_by_layer: Mapping[str, int]) -> list[str]:
    """Return the layers of walls that may be just pictures, as behind a platformer's collision layer."""
    names = [name for name in lost_walls if name in solid_by_layer and not suggests("solid", name)]
    collision = sum(count for name, count in solid_by_layer.items() if suggests("solid", name))
    return names + [
        name for name, count in solid_by_layer.items() if name.lower() == "walls" and count > collision > 0
    ]


def _walls(labels: Iterable[str]) -> list[str]:
    return [label for label in labels if suggests("solid", label) or suggests("wall", label)]
