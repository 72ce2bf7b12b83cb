"""Navigation meshes for tests, as OBJ files whose polygons share no vertices."""

from connserver.world import Marker, TileMap


def quad(left, top, right, bottom, y=0, right_y=None):
    """A rectangle in x and z, which can rise towards +x."""
    right_y = y if right_y is None else right_y
    return [(left, y, top), (right, right_y, top), (right, right_y, bottom), (left, y, bottom)]


def obj_text(*polygons):
    lines = []
    for polygon in polygons:
        lines += [f"v {x:.5f} {y:.5f} {z:.5f}" for x, y, z in polygon]
        lines.append(" ".join(["f", *map(str, range(-len(polygon), 0))]))
    return "\n".join(lines)


def load_mesh(folder, *polygons, start=(1, 0, 1), markers=(), **options):
    path = folder / "level.obj"
    path.write_text(obj_text(*polygons))
    return TileMap.load(path, markers=[Marker("start", start), *markers], **options)
