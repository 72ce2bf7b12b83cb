"""Reads the vertices and faces of a Wavefront OBJ file."""

from __future__ import annotations

import re
from typing import Final

from connserver.world.maps.contents import MapError
from connserver.world.maps.navmesh.mesh import MAX_VERTICES, Mesh, check_counts, triangulate

_STATEMENT: Final = re.compile(r"^\ufeff*[^\S\n]*([vf])[^\S\n]((?:\\\n|[^\n#])*+)", re.MULTILINE)
"""A vertex or a face. In concatenated files, any line can begin with a byte order mark."""


def read_obj(text: str) -> Mesh:
    """Return the faces of all objects and groups, whichever way they are wound."""
    triangles = 0
    coordinates: list[float] = []
    faces: list[list[int]] = []
    for statement in _STATEMENT.finditer(text):
        # C# writes decimal commas in many locales, and Unicode's minus sign in some.
        arguments = statement[2].replace(",", ".").replace("\N{MINUS SIGN}", "-")
        words = arguments.replace("\\\n", " ").split(maxsplit=MAX_VERTICES)
        vertices = len(coordinates) // 3
        triangles += max(1, len(words) - 2) if statement[1] == "f" else 0
        check_counts(vertices, triangles)
        try:
            if statement[1] == "v":
                x, y, z = map(float, words[:3])
                coordinates += x, y, z
            else:
                indexes = [int(word.partition("/")[0]) for word in words]
                faces.append([vertices + index if index < 0 else index - 1 for index in indexes])
        except ValueError:
            line = text.count("\n", 0, statement.start()) + 1
            raise MapError(
                f"line {line} is not valid ({statement[0]!r:.80}); export the mesh again"
            ) from None
    return triangulate(coordinates, faces)
