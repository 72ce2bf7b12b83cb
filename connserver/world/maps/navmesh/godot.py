"""Reads a NavigationMesh resource of Godot 4, or the navigation regions and markers of a scene."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Any, Final, NamedTuple

import numpy as np

from connserver.world.maps.contents import MapError
from connserver.world.maps.navmesh.mesh import Mesh, check_counts, listed, read_source, triangulate
from connserver.world.maps.navmesh.surface import Floats
from connserver.world.maps.scene import Marker

MAX_LINES: Final = 500_000
MAX_EDGE_MARGIN: Final = 16
MAX_PATH_PARTS: Final = 16

_EXPORT: Final = "export the scene with ConnServer's Godot addon"

_HEADER: Final = re.compile(r"^[^\S\n]*\[gd_(?:scene|resource)\b(.*)", re.MULTILINE)
_STRING: Final = r'"(?:[^"\\]++|\\.)*+"?'
_LINE: Final = re.compile(rf'[^\S\n]*+(?:;[^\n]*|((?:[^"\n;]++|{_STRING})++))?', re.DOTALL)
"""A string can span lines, and those can look like headings, as in an embedded script."""
_HEADING: Final = re.compile(r"\[(gd_scene|gd_resource|\w+_resource|resource|node|connection|editable)[\s\]]")
_ATTRIBUTE: Final = re.compile(rf"\s(\w++)\s*+=\s*+(?:\w++\(\s*+)?({_STRING})")
_PROPERTY: Final = re.compile(rf'({_STRING}|[^\s="]++)\s*+=\s*+(.*)', re.DOTALL)
_FOLDER: Final = re.compile(r"[^.:\\][^:\\]*")
"""A name that cannot lead out of the scene's directory."""

_SPATIAL_TYPE: Final = re.compile(
    r"(?!NavigationAgent3D)\w+3D|OpenXR\w+|Decal|FogVolume|GridMap|LightmapGI|LightmapProbe|ReflectionProbe"
    r"|RootMotionView|VoxelGI"
)
"""The classes that derive from Node3D. Any other passes no transform on to its children."""
_TRANSFORM_PARTS: Final = ("position", "rotation", "rotation_degrees", "quaternion", "basis", "scale")
"""Godot reads these, but saves only `transform`."""


class _Section(NamedTuple):
    tag: str
    attributes: dict[str, str]
    values: dict[str, str]

    def flag(self, name: str, default: bool) -> bool:
        """Return a boolean property."""
        if (value := self.values.get(name, str(default)).lower()) not in ("true", "false", "1", "0"):
            raise ValueError(f"{name} = {value}")
        return value in ("true", "1")


class _Placement(NamedTuple):
    """A node's global transform, or None if that depends on a node of another file."""

    transform: Floats | None
    is_exact: bool = True


def is_godot(text: str) -> bool:
    """Whether a file is a scene or a resource in Godot's text format, whatever its name."""
    return _HEADER.search(text[:1000]) is not None


def read_godot(text: str, path: Path) -> Mesh:
    """Return the mesh of a resource, or the contents of a scene."""
    try:
        sections = _read_sections(text)
        return _Scene(sections, path).read() if sections[0].tag == "gd_scene" else _read_resource(sections)
    except MapError:
        raise
    except (ValueError, LookupError) as error:
        raise MapError(
            f"it is not valid ({str(error)[:200]}); open it in Godot 4 and save it again"
        ) from None


def _read_resource(sections: list[_Section]) -> Mesh:
    if (kind := sections[0].attributes.get("type")) != "NavigationMesh":
        raise MapError(f"it contains a {kind!r:.40}; save the NavigationMesh of a NavigationRegion3D instead")
    return _read_mesh(sections[-1])


