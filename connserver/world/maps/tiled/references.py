"""Resolves what a map refers to: tilesets, tile IDs and templates."""

from __future__ import annotations

import posixpath
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import Final

from msgspec.structs import asdict, replace

from connserver.world.maps.contents import MapError, TilesetDescription
from connserver.world.maps.problems import Problems
from connserver.world.maps.tiled.files import read_file
from connserver.world.maps.tiled.schema import Object, Template, Tile, Tileset

ID_MASK: Final = 0x0FFF_FFFF
"""The bits of a global tile ID below its flip and rotation flags."""
MAX_TILESETS: Final = 256


class Tilesets:
    """The tilesets of a map or template, whose file is in `directory` below the map's `folder`."""

    def __init__(
        self, entries: Sequence[Tileset], folder: Path, problems: Problems, directory: str = ""
    ) -> None:
        if len(entries) > MAX_TILESETS:
            raise MapError(
                f"it has {len(entries)} tilesets, and at most {MAX_TILESETS} are allowed; merge some"
            )
        self._tilesets: list[Tileset] = []
        for entry in sorted(entries, key=lambda entry: entry.firstgid):
            with problems.caught():
                self._tilesets.append(_load_tileset(entry, folder, directory))
        self.tiles: Final = {
            tileset.firstgid + tile.id: tile for tileset in self._tilesets for tile in tileset.tiles
        }
        """The tiles that have properties, shapes or an image of their own, by global ID."""

    def __iter__(self) -> Iterator[Tileset]:
        return iter(self._tilesets)

    def find(self, gid: int) -> tuple[Tileset, Tile]:
        """Return the tileset and the tile of a global ID."""
        gid &= ID_MASK
        index = bisect_right(self._tilesets, gid, key=lambda entry: entry.firstgid)
        return self._tilesets[index - 1] if index else Tileset(), self.tiles.get(gid) or Tile(id=0)

    def describe(self) -> list[TilesetDescription]:
        """Return what clients need to draw tiles."""
        return [
            {
                "name": tileset.name,
                "first_id": tileset.firstgid,
                "image": tileset.image,
                "columns": _columns(tileset),
                "tile_size": [tileset.tilewidth, tileset.tileheight],
                "margin": tileset.margin,
                "spacing": tileset.spacing,
            }
            for tileset in self._tilesets
        ]


def _columns(tileset: Tileset) -> int:
    """Return the tiles per row of the image, which older files don't state."""
    if tileset.columns or not (tileset.imagewidth and tileset.tilewidth):
        return tileset.columns
    return (tileset.imagewidth - tileset.margin + tileset.spacing) // (tileset.tilewidth + tileset.spacing)


def _load_tileset(entry: Tileset, folder: Path, directory: str) -> Tileset:
    if entry.source.startswith(":/"):  # built into the editor, for automapping
        return entry
    if entry.source:
        source = _join(directory, entry.source)
        entry = replace(_read_referenced(folder, source, Tileset), firstgid=entry.firstgid)
        directory = posixpath.dirname(source)
    return replace(entry, image=entry.image and _join(directory, entry.image))


def _join(directory: str, path: str) -> str:
    return posixpath.normpath(posixpath.join(directory, path.replace("\\", "/")))


def _read_referenced[Record: (Tileset, Template)](folder: Path, source: str, kind: type[Record]) -> Record:
    try:
        return read_file(folder / source, kind)
    except MapError as error:
        raise MapError(f"{kind.__name__.lower()} {source}: {error}") from None


class Templates:
    """The object templates of one map. Each is read once."""

    def __init__(self, folder: Path, tilesets: Tilesets, problems: Problems) -> None:
        self._problems = problems
        self._folder = folder
        self._tilesets = tilesets
        self._load = cache(self._read)

    def _read(self, source: str) -> tuple[Object, Tilesets]:
        template = Template(Object())
        with self._problems.caught():
            template = _read_referenced(self._folder, source, Template)
        entries = [template.tileset] if template.tileset else []
        return template.object, Tilesets(entries, self._folder, self._problems, posixpath.dirname(source))

    def apply(self, instance: Object) -> tuple[Object, Tilesets]:
        """Return the object with its template's values, and the tilesets to which its `gid` refers."""
        if not instance.template:
            return instance, self._tilesets
        base, tilesets = self._load(_join("", instance.template))
        overrides = {name: value for name, value in asdict(instance).items() if value is not None}
        overrides["properties"] = base.properties + instance.properties
        return replace(base, **overrides), self._tilesets if instance.gid else tilesets
