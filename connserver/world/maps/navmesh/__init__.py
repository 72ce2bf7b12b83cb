"""Turns a navigation mesh into walkable tiles with heights.

`godot` and `obj` read files into a `mesh`. `surface` finds the tiles that its triangles touch, `raster`
chooses the walkable ones, and `reader` builds the map. scripts/bench/navmesh.py compares it with Godot.
"""

from connserver.world.maps.navmesh.reader import MeshOptions, read_navmesh

__all__ = ["MeshOptions", "read_navmesh"]
