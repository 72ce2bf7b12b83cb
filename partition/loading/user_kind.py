"""Chooses the kind of user objects."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from connserver.errors import PluginLoadError
from connserver.plugin.registry import Plugin
from connserver.plugin.rooms import RoomObject
from connserver.plugin.source_lines import source_of
from connserver.plugin.state import GameState
from connserver.protocol.objects import Object
from connserver.world import Entity, Instance
from partition.declared.plugin_table import PluginTable
from partition.kernel.handlers.methods import Method
from partition.loading.kind_assembly import require_defaults
from partition.objects.schema.kinds import REQUIRED, USER


def choose_user_kind(table: PluginTable, plugins: Sequence[Plugin]) -> None:
    """Set the kind that has `user=True`, or else the one with which handlers on users annotate `me`."""
    cls = _declared_class(table, plugins) or _inferred_class(table)
    for callback in (callback for plugin in plugins for callback in plugin.user_callbacks):
        expected = _class_of_me(callback)
        if cls is None and _can_be_user(expected, table):
            cls = expected  # only a part's callback, such as `deliver`, names the class
        elif not issubclass(cls or Object, expected):
            source_of(callback).report(
                f"this function receives a user object, which is no {expected.__name__}; declare the kind "
                "of users with @plugin.kind(…, user=True), and annotate `me` with its class"
            )
    if cls is None:
        table.kinds.user = USER
        return
    kind = table.kinds.of_class(cls)
    source = next(each.source for plugin in plugins for each in plugin.kinds if each.cls is cls)
    require_defaults(
        kind, source, f"kind {kind.name} is the kind of user objects, which are created at login"
    )
    if kind.reuse_names is False:
        source.refuse(
            f"kind {kind.name} is the kind of user objects, and a deleted guest's device logs in under the "
            "same name; remove `reuse_names=False`"
        )
    table.kinds.user = kind.name


def _user_handlers(table: PluginTable) -> Iterator[tuple[type[Object], Method]]:
    """Yield the handlers that run on user objects and annotate `me`, each after that class."""
    hooks = [method for methods in (*table.hooks.values(), *table.guards.values()) for method in methods]
    hooks += [*table.profiles, *table.profile_changes, *table.exports]
    own = [route.run for route in table.http_routes.values() if route.runs_on_user]
    for method in [*table.methods.values(), *hooks, *own]:
        cls = method.signature.me
        if cls is not None and cls is not Object and not method.room:
            yield cls, method


def _declared_class(table: PluginTable, plugins: Sequence[Plugin]) -> type[Object] | None:
    declared = [kind for plugin in plugins for kind in plugin.kinds if kind.is_user]
    if not declared:
        return None
    kind, *others = declared
    label = f"kind {kind.name} has user=True ({kind.source.file}:{kind.source.line})"
    if others:
        others[0].source.refuse(f"all user objects have the same kind, and {label}; remove one of the two")
    if issubclass(kind.cls, RoomObject | Entity | GameState | Instance):
        kind.source.refuse(f"kind {kind.name}: user=True is not for rooms, states or worlds; subclass Object")
    for cls, method in _user_handlers(table):
        if not issubclass(kind.cls, cls):
            method.source.refuse(
                f"{method.name} runs on the user object, and {label}; annotate `me` with "
                f"{kind.cls.__name__} instead of {cls.__name__}, or make it a @method of that class"
            )
    return kind.cls


def _inferred_class(table: PluginTable) -> type[Object] | None:
    """Return the most specific class with which the handlers annotate `me`."""
    handlers = list(_user_handlers(table))
    if not handlers:
        return None
    cls, by = handlers[0]
    for other_cls, other in handlers[1:]:
        if issubclass(other_cls, cls):
            cls, by = other_cls, other
        elif not issubclass(cls, other_cls):
            raise PluginLoadError(
                f"all user objects have the same kind, but {by.name} of plugin {by.plugin} annotates `me` "
                f"with {_class_label(cls, table)}, and {other.name} of plugin {other.plugin} with "
                f"{_class_label(other_cls, table)}; annotate `me` as Object in one of them, or make it a "
                "@method of its class"
            )
    if cls not in table.kinds.by_class:
        by.source.refuse(
            f"{by.name}: `me` is annotated with {cls.__name__}, and several kinds could inherit from it; "
            "annotate it with the class of the kind that user objects have, or give that kind user=True"
        )
    return cls


def _class_of_me(callback: Callable[..., Any]) -> type[Object]:
    """Return the annotation of a callback's second parameter, or Object if it has no usable one."""
    try:
        cls = list(inspect.signature(callback, eval_str=True).parameters.values())[1].annotation
    except Exception:  # parts accept any callable, and do not need its annotations
        return Object
    return cls if isinstance(cls, type) and issubclass(cls, Object) else Object


def _can_be_user(cls: type[Object], table: PluginTable) -> bool:
    kind = table.kinds.by_class.get(cls)
    if kind is None or issubclass(cls, RoomObject | Entity | GameState | Instance):
        return False
    return all(field.default is not REQUIRED for field in kind.fields.values())


def _class_label(cls: type[Object], table: PluginTable) -> str:
    kind = table.kinds.by_class.get(cls)
    return f"kind {kind.name}" if kind else f"class {cls.__name__}"