class _Scene:
    """Collects the regions and markers of a scene, and the names of the nodes that it cannot read."""

    def __init__(self, sections: list[_Section], path: Path) -> None:
        self._sections = sections
        self._path = path
        self._resources = {(each.tag, each.attributes.get("id")): each for each in sections}
        self._mesh = Mesh(np.empty((0, 3, 3)), np.empty(0, np.intp))
        self._loaded: dict[str, Floats] = {}
        """The triangles of each mesh before any transform, by the text with which regions refer to it."""
        self._files: dict[str, str] = {}
        """The path in the project for each file that was read."""
        self._regions: list[Floats] = []
        self._triangle_count = 0
        self._shared_layers = -1
        """The bitmask of the navigation layers that all regions have. It starts with all bits set."""
        self._notes: dict[tuple[str, str], list[str]] = {}
        """The names of the nodes that share a warning, by its noun and text."""

    def read(self) -> Mesh:
        mesh = self._mesh
        for node, placement in _nodes(self._sections):
            self._read_node(node, placement)
        if self._regions:
            mesh.triangles = np.concatenate(self._regions)
            mesh.regions = np.repeat(np.arange(len(self._regions)), [len(each) for each in self._regions])
        if not self._shared_layers and len(self._regions) > 1:
            mesh.warnings.append(
                "its regions have no navigation layer in common, but all are loaded as one ground; disable "
                "those that are for other agents"
            )
        mesh.warnings += [f"{listed(noun, names)} {text}" for (noun, text), names in self._notes.items()]
        return mesh

    def _note(self, noun: str, name: str, text: str) -> None:
        self._notes.setdefault((noun, text), []).append(name)

    def _read_node(self, node: _Section, placement: _Placement) -> None:
        kind = node.attributes.get("type")
        name = node.attributes["name"]
        values = node.values
        if "parent" not in node.attributes and "metadata/edge_connection_margin" in values:
            self._mesh.edge_margin = float(values["metadata/edge_connection_margin"])
            if not 0 <= self._mesh.edge_margin <= MAX_EDGE_MARGIN:
                raise MapError(f"its edge connection margin must be from 0 to {MAX_EDGE_MARGIN}; change it")
        if node.attributes.keys() & {"instance", "instance_placeholder"}:
            self._note("instanced scene", name, f"not read, nor any ground or marker inside; {_EXPORT}")
        if kind in ("NavigationRegion3D", "NavigationLink3D") and not node.flag("enabled", True):
            return
        if kind == "NavigationLink3D":
            self._note("link", name, "ignored; use an area that teleports instead")
        if kind == "GridMap" and node.flag("bake_navigation", False):
            self._note("GridMap", name, f"not read; {_EXPORT}")
        is_region = kind == "NavigationRegion3D"
        if is_region and values.get("navigation_mesh", "null") == "null":
            self._note("region", name, "empty; bake the navigation mesh")
        elif is_region or (kind == "Marker3D" and "metadata/type" in values):
            if placement.transform is None:
                raise MapError(f"the node {name!r:.80} is inside an instanced scene; {_EXPORT}")
            if not placement.is_exact:
                self._note("node", name, f"misplaced, because only `transform` is read; {_EXPORT}")
            if is_region:
                self._add_region(node, placement.transform)
            else:
                self._mesh.markers.append(_marker(node, placement.transform))

    def _add_region(self, node: _Section, transform: Floats) -> None:
        name = node.attributes["name"]
        reference = node.values["navigation_mesh"]
        if reference not in self._loaded:
            tag = "ext_resource" if reference.startswith("Ext") else "sub_resource"
            resource = self._resources[tag, reference.split('"')[1]]
            part = _read_mesh(resource) if tag == "sub_resource" else self._read_file(resource, name)
            self._loaded[reference] = part.triangles
            self._mesh.warnings += [f"in the region {name!r:.80}, {warning}" for warning in part.warnings]
        if not len(triangles := self._loaded[reference]):
            self._note("region", name, "empty; bake the navigation mesh")
            return
        self._triangle_count += len(triangles)
        check_counts(0, self._triangle_count)
        if node.flag("use_edge_connections", True):
            self._mesh.joinable.append(len(self._regions))
        self._shared_layers &= int(node.values.get("navigation_layers", "1"))
        self._mesh.region_names.append(name)
        self._regions.append(triangles @ transform[:3, :3].T + transform[:3, 3])

    def _read_file(self, resource: _Section, region: str) -> Mesh:
        """Return the mesh in a copy of one of the project's files."""
        original = resource.attributes["path"]
        path = _find_copy(original, self._path)
        if not path.is_file():
            alternative = ", or copy that file next to it" if path.suffix == ".tres" else ""  # else binary
            raise MapError(f"its navigation mesh is in {path.name}; {_EXPORT}{alternative}")
        try:
            sections = _read_sections(read_source(path))
            mesh = _read_resource(sections)
        except MapError as error:
            raise MapError(f"its navigation mesh is in {path.name}, but {error}") from None
        ids = {each.attributes["uid"] for each in (resource, sections[0]) if "uid" in each.attributes}
        if len(ids) > 1 or self._files.setdefault(str(path).lower(), original) != original:
            self._note("region", region, f"read from a {path.name} that may be another one; {_EXPORT}")
        return mesh


