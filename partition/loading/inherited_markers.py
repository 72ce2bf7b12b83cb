"""Lets a subclass change a field's default without losing its `shared`, `transient` or `sensitive`.

`connserver.world.fields` does the same for `nearby` and `own`.
"""

from __future__ import annotations

from dataclasses import replace
from inspect import get_annotations
from typing import Any, Final

from connserver.plugin.declarations import KindDeclaration
from connserver.plugin.registry import Plugin
from connserver.plugin.rooms import RoomObject, Shared
from connserver.plugin.source_lines import source_of_attribute
from connserver.plugin.state import GameState
from connserver.protocol.objects import NO_DEFAULT, Sensitive, Transient
from connserver.world import Entity
from connserver.world.fields import visible_fields
from partition.objects.schema.shared_fields import check_shared
from partition.objects.tracking.drafts import ContainerField

MARKERS: Final = (Transient, Shared, Sensitive)


def assignments(cls: type, name: str) -> list[tuple[type, Any]]:
    """Return the classes that assign an attribute, nearest first, each with its value."""
    values = [(base, vars(base)[name]) for base in cls.__mro__ if name in vars(base)]
    # An earlier `assemble` has replaced the defaults of lists and maps.
    return [(base, value.default if isinstance(value, ContainerField) else value) for base, value in values]


def marked_default(declared: KindDeclaration, plugin: Plugin, name: str, annotation: Any) -> Any:
    """Return a field's default, inside the marker of the nearest class that gives it one."""
    cls = declared.cls
    assigned = assignments(cls, name)
    default = assigned[0][1] if assigned else NO_DEFAULT
    marked = [(base, value) for base, value in assigned if isinstance(value, MARKERS)]
    if not marked or default is NO_DEFAULT:
        return default
    if isinstance(default, MARKERS) or _is_visible(cls, name):
        return default  # it has a marker of its own
    # A base class has `gold: int = shared(0)`, for example, and this one only `gold = 5`.
    base, marker = marked[0]
    word = next(each.__name__.lower() for each in MARKERS if isinstance(marker, each))
    sources = (source_of_attribute(owner, name) for owner, value in assigned if value is default)
    source = next(filter(None, sources), declared.source)
    label = f"kind {declared.name}, field {name!r}"
    if obstacle := _obstacle(marker, declared, plugin, name, annotation):
        source.refuse(f"{label} cannot be `{word}` as in {base.__name__}: {obstacle}; rename the field")
    if isinstance(marker, Sensitive):
        return Sensitive(default)
    if any(name in get_annotations(owner) for owner, value in assigned if value is default):
        # Anywhere else, such a line declares a field that is private and stored.
        effect = "clients receive it" if isinstance(marker, Shared) else "a failover can set it back"
        source.report(
            f"{label} inherits `{word}` from {base.__name__}, so {effect}; remove its annotation to change "
            "only the default, or rename the field"
        )
    if isinstance(marker, Shared):
        return replace(marker, default=default, is_inherited=True)
    return Transient(default)


def _is_visible(cls: type, name: str) -> bool:
    return issubclass(cls, Entity) and any(name in visible_fields(cls, public=each) for each in (True, False))


def _obstacle(marker: object, declared: KindDeclaration, plugin: Plugin, name: str, annotation: Any) -> str:
    """Return why a field of this kind cannot have a marker, or "" if it can."""
    cls = declared.cls
    if isinstance(marker, Shared):
        try:
            check_shared(marker, annotation, in_room=issubclass(cls, RoomObject))
        except TypeError as error:
            return str(error)
        if not marker.fast:
            return ""
    if issubclass(cls, GameState):
        return "a state cannot have such fields"
    criteria = (each for room in plugin.rooms if room.cls is cls for each in room.by)
    stored = (*declared.index, *declared.unique, *criteria, getattr(cls, "DOWNTIME_FIELD", ""))
    if name in stored and not isinstance(marker, Sensitive):
        return "`index`, `unique`, `by` and DOWNTIME_FIELD need a stored field"
    return ""
