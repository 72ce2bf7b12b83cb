"""Reads a NavigationMesh resource of Godot 4, or the navigation regions and markers of a scene."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

import numpy as np

from connserver.world.maps.contents import MapError
from connserver.world.maps.navmesh.mesh import Mesh, check_counts, read_source, triangulate
from connserver.world.maps.navmesh.surface import Floats
from connserver.world.maps.scene import Marker

MAX_LINES: Final = 500_000

_STRING: Final = r'"(?:[^"\\]++|\\.)*+"?'
_LINE: Final = re.compile(rf';[^\n]*|(?:[^"\n]++|{_STRING})++', re.DOTALL)
"""A string can span lines, and those can look like headings, as in an embedded script."""
_ATTRIBUTE: Final = re.compile(rf" (\w+)=({_STRING})")


class _Section(NamedTuple):
    tag: str
    attributes: dict[str, str]
    values: dict[str, str]


def read_godot(path: Path) -> Mesh:
    """Return the mesh of a .tres file, or the contents of a .tscn file."""
    try:
        return _read_scene(path) if path.suffix.lower() == ".tscn" else Mesh(_read_resource(path))
    except MapError:
        raise
    except (ValueError, LookupError) as error:
        raise MapError(
            f"it is not valid ({str(error)[:200]}); open it in Godot 4 and save it again"
        ) from None


def _read_resource(path: Path) -> Floats:
    sections = _read_sections(path)
    if (kind := sections[0].attributes.get("type")) != "NavigationMesh":
        raise MapError(f"it contains a {kind!r:.40}; save the NavigationMesh of a NavigationRegion3D instead")
    return _triangles(sections[-1])


def _read_scene(path: Path) -> Mesh:
    sections, mesh = _read_sections(path), Mesh(np.empty((0, 3, 3)))
    resources = {(each.tag, each.attributes.get("id")): each for each in sections}
    for node, transform in _nodes(sections):
        kind, name = node.attributes.get("type"), node.attributes["name"]
        is_region = kind == "NavigationRegion3D" and "navigation_mesh" in node.values
        if node.values.get("enabled") == "false":
            continue
        if kind == "NavigationLink3D":
            mesh.warnings.append(f"the link {name!r:.80} is ignored; use an area that teleports instead")
        if not (is_region or (kind == "Marker3D" and "metadata/type" in node.values)):
            continue
        if transform is None:
            raise MapError(f"the node {name!r:.80} is inside an instanced scene; move it out of that")
        if is_region:
            reference = node.values["navigation_mesh"]
            tag = "ext_resource" if reference.startswith("Ext") else "sub_resource"
            triangles = _resolve(resources[tag, reference.split('"')[1]], path)
            check_counts(0, len(mesh.triangles) + len(triangles))
            mesh.triangles = np.concatenate(
                (mesh.triangles, triangles @ transform[:3, :3].T + transform[:3, 3])
            )
        else:
            mesh.markers.append(_marker(node, transform))
    return mesh


def _read_sections(path: Path) -> list[_Section]:
    text = read_source(path)
    if not re.search(r"^\[gd_(scene|resource) .*format=[3-9]", text[:1000], re.MULTILINE):
        raise MapError("it is not in the text format of Godot 4; save it there as .tres or .tscn")
    if text.count("\n") > MAX_LINES:
        raise MapError(f"it has more than {MAX_LINES} lines; save the navigation mesh alone, as .tres")
    sections: list[_Section] = []
    for line in _LINE.findall(text):
        if heading := re.match(r"\[(\w+)[ \]]", line):
            attributes = {name: value[1:-1] for name, value in _ATTRIBUTE.findall(line)}
            sections.append(_Section(heading[1], attributes, {}))
        elif sections:
            name, _, value = line.partition(" = ")
            sections[-1].values[name] = value
    return sections


def _nodes(sections: list[_Section]) -> Iterator[tuple[_Section, Floats | None]]:
    """Yield each node with its global transform, or None if that depends on a node of another file."""
    transforms: dict[str, Floats | None] = {}
    for node in (section for section in sections if section.tag == "node"):
        local, parent, name = np.identity(4), node.attributes.get("parent"), node.attributes["name"]
        if node.values.get("transform", "").startswith("Transform3D"):
            numbers = _numbers(node.values["transform"])
            local[:3, :3], local[:3, 3] = np.reshape(numbers[:9], (3, 3)), numbers[9:]
        transform: Floats | None = local
        if parent and node.attributes.get("type") != "Node" and node.values.get("top_level") != "true":
            transform = None if (outer := transforms.get(parent)) is None else outer @ local
        transforms[f"{parent}/{name}".removeprefix("./") if parent else "."] = transform
        yield node, transform


def _resolve(resource: _Section, scene: Path) -> Floats:
    """Return the triangles of an embedded mesh, or of one in a file beside the scene."""
    if resource.tag == "sub_resource":
        return _triangles(resource)
    path = scene.with_name(resource.attributes["path"].rpartition("/")[2])
    if not path.is_file():
        raise MapError(f"its navigation mesh is in {path.name}; copy that file next to the scene")
    try:
        return _read_resource(path)
    except MapError as error:
        raise MapError(f"its navigation mesh is in {path.name}, but {error}") from None


def _triangles(resource: _Section) -> Floats:
    polygons = resource.values.get("polygons", "")
    check_counts(0, polygons.count(",") // 3)
    corners = ([*map(int, each[1].split(","))] for each in re.finditer(r"Int32Array\(([^()]*)\)", polygons))
    return triangulate(_numbers(resource.values.get("vertices", "")), corners)


def _numbers(value: str) -> list[float]:
    """Return the arguments of a value such as `Vector2(1, 2)`."""
    check_counts(value.count(",") // 3, 0)
    return [float(number) for number in value.partition("(")[2].rstrip(") ").split(",") if number]


def _marker(node: _Section, transform: Floats) -> Marker:
    """Convert a node's metadata. Values other than strings, numbers and booleans are skipped."""
    options: dict[str, Any] = {}
    for key, value in node.values.items():
        if key.startswith("metadata/") and re.match(r'&?"|[-\d]|true|false', value):
            with suppress(ValueError):
                options[key.removeprefix("metadata/")] = json.loads(value.removeprefix("&"), strict=False)
    size = _numbers(node.values.get("metadata/size", "Vector2(0, 0)"))
    kind, name = options.pop("type", None), options.get("name", "")
    if not (isinstance(kind, str) and isinstance(name, str) and len(size) == 2 and min(size) >= 0):
        raise MapError(
            f"the marker {node.attributes['name']!r:.80} has invalid metadata; make `type` and `name` "
            "strings, and `size` a positive Vector2"
        )
    options |= {"at": tuple(transform[:3, 3].tolist()), "size": tuple(size)}
    return Marker(kind, **options)
