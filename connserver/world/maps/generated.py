"""The contents of a map whose chunks a game's function makes."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextvars import Context
from dataclasses import replace
from functools import wraps
from inspect import iscoroutinefunction
from itertools import product
from typing import Final

import numpy as np

from connserver.world.maps.chunks import CHUNK_TILES, MAX_TILE_ID, OPAQUE, SOLID, ChunkKey, ChunkTiles, Ground
from connserver.world.maps.contents import Contents, MapError, check_size
from connserver.world.maps.layers import Layer
from connserver.world.maps.new_chunk import NewChunk
from connserver.world.maps.objects import MapObject, Point
from connserver.world.maps.problems import Problems

MAX_LAYERS: Final = 16


def declare_generated(
    function: Callable[[NewChunk], None],
    width: int,
    height: int,
    layers: Sequence[str],
    solid: Collection[int],
    transparent: Collection[int],
    seed: int | str,
    start: Point | None,
) -> Contents:
    """Check the arguments of `TileMap.generated`, and return contents without tiles."""
    if not (isinstance(width, int) and isinstance(height, int)):
        raise MapError(
            f"TileMap.generated: the width and height must be integers, not {width!r} and {height!r}"
        )
    check_size(width, height)
    problems = Problems()
    if not callable(function) or iscoroutinefunction(function):
        problems.add("the first argument must be a function like `def make(chunk: NewChunk) -> None`")
    names = tuple(layers) if isinstance(layers, (list, tuple)) else ()
    if not (all(isinstance(name, str) for name in names) and 0 < len(set(names)) == len(names) <= MAX_LAYERS):
        problems.add(f"`layers` must be a list of 1 to {MAX_LAYERS} different names, not {layers!r:.80}")
    for option, ids in (("solid", solid), ("transparent", transparent)):
        if not (
            isinstance(ids, Collection) and all(isinstance(i, int) and 0 < i <= MAX_TILE_ID for i in ids)
        ):
            problems.add(f"`{option}` must be a set of tile IDs from 1 to {MAX_TILE_ID}, not {ids!r:.80}")
    if not isinstance(seed, (int, str)):
        problems.add(f"`seed` must be an integer or a string, not {seed!r:.80}")
    objects = []
    match (width // 2, height // 2) if start is None else start:
        case (int() | float() as x, int() | float() as y) if 0 <= x < width and 0 <= y < height:
            objects.append(
                MapObject(
                    id=1,
                    name="",
                    type="start",
                    layer="objects",
                    x=x // 1 + 0.5,
                    y=y // 1 + 0.5,
                    width=0,
                    height=0,
                    shape="point",
                )
            )
        case _:
            problems.add(f"`start` must be an (x, y) within its {width} × {height} tiles, not {start!r:.80}")
    if problems:
        raise MapError(f"TileMap.generated: {problems}")
    names = tuple(map(str.__str__, names))  # the values of enum members, which can be stored and sent

    @wraps(function)  # so that incidents can name its line
    def generate(instance: str, key: ChunkKey) -> Ground:
        chunk = NewChunk(seed, (width, height), names, instance, key)
        # The empty context hides a handler that waits for the chunk, on which the result must not depend.
        if Context().run(function, chunk) is not None:
            raise TypeError("the function of a generated map must return nothing; call chunk.set_tile")
        return chunk._ground

    flags = dict.fromkeys(map(int, solid), SOLID | OPAQUE) | dict.fromkeys(map(int, transparent), SOLID)
    return Contents(
        width,
        height,
        solid=b"",
        opaque=b"",
        layers=[Layer(name, np.zeros((1, 1), np.uint32)) for name in names],
        objects=objects,
        tile_flags=lambda layer, tile: flags.get(tile, 0),
        special_ids=flags.keys(),
        generate=generate,
    )


def generate_all(contents: Contents, instance: str) -> Contents:
    """Return an instance of a generated map as a fixed map, whose objects include the spawn points."""
    if contents.generate is None:
        return contents
    names = [layer.name for layer in contents.layers]
    objects = list(contents.objects)
    planes = np.zeros((1 + len(names), contents.height, contents.width), np.uint32)
    for top, left in product(range(0, contents.height, CHUNK_TILES), range(0, contents.width, CHUNK_TILES)):
        ground = contents.generate(instance, (left // CHUNK_TILES, top // CHUNK_TILES))
        chunk = ChunkTiles.of_ground(ground, names, contents.tile_flags)
        squares = np.reshape([list(chunk.flags), *ground.layers.values()], (-1, CHUNK_TILES, CHUNK_TILES))
        window = planes[:, top : top + CHUNK_TILES, left : left + CHUNK_TILES]
        window[:] = squares[:, : window.shape[1], : window.shape[2]]
        for kind, x, y, fields in ground.spawns:
            objects.append(
                MapObject(
                    id=len(objects) + 1,
                    name="",
                    type=kind,
                    layer="objects",
                    x=x,
                    y=y,
                    width=0,
                    height=0,
                    properties=fields,
                    shape="point",
                )
            )
    return replace(
        contents,
        solid=(planes[0] & SOLID != 0).tobytes(),
        opaque=(planes[0] & OPAQUE != 0).tobytes(),
        layers=list(map(Layer, names, planes[1:])),
        objects=objects,
        generate=None,
    )