def _find_copy(original: str, scene: Path) -> Path:
    """Return the file in or below a scene's directory that shares the longest ending with a project path."""
    *folders, name = original.split("/")[-MAX_PATH_PARTS:]
    path = scene.with_name(name)
    ending = Path(name)
    for folder in takewhile(_FOLDER.fullmatch, reversed(folders)):
        ending = folder / ending
        with suppress(OSError):  # such as a name that is too long
            if (scene.parent / ending).is_file():
                path = scene.parent / ending
    return path


def _read_sections(text: str) -> list[_Section]:
    if not ((header := _HEADER.search(text[:1000])) and re.search(r"format\s*=\s*[3-9]", header[1])):
        raise MapError(f"it is not in the text format of Godot 4; {_EXPORT}")
    if text.count("\n") > MAX_LINES:
        raise MapError(f"it has more than {MAX_LINES} lines; {_EXPORT}")
    # Each section is (tag, attributes, the lines of each property). `value` is the latest of those lists.
    sections: list[tuple[str, dict[str, str], dict[str, list[str]]]] = []
    value: list[str] = []
    for line in filter(None, _LINE.findall(text, header.start())):
        if heading := _HEADING.match(line):
            attributes = {name: quoted[1:-1] for name, quoted in _ATTRIBUTE.findall(line)}
            sections.append((heading[1], attributes, {}))
            value = []
        elif assignment := _PROPERTY.match(line):
            value = sections[-1][2][assignment[1].strip('"')] = [assignment[2]]
        else:  # an array or a dictionary can span lines
            value.append(line)
    return [
        _Section(tag, attributes, {name: " ".join(lines).strip() for name, lines in values.items()})
        for tag, attributes, values in sections
    ]


def _nodes(sections: list[_Section]) -> Iterator[tuple[_Section, _Placement]]:
    """Yield each node with its placement."""
    placements: dict[str, _Placement] = {}
    for node in (section for section in sections if section.tag == "node"):
        local = np.identity(4)
        parent = node.attributes.get("parent")
        name = node.attributes["name"]
        placement = _Placement(local)
        if _SPATIAL_TYPE.fullmatch(node.attributes.get("type", "Node3D")):
            if node.values.get("transform", "").startswith("Transform3D"):
                numbers = _numbers(node.values["transform"])
                local[:3, :3] = np.reshape(numbers[:9], (3, 3))
                local[:3, 3] = numbers[9:]
            is_exact = node.values.keys().isdisjoint(_TRANSFORM_PARTS)
            placement = _Placement(local, is_exact)
            if parent and not node.flag("top_level", False):
                outer, is_outer_exact = placements.get(parent, _Placement(None))
                placement = _Placement(None if outer is None else outer @ local, is_exact and is_outer_exact)
        placements[f"{parent}/{name}".removeprefix("./") if parent else "."] = placement
        yield node, placement


def _read_mesh(resource: _Section) -> Mesh:
    polygons = resource.values.get("polygons", "[]")
    check_counts(0, polygons.count(",") // 3)
    lists = re.findall(r"Int32Array\s*\(([^()]*)\)", polygons)
    is_whole = polygons.count("[") == polygons.count("]") and polygons.count("(") == polygons.count(")")
    if not is_whole or (not lists and re.search(r"\d,", polygons)):
        raise ValueError("its polygons are incomplete")
    corners = ([*map(int, each.split(","))] for each in lists)
    return triangulate(_numbers(resource.values.get("vertices", "")), corners)


def _numbers(value: str) -> list[float]:
    """Return the arguments of a value such as `Vector2(1, 2)`."""
    check_counts(value.count(",") // 3, 0)
    if value and not value.endswith(")"):
        raise ValueError(f"{value[:40]!r} is incomplete")
    return [float(number) for number in value[:-1].partition("(")[2].split(",") if number.strip()]


def _marker(node: _Section, transform: Floats) -> Marker:
    """Convert a node's metadata. Values other than strings, numbers and booleans are skipped."""
    options: dict[str, Any] = {}
    for key, value in node.values.items():
        if key.startswith("metadata/") and re.match(r'&?"|[-\d]|true|false', value):
            with suppress(ValueError):
                options[key.removeprefix("metadata/")] = json.loads(value.removeprefix("&"), strict=False)
    size = _numbers(node.values.get("metadata/size", "Vector2(0, 0)"))
    kind = options.pop("type", None)
    name = options.get("name", "")
    if not (isinstance(kind, str) and isinstance(name, str) and len(size) in (2, 3) and min(size) >= 0):
        raise MapError(
            f"the marker {node.attributes['name']!r:.80} has invalid metadata; make `type` and `name` "
            "strings, and `size` a positive Vector2 or Vector3"
        )
    options |= {"at": tuple(transform[:3, 3].tolist()), "size": tuple(size)}
    return Marker(kind, **options)
