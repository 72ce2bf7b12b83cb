"""Navigation meshes for tests, as OBJ files whose polygons share no vertices."""

from math import cos, sin

from connserver.world import Marker, TileMap


def quad(left, top, right, bottom, y=0, right_y=None):
    """A rectangle in x and z, which can rise towards +x."""
    right_y = y if right_y is None else right_y
    return [(left, y, top), (right, right_y, top), (right, right_y, bottom), (left, y, bottom)]


BRIDGE = (
    quad(0, 0, 20, 10),  # a yard
    [(0, 0, 10), (4, 0, 10), (4, 3, 20), (0, 3, 20)],  # a ramp out of it
    quad(0, 20, 12, 24, 3),  # a landing
    quad(8, 2, 12, 20, 3),  # a bridge back over the yard
)

HOUSE = (
    quad(0, 0, 20, 10),
    quad(20, 0, 26, 2, 0, 3),  # stairs
    quad(26, 0, 28, 10, 3),
    quad(11, 6, 26, 10, 3),
    quad(11, 0, 18, 6, 3),
    quad(9, 8, 11, 10, 3),  # the door in an upstairs wall from x = 9 to 11
    quad(0, 0, 9, 10, 3),
)


def turned(points, angle):
    return [(x * cos(angle) - z * sin(angle), y, x * sin(angle) + z * cos(angle)) for x, y, z in points]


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
