"""Gradient (Perlin) noise that is equal on every machine.

It uses only integer hashes and the basic operations of IEEE 754, which every platform rounds alike. Games'
untouched chunks must keep matching their stored neighbors, so its values can never change.
"""

from __future__ import annotations

from math import floor
from typing import Any, Final

from connserver.world.maps.contents import CHUNK_TILES

CONTRAST: Final = 0.9
"""Spreads the values over the whole range, at the price of clipping about one in a thousand."""

_MASK: Final = 0xFFFFFFFF


def noise_at(seed: int, scale: float, x: float, y: float) -> float:
    """Return the noise at a point, from 0 to 1."""
    u, v = _on_lattice(seed, scale, x, y)
    value: float = _blend(seed, u, v, floor(u), floor(v))
    return min(max(value, 0.0), 1.0)


def noise_of_chunk(seed: int, scale: float, left: int, top: int) -> list[float]:
    """Return `noise_at` for the tiles of a chunk, row by row."""
    import numpy as np

    steps = np.arange(CHUNK_TILES)
    u, v = _on_lattice(seed, scale, left + steps, top + steps[:, None])
    square = _blend(seed, u, v, np.floor(u).astype(np.int64), np.floor(v).astype(np.int64))
    values: list[float] = square.clip(0.0, 1.0).ravel().tolist()
    return values


# These take numbers or arrays. No product exceeds 63 bits, so both give the same results.


def _on_lattice(seed: int, scale: float, x: Any, y: Any) -> tuple[Any, Any]:
    """The noise is 0.5 at each lattice point, so the lattice is shifted off the tiles."""
    return x / scale + (0.25 + (seed >> 32 & 255) / 512), y / scale + (0.25 + (seed >> 40 & 255) / 512)


def _blend(seed: int, u: Any, v: Any, column: Any, row: Any) -> Any:
    dx, dy = u - column, v - row
    across, down = dx * dx * (3 - 2 * dx), dy * dy * (3 - 2 * dy)
    left, right = _hash(column + (seed & _MASK)) + row, _hash(column + 1 + (seed & _MASK)) + row
    upper = _slope(left, dx, dy) * (1 - across) + _slope(right, dx - 1, dy) * across
    lower = _slope(left + 1, dx, dy - 1) * (1 - across) + _slope(right + 1, dx - 1, dy - 1) * across
    return 0.5 + CONTRAST * (upper * (1 - down) + lower * down)


def _slope(corner: Any, dx: Any, dy: Any) -> Any:
    bits = _hash(corner)
    return ((bits >> 16) / 32767.5 - 1) * dx + ((bits & 0xFFFF) / 32767.5 - 1) * dy


def _hash(number: Any) -> Any:
    number = number & _MASK
    number = (number ^ number >> 16) * 0x45D9F3B & _MASK
    number = (number ^ number >> 16) * 0x45D9F3B & _MASK
    return number ^ number >> 16
