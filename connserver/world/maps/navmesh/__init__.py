"""Turns a navigation mesh into walkable tiles with heights.

`godot` and `obj` read files into a `mesh`. `surface` finds the tiles that its triangles touch, and `gaps`
where its regions nearly meet. `raster` chooses the walkable tiles, or `stacks` if floors overlap. `reader`
builds the map, with `areas` for its markers and `losses` for its warnings.

scripts/bench/navmesh.py compares the result with Godot.
"""

from connserver.world.maps.navmesh.reader import MeshOptions, read_navmesh

__all__ = ["MeshOptions", "read_navmesh"]
