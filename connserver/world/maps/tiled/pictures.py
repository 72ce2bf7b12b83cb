"""Where Tiled draws a tile and its collision shapes, after scaling, flipping and its tileset's offset."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from connserver.world.maps.objects import Point
from connserver.world.maps.tiled.schema import Tile, Tileset
from connserver.world.maps.tiled.shapes import Outline, outline_of, rectangle

FLIP_X: Final = 1 << 31
FLIP_Y: Final = 1 << 30
FLIP_DIAGONAL: Final = 1 << 29


@dataclass(frozen=True, slots=True)
class Picture:
    """A tile of a map whose cells have the size `grid`. `gid` has its flip flags. Lengths are in pixels."""

    tileset: Tileset
    tile: Tile
    gid: int
    grid: tuple[int, int]

    @property
    def size(self) -> Point:
        """The size of the tile's image, or of a cell if the file does not state it."""
        tile = self.tile
        tileset = self.tileset
        width, height = (0, 0) if tile.image else (tileset.tilewidth, tileset.tileheight)
        return (
            tile.width or tile.imagewidth or width or self.grid[0],
            tile.height or tile.imageheight or height or self.grid[1],
        )

    def on_tile_layer(self) -> list[Outline] | None:
        """Return what the tile blocks, from the top left of its cell, or None if that is just the cell."""
        width, height = self.grid if self.tileset.tilerendersize == "grid" else self.size
        is_large = width > self.grid[0] or height > self.grid[1]
        offset = self.tileset.tileoffset
        if not (is_large or offset.x or offset.y):
            return None
        return self.outlines((0, self.grid[1] - height, width, height), use_shapes=is_large)

    def outlines(self, box: tuple[float, float, float, float], *, use_shapes: bool) -> list[Outline]:
        """Return the collision shapes, or else the whole image, as drawn into (left, top, width, height)."""
        left, top, width, height = box
        image_width, image_height = self.size
        scale_x, scale_y = width / image_width, height / image_height
        if self.tileset.fillmode == "preserve-aspect-fit":
            scale_x = scale_y = min(scale_x, scale_y)
        # A diagonal flip swaps the sides, and keeps the bottom left corner in place.
        shift = (height - width) / 2 if self.gid & FLIP_DIAGONAL else 0
        center_x = left + width / 2 + shift + self.tileset.tileoffset.x * scale_x
        center_y = top + height / 2 + shift + self.tileset.tileoffset.y * scale_y

        def draw(x: float, y: float) -> Point:
            u, v = (x - image_width / 2) * scale_x, (y - image_height / 2) * scale_y
            if self.gid & FLIP_DIAGONAL:
                u, v = v, u
            return center_x + (-u if self.gid & FLIP_X else u), center_y + (-v if self.gid & FLIP_Y else v)

        shapes = (use_shapes and self.shapes()) or [Outline("rectangle", rectangle(*self.size))]
        return [Outline(shape, [draw(*point) for point in points]) for shape, points in shapes]

    def shapes(self) -> list[Outline]:
        """Return the collision shapes within the image, except points."""
        if self.tile.image and not self.tile.imageheight:
            return []  # they cannot be placed, which the reader reports
        objects = self.tile.objectgroup.objects if self.tile.objectgroup else []
        outlines = (outline_of(each, each.width or 0, each.height or 0).placed_as(each) for each in objects)
        return [outline for outline in outlines if outline.shape != "point"]
