"""Reports mistakes that would only show later, such as a list that all rooms share.

With its neighbors, it looks for checks that would stop nobody, declarations without effect, state that is
shared by accident, and anything on which nodes could disagree, such as a path outside the plugin.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeAlias

from connserver.plugin.declarations import (
    HookDeclaration,
    InternalDeclaration,
    KindDeclaration,
    MethodDeclaration,
    PeriodicDeclaration,
)
from connserver.plugin.http import HttpDeclaration
from connserver.plugin.migrations import DeclaredMigration, report_chained_renames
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
from partition.loading.hidden_hooks import report_hidden_client_methods, report_hidden_hooks
from partition.loading.undeployed_files import report_undeployed_files, report_unimported_files

Callback: TypeAlias = (
    MethodDeclaration | InternalDeclaration | PeriodicDeclaration | HookDeclaration | HttpDeclaration
)


def report_mistakes(plugin: Plugin) -> None:
    """Report each mistake for which a plugin is refused."""
    if plugin.package is not None:
        report_undeployed_files(plugin.package)
        report_unimported_files(plugin.package)
    for kind in plugin.kinds:
        report_hidden_hooks(kind)
        report_hidden_client_methods(kind)
        annotated = {name for base in kind.cls.__mro__ for name in inspect.get_annotations(base)}
        for owner, name, value in _attributes(kind.cls):
            _check_hook_name(kind, owner, name, value)
            if inspect.isfunction(value):
                _check_method(kind, name, value)
            elif name not in annotated:
                check_attribute(kind, owner, name, value)
    for migration in plugin.migrations:
        if isinstance(migration.function, DeclaredMigration) and not migration.down:
            report_chained_renames(migration.function.moved, migration.source)
    for function in (*plugin.user_callbacks, *(migration.function for migration in plugin.migrations)):
        _warn_if_suspending(function)
    _report_outer_decorators(
        [
            *plugin.methods,
            *plugin.http_routes,
            *plugin.gates,
            *plugin.guards,
            *plugin.admissions,
            *plugin.logins,
        ]
    )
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
            callback.source.report(
                f"{callback.name} is in a class, but @plugin.… is for functions outside of classes; move it "
                "out, as (ctx, me, …), or write @method(…) if clients may call it, @every(…) in a room, or "
                "nothing for timers and calls"
            )


def _report_outer_decorators(entries: Sequence[Callback]) -> None:
    """Report a decorator above `@plugin.…`, which wraps the function only after the server has taken it."""
    registered = {entry.function for entry in entries}
    for entry in entries:
        inner = inspect.unwrap(entry.function)
        outer = getattr(inner, "__globals__", {}).get(getattr(inner, "__name__", ""))
        if not inspect.isfunction(outer) or outer in registered:
            continue
        is_enclosed = entry.function in inspect.getclosurevars(outer).nonlocals.values()
        if is_enclosed or inspect.unwrap(outer, stop=registered.__contains__) is entry.function:
            source_of(inner).report(f"{entry.name}: this decorator never runs; move it below the plugin's")


def report_missing_guards(table: PluginTable) -> None:
    """Report each `guard=` that would stop nobody."""
    for method in table.client_methods():
        if method.guard and (problem := table.missing_guard(method.guard)):
            method.source.report(f"{method.name}: {problem}")


def _check_hook_name(kind: KindDeclaration, owner: type, name: str, value: object) -> None:
    base = Avatar if issubclass(kind.cls, Avatar) else base_of(kind.cls)
    if not (name.startswith("on_") and hasattr(base, name)):
        return
    is_rooms_field = base is RoomObject and not callable(getattr(kind.cls, name))
    if is_rooms_field or declaration_of(kind.cls, name):
        source = source_of(value) if inspect.isfunction(value) else source_of_attribute(owner, name)
        (source or kind.source).report(
            f"kind {kind.name}: the server calls {name}, so it cannot be a field, or have @method or @every; "
            "rename it"
        )


def _check_method(kind: KindDeclaration, name: str, function: Callable[..., Any]) -> None:
    declared = getattr(function, DECLARED, None)
    if isinstance(declared, RoomTick) and not issubclass(kind.cls, RoomObject | Entity):
        source_of(function).report(
            f"kind {kind.name}: @every is for rooms, so nothing calls {name}; write a function outside of "
            "the class, with @plugin.every"
        )
    if inner := suspending_function(function):
        is_handler = name == "think" or name.startswith("on_") or declaration_of(kind.cls, name)
        # Timers can run any method with a `ctx`, but a generator among those is probably a helper.
        if is_handler or (is_async(inner) and "ctx" in parameters_of(inner)):
            _warn_if_suspending(inner)


def _warn_if_suspending(handler: Callable[..., Any]) -> None:
    """Only warn, because a decorator may run the function to its end. Otherwise every call fails."""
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
