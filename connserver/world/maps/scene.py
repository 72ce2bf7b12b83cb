"""How a map relates to the 3D scene that its navigation mesh is from. In a scene, y is up."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from math import isfinite
from types import MappingProxyType
from typing import Final

from connserver.world.maps.names import CaselessDict
from connserver.world.maps.objects import Properties, Property

ScenePoint = tuple[float, float, float]

RESOLUTIONS: Final = (1, 2, 4)
"""Their tile borders are at whole hundredths of a unit, so rounding a position never changes its tile."""
HEIGHT_STEPS: Final = 100
"""An ID in the first layer is a height above the origin, in this many steps per unit. 0 is no ground."""
FLOOR_LAYERS: Final = ("height", "walls")
"""The layers of a 3D map. Each further floor repeats them, as `height 2` and so on."""


@dataclass(frozen=True, slots=True)
class Scene:
    """`origin` is the scene position of the map's corner at height 0, and `resolution` is tiles per unit."""

    origin: tuple[int, int, int]
    resolution: int
    eye_height: float


class Marker:
    """A start point, spawn point or area of a [3D map](../3d.md), `at` a scene position `(x, y, z)`.

    It becomes a `MapObject` with this `type`, `name` and `properties`. With a `size` along x and z, it is a
    rectangular area around the position, on its floor. A size `(x, y, z)` is a box, which can cover several
    floors.

    Example:

        from connserver.world import Marker

        markers = [
            Marker("start", (0, 1.5, -4)),
            Marker("wolf", (12, 3, 8), hp=50),
            Marker("door", (-6, 0, 2), size=(2, 1), name="cellar"),
        ]
    """

    def __init__(
        self,
        type: str,
        /,
        at: ScenePoint,
        *,
        size: tuple[float, float] | ScenePoint = (0, 0),
        name: str = "",
        **properties: Property,
    ) -> None:
        if not (are_numbers(at, 3) and (are_numbers(size, 2) or are_numbers(size, 3)) and min(size) >= 0):
            raise ValueError(
                f"the marker {name or type!r:.80} needs a position (x, y, z) and a size (x, z) or "
                f"(x, y, z) that is not negative, not {at!r:.80} and {size!r:.80}"
            )
        self.type = type
        self.at = at
        self.size = size
        self.name = name
        self.properties: Properties = MappingProxyType(CaselessDict(properties))


def are_numbers(values: object, count: int) -> bool:
    """Whether a user's argument is a sequence of this many finite numbers."""
    return (
        isinstance(values, Sequence)
        and len(values) == count
        and all(isinstance(value, (int, float)) and isfinite(value) for value in values)
    )
