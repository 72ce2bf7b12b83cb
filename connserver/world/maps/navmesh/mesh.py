"""What the readers of mesh files have in common. Their errors don't name the file."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Final

import numpy as np

from connserver.world.maps.contents import MAX_FILE_BYTES, MapError
from connserver.world.maps.navmesh.surface import Floats
from connserver.world.maps.scene import Marker

MAX_TRIANGLES: Final = 100_000
MAX_VERTICES: Final = 3 * MAX_TRIANGLES


@dataclass(slots=True)
class Mesh:
    """Triangles by number, corner and scene axis, with the file's markers and warnings about it."""

    triangles: Floats
    markers: list[Marker] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def read_source(path: Path) -> str:
    """Return the text of a file, with any line endings as newlines."""
    try:
        if not path.is_file():
            raise MapError(
                "there is no such file; keep it inside the plugin's directory, because only that is copied "
                "to the workers, and give its path relative to the code: Path(__file__).with_name(...)"
            )
        if (size := path.stat().st_size) > MAX_FILE_BYTES:
            raise MapError(
                f"it has {size} bytes, and at most {MAX_FILE_BYTES} are allowed; save the mesh alone"
            )
        return path.read_text("utf-8-sig", "replace")
    except OSError as error:
        raise MapError(f"it cannot be read ({error.strerror}); check its permissions") from None


def check_counts(vertices: int, triangles: int) -> None:
    """Raise `MapError` if a mesh is too large."""
    if vertices > MAX_VERTICES or triangles > MAX_TRIANGLES:
        raise MapError(
            f"it has more than {MAX_TRIANGLES} triangles or {MAX_VERTICES} vertices; bake it with less "
            "detail, or split it into several maps"
        )


def triangulate(coordinates: Sequence[float], polygons: Iterable[Sequence[int]]) -> Floats:
    """Return the triangles of convex polygons, whose corners are indexes of vertices."""
    vertices = np.array(coordinates, np.float64).reshape(-1, 3)
    corners: list[tuple[int, int, int]] = []
    for number, polygon in enumerate(polygons, 1):
        check_counts(len(vertices), len(corners) + len(polygon) - 2)
        if len(polygon) < 3 or min(polygon) < 0 or max(polygon) >= len(vertices):
            raise MapError(f"its polygon {number} lacks a vertex; export the mesh again")
        corners += [(polygon[0], *edge) for edge in pairwise(polygon[1:])]
    return vertices[np.array(corners, np.intp).reshape(-1, 3)]
