"""Counts the entities and stored tiles that new maps remove, leave behind or read differently."""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from functools import cache, cached_property
from typing import Any

from msgspec import DecodeError

from connserver.cluster.findings import Finding
from connserver.world.maps.chunks import CHUNK_TILES, read_changes, read_ground
from connserver.world.places import split_place
from connserver.world.stored_chunk import chunk_kind
from partition.declared.world_table import WorldKind
from partition.features.worlds.layout import place_of
from partition.features.worlds.spawn_points import chunk_of_point
from partition.versions.impact.census import Census
from partition.versions.impact.outline import (
    MapOutline,
    Outline,
    TilesOutline,
    WorldOutline,
    chunk_name,
    generate_points,
    has_changed,
    lasting_fields,
)


class MapChanges:
    """Compares the maps of the world `name`. `running` is None if it is not attached now.

    A map's `stored` name is its first one, under which its data stays after a rename.
    """

    def __init__(
        self, name: str, running: WorldKind | None, old: Outline, new: Outline, census: Census
    ) -> None:
        self._name = name
        self._running = running
        self._old = old.worlds.get(name, WorldOutline({}, []))
        self._new = new.worlds[name]
        self._regenerated = new.regenerated
        self._census = census
        self._generate = cache(generate_points)

    def _label(self, stored: str) -> str:
        outline = self._new.maps.get(stored) or self._old.maps.get(stored)
        return f"the map {outline.name if outline else stored} in world {self._name}"

    @cached_property
    def _objects_by_map(self) -> Counter[str]:
        """The number of entities and stored chunks, without avatars."""
        read = self._census.read
        counts = Counter(_map_of(each.get("zone", "")) for kind in self._new.kinds for each in read(kind))
        counts.update(split_place(chunk["place"])[0] for chunk in read(chunk_kind(self._name)))
        return counts

    # --- spawn points ---

    def removed_entities(self) -> Iterator[Finding]:
        """Count the entities whose spawn points are gone. Deleting a changed entity needs consent."""
        for stored, new in self._new.maps.items():
            for kind in self._kinds_at_risk(stored, new):
                holds_data = list(self._without_point(stored, kind))
                changed = holds_data.count(True)
                text = f"Removing or moving spawn points of {self._label(stored)} deletes {{}}"
                noun = f"{kind} object"
                yield Finding("map", "note", f"{text}.", noun, len(holds_data) - changed)
                # Of a generated map, only a sample of the chunks has been generated again.
                is_partial = new.spawn_points is None and changed > 0
                text += " and the data stored there."
                yield Finding("map", "deletion", text, noun, changed, is_partial=is_partial)

    def _kinds_at_risk(self, stored: str, new: MapOutline) -> list[str]:
        old = self._old.maps.get(stored)
        if new.spawn_points is None:
            prefixes = f"{self._name}:{stored}/", f"{self._name}:{stored}:"
            return self._new.kinds if any(name.startswith(prefixes) for name in self._regenerated) else []
        if old is None or old.spawn_points is None:
            return self._new.kinds
        at_risk = {point.partition("@")[0] for point in old.spawn_points - new.spawn_points}
        return [kind for kind in self._new.kinds if kind in at_risk or kind not in self._old.kinds]

    def _without_point(self, stored: str, kind: str) -> Iterator[bool]:
        """Yield, for each entity that loses its spawn point, whether it holds data."""
        running = self._running
        points = self._new.maps[stored].spawn_points
        declared = None
        fixed_points = {}
        if running is not None:
            declared = next((each for each in running.kinds if each.kind.name == kind), None)
            fixed_points = {each.name: each for each in running.spawn_points.get(stored, ())}
        defaults = lasting_fields(declared) if declared else {}
        regenerated = self._unstored_chunks if points is None else {}
        for fields in self._census.read(kind, f"#{kind}@"):
            zone, _, point = fields.get("spawn_point", "").rpartition("#")
            if _map_of(zone) != stored:
                continue
            place = place_of(zone)
            key = chunk_of_point(point)
            kept = regenerated.get(chunk_name(self._name, place, *key), points)
            if kept is None or point in kept:
                continue
            if running is None or declared is None or stored not in self._old.maps:
                yield True  # its initial values are unknown, so it may hold data
                continue
            running_points = self._generate(running, place, key) or fixed_points
            former = running_points.get(point)
            if former is None:
                continue  # an earlier change has already doomed the entity
            initial = {name: former.fields.get(name, value) for name, value in defaults.items()}
            yield has_changed(fields, initial)

    @cached_property
    def _unstored_chunks(self) -> dict[str, frozenset[str]]:
        """The regenerated chunks, without those that are stored and therefore keep their points."""
        chunks = dict(self._regenerated)
        for chunk in self._census.read(chunk_kind(self._name)):
            if chunk.get("ground"):
                chunks.pop(chunk_name(self._name, chunk["place"], chunk["x"], chunk["y"]), None)
        return chunks

    # --- removed maps ---

    def orphans(self) -> Iterator[Finding]:
        """Count the entities and chunks of the maps that are removed."""
        removed = self._old.maps.keys() - self._new.maps.keys()
        if self._running is not None and not removed:
            return
        counts = self._objects_by_map
        if not removed:  # a detached world returns, and its objects tell which maps it has had
            removed = counts.keys() - {"", *self._new.maps}
        for stored in removed:
            text = self._describe_orphans(stored)
            yield Finding("map", "note", text, "object", counts[stored])

    def _describe_orphans(self, stored: str) -> str:
        hides = "hides {} (entities and chunks of tiles)"
        name = self._old.maps[stored].name if stored in self._old.maps else stored
        successor = next((first for first, new in self._new.maps.items() if new.name == name), None)
        if successor is None:
            return (
                f"Removing {self._label(stored)} {hides} until it returns. "
                f'If you renamed it, add world.migrate(maps={{"{stored}": "NEW NAME"}}).'
            )
        if name != stored:
            return (
                f'This version lacks world.migrate(maps={{"{stored}": "{name}"}}), which {hides} of '
                f"{self._label(stored)}. Keep that call in all later versions."
            )
        return (
            f"Renaming the map {successor} to {name} in world {self._name} {hides} stored as {name} before "
            "that migration, because two maps cannot be merged. To keep both, declare another map and write "
            f'world.migrate(maps={{"{successor}": "{name}", "{name}": "OTHER MAP"}}).'
        )

    # --- ground that moves under what is stored ---

    def displaced(self) -> Iterator[Finding]:
        """Count what ends up elsewhere because an infinite map shifts, or a 3D map gains or loses a floor."""
        for stored in self._old.maps.keys() & self._new.maps.keys():
            old, new = self._old.maps[stored], self._new.maps[stored]
            if old.origin != new.origin:
                text = (
                    f"The top left corner of {self._label(stored)} moves from {old.origin} to {new.origin} "
                    "in Tiled, which displaces {} (entities and chunks of tiles). To prevent that, change "
                    "the map's size only at the bottom and on the right."
                )
                yield Finding("map", "harm", text, "object", self._objects_by_map[stored])
            if old.floor_counts and new.floor_counts and old.floor_counts != new.floor_counts:
                text = (
                    f"On {self._label(stored)}, the number of floors changes at {{}}. Floors are counted "
                    "from the bottom, so a tile moves to another floor unless the change is above it."
                )
                yield Finding(
                    "map", "harm", text, "stored tile", self._count_at_changed_floors(stored, old, new)
                )

    def _count_at_changed_floors(self, stored: str, old: MapOutline, new: MapOutline) -> int:
        before, after = zlib.decompress(old.floor_counts), zlib.decompress(new.floor_counts)
        width, height = min(old.tiles.width, new.tiles.width), min(old.tiles.height, new.tiles.height)
        return sum(
            before[y * old.tiles.width + x] != after[y * new.tiles.width + x]
            for chunk in self._census.read(chunk_kind(self._name), stored)
            if split_place(chunk["place"])[0] == stored
            for x, y in _changed_positions(chunk)
            if x < width and y < height
        )

    # --- tiles ---

    def changed_tiles(self) -> Iterator[Finding]:
        """Count the stored tiles that are hidden, get another ID, or begin or cease to be solid."""
        for stored in self._old.maps.keys() & self._new.maps.keys():
            old, new = self._old.maps[stored].tiles, self._new.maps[stored].tiles
            if old == new:
                continue
            counts: Counter[tuple[str, int]] = Counter()
            outside = 0
            for chunk in self._census.read(chunk_kind(self._name), stored):
                if split_place(chunk["place"])[0] == stored:
                    counts.update(_count_tiles(chunk))
                    outside += _is_cut_off(chunk, old, new)
            yield Finding(
                "map",
                "note",
                f"Shrinking {self._label(stored)} hides tiles of {{}}.",
                "stored chunk",
                outside,
            )
            for (layer, tile), count in counts.items():
                if change := _describe_tile(layer, tile, old, new):
                    text = f"On {self._label(stored)}, {change}."
                    yield Finding("map", "note", text, "stored tile", count)


