"""Tells a map's author how the server reads it: in a summary, and by refusing what evidently got lost."""

from __future__ import annotations

import ast
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Final

from connserver.world.declarations import START
from connserver.world.maps import MapObject, TileMap
from connserver.world.maps.contents import Survey
from connserver.world.maps.names import suggests
from connserver.world.maps.objects import is_area, mark_of
from connserver.world.places import start_objects
from partition.declared.world_table import WorldKind
from partition.features.worlds.spawn_points import field_for, kinds_by_mark

MAX_LISTED: Final = 20


def summarize_map(world: WorldKind, name: str, source: str) -> str:
    """Describe a map in a few lines. A name that the plugin's `source` quotes counts as used."""
    tiles = world.declared.named_maps[name]
    survey = tiles.contents.survey or Survey()
    kinds = kinds_by_mark(world.kinds)
    quoted = set(re.findall(r"(?<=[\"'])[^\"'\n]+(?=[\"'])", source))
    marks = {"", START, *kinds}
    used = {"solid", "collides", "opaque", *marks, *map(str.lower, quoted)}
    spawns = Counter(mark for mark in map(mark_of, tiles.objects) if mark in kinds)
    layers = [layer for layer, count in survey.solid_by_layer.items() if count or layer in tiles.layers]
    classes = {item.type or item.name for item in tiles.objects if item not in survey.solid_objects}
    properties = {*survey.properties, *tiles.properties}
    for item in tiles.objects:
        mark = mark_of(item)
        fields = [field.lower() for field in kinds[mark].kind.fields] if mark in kinds else []
        properties.update(key for key in item.properties if key.lower() not in fields)
        if mark and mark in used:
            layers.append(item.layer)
    counts = survey.solid_by_layer.items()
    lists = {
        "solid tiles by layer": [f"{layer} {count}" for layer, count in counts if count],
        "walkable layers": [layer for layer, count in counts if not count and layer in tiles.layers],
        "spawn points": [f"{kind} {count}" for kind, count in spawns.items()],
        "unreachable areas": sorted({item.type or item.name or item.layer for item in survey.buried}),
        "unused layers": [each for each, _ in counts if each not in layers and each.lower() not in used],
        "unused classes and names": sorted(each for each in classes - quoted if each.lower() not in marks),
        "unused tile classes": [each for each in survey.tile_classes if each.lower() not in used],
        "unused properties": sorted(each for each in properties if each.lower() not in used),
    }
    solid = "generated" if tiles.contents.generate else f"{tiles.contents.solid.count(1)} solid tiles"
    starts = len(start_objects(tiles)) or "none (the middle)"
    heading = (
        f"world {world.name}, map {name}: {tiles.width} × {tiles.height}, {solid}, start points: {starts}"
    )
    return "\n  ".join([heading, *(f"{title}: {_listed(names)}" for title, names in lists.items() if names)])


def find_losses(world: WorldKind, tiles: TileMap, source: str) -> Iterator[str]:
    """Yield the walls, doors and start that a map has in Tiled but not in this world, with the remedy."""
    marks = {START, *kinds_by_mark(world.kinds)}
    yield from _failing_comparisons([item for item in tiles.objects if mark_of(item) not in marks], source)
    for item in tiles.objects:
        if len({key.lower() for key in item.properties}) < len(item.properties):
            yield f"object {item.id} has properties that differ only in letter case; remove one"
    if (survey := tiles.contents.survey) is None:
        return
    yield from survey.problems
    if walls := {label: value for label, value in survey.lost_walls.items() if label.lower() not in marks}:
        yield (
            f"players would walk through {_listed(walls)}; pass solid={dict(survey.solid or {}) | walls} to "
            "TileMap.load, with False for any name where that is meant"
        )
    elif not (survey.is_stated or survey.pictures or 1 in tiles.contents.solid) and survey.solid_by_layer:
        labels = [*survey.solid_by_layer, *survey.tile_classes, *survey.properties]
        yield (
            'nothing is solid; pass solid={"NAME": True} to TileMap.load, with the layer, class, name or '
            f"property that marks its walls (it has {_listed(labels)}), or solid={{}} if it has no walls"
        )
    for layer in survey.pictures:
        yield (
            f"the layer {layer!r} may block or be just a picture; say which with {layer!r}: True or "
            f"{layer!r}: False in TileMap.load(…, solid={{…}})"
        )
    for item in survey.buried if any("areas" in kind.hooks for kind in world.kinds) else ():
        is_door = any(suggests("door", label) for label in (item.type, item.name, item.layer))
        if is_door and mark_of(item) not in marks and not item.properties.get("solid"):
            yield (
                f"nobody can enter object {item.id} ({item.type or item.name or item.layer}); extend it onto "
                "a free tile, erase the wall there, or give it the property `solid` = true if it is shut"
            )
    for item in start_objects(tiles):
        if not (world.declared.editable or tiles.nearest_free(*item.center)):
            yield f"the start point {item.id} is deep inside a wall or outside the map; move it"
    if not start_objects(tiles) and tiles is next(iter(world.declared.maps.values())):
        labels = [label for item in tiles.objects for label in (item.type, item.name)]
        for label in {*labels, *survey.solid_by_layer}:
            is_start = suggests("start", label) or label.lower() == world.avatar.declared.name
            if is_start and label.lower() not in marks - {START}:
                yield (
                    f"avatars would start in the middle, not at {label!r}; put an object of the class "
                    "`start` where they should"
                )


