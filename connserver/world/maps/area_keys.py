"""The stored form of the areas that an entity is in, which stays valid when the map is edited.

Tiled's object IDs can be missing, repeated after a merge, or renumbered. An area's key is therefore
`LABEL@BOUNDS`: checksums of its type and name, and of its bounding box. Each key is stored after the object's
ID. The IDs are used only if a stored value has no keys.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from math import hypot
from zlib import crc32

from connserver.world.maps.objects import MapObject, is_area


class AreaKeys:
    """Converts between the areas of one map and the field `area_ids` of an entity."""

    def __init__(self, objects: Iterable[MapObject]) -> None:
        self._keys: dict[MapObject, str] = {}
        self._by_label: dict[str, list[MapObject]] = {}
        self._by_id: dict[int, list[MapObject]] = {}
        counts = Counter[str]()
        for area in filter(is_area, objects):
            label = _checksum(area.type, area.name)
            key = f"{label}@{_checksum(area.x, area.y, area.width, area.height)}"
            counts[key] += 1
            self._keys[area] = f"{key}+{counts[key]}" if counts[key] > 1 else key
            self._by_label.setdefault(label, []).append(area)
            self._by_id.setdefault(area.id, []).append(area)
        self._by_key = {key: area for area, key in self._keys.items()}

    def pack(self, areas: Iterable[MapObject]) -> str:
        """Return the stored form of some areas."""
        return " ".join([f"{area.id} {self._keys[area]}" for area in areas])

    def unpack(self, stored: str, x: float, y: float) -> list[MapObject]:
        """Return the areas of an entity at (x, y), except those that the map no longer has."""
        words = stored.split()
        keys = [word for word in words if "@" in word]
        areas = [self._by_key[key] for key in keys if key in self._by_key]
        for word in keys or words:
            if word in self._by_key:
                continue
            if keys:  # the area was moved, resized or deleted
                candidates = self._by_label.get(word.partition("@")[0], [])
                if len(candidates) != 1 or not candidates[0].name:
                    candidates = [area for area in candidates if area.contains(x, y)]
            else:
                candidates = self._by_id.get(int(word), [])
            if candidates := [area for area in candidates if area not in areas]:
                areas.append(min(candidates, key=lambda area: _distance(area, x, y)))
        return areas


def _checksum(*values: object) -> str:
    return f"{crc32(ascii(values).encode()):x}"


def _distance(area: MapObject, x: float, y: float) -> float:
    """Return the distance from a point to an area's bounding box, or -1 if the area contains it."""
    if area.contains(x, y):
        return -1
    return hypot(max(area.x - x, 0, x - area.x - area.width), max(area.y - y, 0, y - area.y - area.height))
