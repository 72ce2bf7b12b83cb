"""Reports mistakes that would only show later, such as a list that all rooms share."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from typing import Any, Final, TypeAlias

from connserver.errors import PluginLoadError
from connserver.plugin.declarations import (
    HookDeclaration,
    InternalDeclaration,
    KindDeclaration,
    MethodDeclaration,
    PeriodicDeclaration,
)
from connserver.plugin.http import HttpDeclaration
from connserver.plugin.registry import Plugin
from connserver.plugin.room_declarations import declaration_of
from connserver.plugin.rooms import DECLARED, RoomObject, RoomTick
from connserver.plugin.source_lines import source_of, source_of_attribute
from connserver.plugin.unfinished import ASYNC_REMEDY, is_async, suspending_function
from connserver.protocol.introspection import parameters_of
from connserver.world import Avatar, Entity
from partition.declared.plugin_table import PluginTable
from partition.loading.class_attributes import check_attribute
from partition.loading.class_methods import base_of

Callback: TypeAlias = (
    MethodDeclaration | InternalDeclaration | PeriodicDeclaration | HookDeclaration | HttpDeclaration
)

BUILT_IN_TOPICS: Final = ("speech", "contact", "expiry", "ranked")
"""The topics that games name whether or not they use a part that guards them."""


def find_mistakes(plugin: Plugin, *, is_test: bool) -> Iterator[str]:
    """Yield each mistake for which a plugin is refused, with its file and line, and warn of the others."""
    for kind in plugin.kinds:
        annotated = {name for base in kind.cls.__mro__ for name in inspect.get_annotations(base)}
        for owner, name, value in _attributes(kind.cls):
            try:
                _check_hook_name(kind, owner, name, value)
                if inspect.isfunction(value):
                    _check_method(kind, name, value)
                elif name not in annotated:
                    check_attribute(kind, owner, name, value, is_test=is_test)
            except PluginLoadError as mistake:
                yield str(mistake)
    for function in (*plugin.user_callbacks, *(migration.function for migration in plugin.migrations)):
        _warn_if_suspending(function)
    callbacks: list[Callback] = [
        *plugin.methods,
        *plugin.internals,
        *plugin.periodic_tasks,
        *plugin.admissions,
        *plugin.http_routes,
        *plugin.guards,
        *plugin.gates,
        *plugin.exports,
        *plugin.profile_changes,
    ]
    for callback in (*callbacks, *plugin.presences, *plugin.logins, *plugin.profiles, *plugin.deletions):
        _warn_if_suspending(callback.function)
        if next(iter(parameters_of(callback.function)), "") == "self":
            yield (
                f"{callback.source.file}:{callback.source.line}: "
                f"{callback.name} is in a class, but @plugin.… is for functions outside of classes; move it "
                "out, as (ctx, me, …), or write @method(…) if clients may call it, @every(…) in a room, or "
                "nothing for timers and calls"
            )


def warn_of_missing_guards(table: PluginTable) -> None:
    """Warn of a `guard=` that stops nobody. It is no error, because an optional plugin may have the guard."""
    for method in table.client_methods():
        if method.guard and method.guard not in (*table.guards, *BUILT_IN_TOPICS):
            method.source.warn(
                f"{method.name}: no attached plugin has a guard for {method.guard!r}, so nobody is refused; "
                f"declare one with @plugin.guard({method.guard!r}), or correct the topic"
            )


def _check_hook_name(kind: KindDeclaration, owner: type, name: str, value: object) -> None:
    base = Avatar if issubclass(kind.cls, Avatar) else base_of(kind.cls)
    if not (name.startswith("on_") and hasattr(base, name)):
        return
    is_rooms_field = base is RoomObject and not callable(getattr(kind.cls, name))
    if is_rooms_field or declaration_of(kind.cls, name):
        source = source_of(value) if inspect.isfunction(value) else source_of_attribute(owner, name)
        (source or kind.source).refuse(
            f"kind {kind.name}: the server calls {name}, so it cannot be a field, or have @method or @every; "
            "rename it"
        )


def _check_method(kind: KindDeclaration, name: str, function: Callable[..., Any]) -> None:
    declared = getattr(function, DECLARED, None)
    if isinstance(declared, RoomTick) and not issubclass(kind.cls, RoomObject | Entity):
        source_of(function).refuse(
            f"kind {kind.name}: @every is for rooms, so nothing calls {name}; write a function outside of "
            "the class, with @plugin.every"
        )
    if name == "__post_init__":
        source_of(function).warn(
            f"kind {kind.name} is no dataclass, so nothing calls __post_init__; use defaults, or pass the "
            "values when you create the object"
        )
    if inner := suspending_function(function):
        is_handler = name == "think" or name.startswith("on_") or declaration_of(kind.cls, name)
        # Timers can run any method with a `ctx`, but a generator among those is probably a helper.
        if is_handler or (is_async(inner) and "ctx" in parameters_of(inner)):
            _warn_if_suspending(inner)


def _warn_if_suspending(handler: Callable[..., Any]) -> None:
    """Warn, but do not refuse: a decorator may run the function to its end."""
    if inner := suspending_function(handler):
        problem, remedy = ("is `async def`", ASYNC_REMEDY) if is_async(inner) else ("yields", "use `return`")
        name = getattr(inner, "__name__", "a handler")
        source_of(inner).warn(f"{name} {problem}, so it fails unless a decorator runs it; {remedy}")


def _attributes(cls: type) -> Iterator[tuple[type, str, Any]]:
    """The attributes of a class, each with the class that sets it."""
    seen: set[str] = set()
    for owner in cls.__mro__:
        yield from ((owner, name, value) for name, value in vars(owner).items() if name not in seen)
        seen.update(vars(owner))
