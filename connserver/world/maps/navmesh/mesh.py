"""What the readers of mesh files have in common. Their errors don't name the file."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Final

import numpy as np

from connserver.util.text_file import decode_text
from connserver.world.maps.contents import MAX_FILE_BYTES, MapError
from connserver.world.maps.navmesh.surface import Floats, Indexes, normals
from connserver.world.maps.scene import Marker

MAX_TRIANGLES: Final = 100_000
MAX_VERTICES: Final = 3 * MAX_TRIANGLES
EDGE_MARGIN: Final = 0.25
"""Godot's default for how far apart the edges of two regions can be."""
MAX_LISTED: Final = 5


@dataclass(slots=True)
class Mesh:
    """Triangles by number, corner and scene axis, with the file's markers and warnings about it.

    `regions` has the index of each triangle's region in a scene, or else -1. The `joinable` ones are
    connected across gaps of up to `edge_margin`.
    """

    triangles: Floats
    regions: Indexes
    region_names: list[str] = field(default_factory=list)
    joinable: list[int] = field(default_factory=list)
    edge_margin: float = EDGE_MARGIN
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
        data = path.read_bytes()
    except OSError as error:
        raise MapError(f"it cannot be read ({error.strerror}); check its permissions") from None
    return decode_text(data, errors="replace")  # exporters write names and comments in any code page


def listed(noun: str, names: Sequence[str]) -> str:
    """Return the start of a sentence about some nodes, such as "the links 'A', 'B' are"."""
    names = list(dict.fromkeys(names))
    shown = ", ".join(f"{name!r:.80}" for name in names[:MAX_LISTED])
    rest = f" and {len(names) - MAX_LISTED} more" if len(names) > MAX_LISTED else ""
    return f"the {noun}s {shown}{rest} are" if len(names) > 1 else f"the {noun} {shown} is"


def check_counts(vertices: int, triangles: int) -> None:
    """Raise `MapError` if a mesh is too large."""
    if vertices > MAX_VERTICES or triangles > MAX_TRIANGLES:
        raise MapError(
            f"it has more than {MAX_TRIANGLES} triangles or {MAX_VERTICES} vertices; bake it with less "
            "detail, or split it into several maps"
        )


def triangulate(coordinates: Sequence[float], polygons: Iterable[Sequence[int]]) -> Mesh:
    """Return the triangles of convex polygons, whose corners are indexes of vertices."""
    vertices = np.array(coordinates, np.float64).reshape(-1, 3)
    corners: list[tuple[int, int, int, int]] = []
    for number, polygon in enumerate(polygons, 1):
        check_counts(len(vertices), len(corners) + len(polygon) - 2)
        if len(polygon) < 3 or min(polygon) < 0 or max(polygon) >= len(vertices):
            raise MapError(f"its polygon {number} lacks a vertex; export the mesh again")
        corners += [(number, polygon[0], *edge) for edge in pairwise(polygon[1:])]
    table = np.array(corners, np.intp).reshape(-1, 4)
    mesh = Mesh(vertices[table[:, 1:]], np.full(len(table), -1))
    with np.errstate(all="ignore"):  # the builder refuses coordinates that are not finite
        windings = normals(mesh.triangles)[:, 1]
    if len(concave := np.intersect1d(table[windings > 0.01, 0], table[windings < -0.01, 0])):
        mesh.warnings.append(
            f"its polygon {concave[0]} is concave, so ground is added in its notch; export it as triangles"
        )
    return mesh
