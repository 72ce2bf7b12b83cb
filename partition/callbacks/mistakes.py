"""Refuses new plugins for mistakes that would only show later: a list that all rooms share, a method that is
never called.

Plugins that a cluster runs already are not checked, so that an update of the server stops no game.
"""

from __future__ import annotations

import inspect
from collections import deque
from collections.abc import Iterator
from typing import Any, TypeAlias

from connserver.plugin.declarations import (
    HookDeclaration,
    InternalDeclaration,
    KindDeclaration,
    MethodDeclaration,
    PeriodicDeclaration,
)
from connserver.plugin.http import HttpDeclaration
from connserver.plugin.registry import Plugin
from connserver.plugin.rooms import DECLARED, RoomObject
from connserver.plugin.source_lines import source_of, source_of_attribute
from connserver.protocol.objects import Object
from connserver.world import Entity
from partition.callbacks.arguments import type_hints
from partition.callbacks.kind_assembly import type_of_default

Callback: TypeAlias = (
    MethodDeclaration | InternalDeclaration | PeriodicDeclaration | HookDeclaration | HttpDeclaration
)


def refuse_mistakes(plugin: Plugin) -> None:
    """PluginLoadError with file and line if the plugin has such a mistake."""
    for kind in plugin.kinds:
        _check_kind(kind)
    callbacks: list[Callback] = [
        *plugin.methods,
        *plugin.internals,
        *plugin.periodic_tasks,
        *plugin.admissions,
        *plugin.http_routes,
        *plugin.guards,
        *plugin.exports,
        *plugin.profile_changes,
    ]
    for callback in (*callbacks, *plugin.presences, *plugin.logins, *plugin.profiles, *plugin.deletions):
        if next(iter(inspect.signature(callback.function).parameters), "") == "self":
            callback.source.refuse(
                f"{callback.name} is in a class, but @plugin.… is for functions outside of classes; in the "
                "class of a room, write @method(…) for clients, @every(…), or nothing for timers and calls"
            )


def _check_kind(kind: KindDeclaration) -> None:
    hints = type_hints(kind.cls, f"kind {kind.name}", kind.source)
    for owner, name, value in _attributes(kind.cls):
        if hasattr(value, DECLARED) and not issubclass(kind.cls, RoomObject | Entity):
            source_of(value).refuse(
                f"kind {kind.name}: @method and @every are for rooms, so nothing calls {name}; write a "
                "function outside of the class, with @plugin.method or @plugin.every"
            )
        if name not in hints and _is_state(owner, name, value):
            default = "..." if value else "{}" if isinstance(value, dict) else "[]"
            source = source_of_attribute(owner, name) or kind.source
            source.refuse(
                f"kind {kind.name}, field {name!r}: its type is missing; write {name}: "
                f"{type_of_default(value)} = {default}, or {name.upper()} if it never changes: all objects "
                "would share the same value"
            )


def _attributes(cls: type) -> Iterator[tuple[type, str, Any]]:
    """The attributes of a class, each with the class that sets it."""
    seen: set[str] = set()
    for owner in cls.__mro__:
        yield from ((owner, name, value) for name, value in vars(owner).items() if name not in seen)
        seen.update(vars(owner))


def _is_state(owner: type, name: str, value: object) -> bool:
    """Whether this is a container that holds mutable state rather than a constant.

    Base classes that are not objects often have lookup tables with lowercase names, so there only an empty
    container counts as state.
    """
    is_constant = name.startswith("_") or name.isupper() or bool(value and not issubclass(owner, Object))
    return isinstance(value, (list, dict, set, deque, bytearray)) and not is_constant