def _failing_comparisons(objects: list[MapObject], source: str) -> Iterator[str]:
    """Yield the objects that the code evidently means when it compares a `type` or `name`, but misses."""
    comparisons = _comparisons(source) if objects else []
    pairs = {(attribute, compared) for _, attribute, compared in comparisons}
    missed = [item for item in objects if pairs.isdisjoint({("type", item.type), ("name", item.name)})]
    for subject, attribute, compared in comparisons:
        matches = [item for item in objects if getattr(item, attribute) == compared]
        if matches:
            is_door = subject == "area" and suggests("door", compared)
            if is_door and not any(map(is_area, matches)):
                yield f"nobody can enter object {matches[0].id} ({compared}); draw it as a rectangle"
            continue
        for item in missed:
            spelling = getattr(item, attribute)
            if (spelling or item.name).strip().lower() == compared.lower():
                yield (
                    f"the code compares `{attribute}` with {compared!r}, but object {item.id} has "
                    f"{spelling!r}; set its {'class' if attribute == 'type' else 'name'} to {compared!r}"
                )


@lru_cache(maxsize=8)  # every `TestWorld` loads the same files again
def _comparisons(source: str) -> list[tuple[str, str, str]]:
    """Return ("area", "type", "door") for `area.type == "door"`; likewise for `name`, `in` and `match`."""
    comparisons = set()
    with suppress(SyntaxError):  # a test has edited a file since its import
        for node in ast.walk(ast.parse(source)):
            match node:
                case ast.Compare(ast.Attribute(subject, "type" | "name" as attribute), _, [operand]):
                    parts: list[ast.AST] = getattr(operand, "elts", [operand])
                case ast.Match(ast.Attribute(subject, "type" | "name" as attribute), cases):
                    parts = [part for case in cases for part in ast.walk(case.pattern)]
                case _:
                    continue
            constants = [part.value for part in parts if isinstance(part, ast.Constant)]
            texts = [each for each in constants if isinstance(each, str) and each]
            comparisons |= {(ast.unparse(subject), attribute, text) for text in texts}
    return sorted(comparisons)


def find_new_meanings(world: WorldKind, tiles: TileMap) -> Iterator[str]:
    """Yield what a release before `FeatureLevel.SAFE_RULES` reads differently, with the edit."""
    kinds = kinds_by_mark(world.kinds)
    if tiles.contents.survey and tiles.contents.survey.solid is not None:
        yield "the option `solid` is new; use `collision`, or the property `solid` in Tiled"
    for item in tiles.objects:
        mark = mark_of(item)
        if (mark in kinds or mark == START) and item.type != mark:
            yield f"{item.type or item.name!r} now marks a {mark}; give it the class {mark!r}, or rename it"
        for key in item.properties if mark in kinds else ():
            if (field := field_for(key, kinds[mark].kind)) != key:
                yield f"the property {key!r} now sets the field {field!r}; spell it like that, or remove it"


def _listed(names: Iterable[str]) -> str:
    listed = list(names)
    rest = f" and {len(listed) - MAX_LISTED} more" if len(listed) > MAX_LISTED else ""
    return ", ".join(name[:40] for name in listed[:MAX_LISTED]) + rest