def _map_of(zone: str) -> str:
    return split_place(place_of(zone))[0]


def _is_cut_off(chunk: dict[str, Any], old: TilesOutline, new: TilesOutline) -> bool:
    right, bottom = (chunk["x"] + 1) * CHUNK_TILES, (chunk["y"] + 1) * CHUNK_TILES
    return bool(new.width < min(right, old.width) or new.height < min(bottom, old.height))


def _changed_positions(chunk: dict[str, Any]) -> Iterator[tuple[int, int]]:
    """Yield the column and row on the map of each tile that was set in a chunk."""
    left, top = chunk["x"] * CHUNK_TILES, chunk["y"] * CHUNK_TILES
    with suppress(zlib.error, DecodeError):
        for ids in read_changes(chunk.get("changes", b"")).values():
            yield from (
                (left + n % CHUNK_TILES, top + n // CHUNK_TILES) for n, tile in enumerate(ids) if tile
            )


def _count_tiles(chunk: dict[str, Any]) -> dict[tuple[str, int], int]:
    """Count a chunk's stored tiles by layer and ID."""
    layers: dict[str, Any] = {}
    with suppress(zlib.error, DecodeError):  # players do not see the tiles of a damaged chunk either
        if chunk.get("ground"):
            layers = read_ground(chunk["ground"]).layers
        for name, ids in read_changes(chunk.get("changes", b"")).items():
            layers[name] = [
                old if new is None else new for old, new in zip(layers.get(name, ids), ids, strict=False)
            ]
    return {
        (name, tile): count for name, ids in layers.items() for tile, count in Counter(ids).items() if tile
    }


def _describe_tile(layer: str, stored: int, old: TilesOutline, new: TilesOutline) -> str:
    if layer not in old.layers:
        return ""
    if layer not in new.layers:
        return f"removing the layer {layer} hides {{}} until it returns"
    (old_id, was_solid) = _read_tile(layer, stored, old)
    (new_id, is_solid) = _read_tile(layer, stored, new)
    state = "solid" if is_solid else "walkable"
    if old_id != new_id:
        remark = "" if was_solid == is_solid else f", which is {state},"
        change = f"the ID {old_id} becomes {new_id}{remark} in {{}}"
        first_id = stored & old.id_mask
        if old_id == first_id:
            return change
        if new_id == first_id:
            return (
                f"{change}, because this version lacks or reverses an earlier renumbering. Unless you "
                f"intend that, keep world.migrate(tiles={{{new_id}: {old_id}}}) in all later versions"
            )
        return f"{change}. Unless you intend that, restore all earlier calls of world.migrate(tiles=…)"
    if was_solid != is_solid:
        return (
            f"the ID {old_id} becomes {state} in {{}}. If you renumbered it, add "
            f"world.migrate(tiles={{{old_id}: NEW ID}})"
        )
    return ""


def _read_tile(layer: str, stored: int, tiles: TilesOutline) -> tuple[int, bool]:
    """Return the ID that a map gives to a stored tile, and whether it is solid."""
    tile = tiles.renumbered.get(stored & tiles.id_mask, stored & tiles.id_mask)
    return tile, tiles.layers[layer].is_solid != (tile in tiles.layers[layer].exceptions)
