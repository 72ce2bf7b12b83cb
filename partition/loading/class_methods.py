"""Loads the methods of a class, whether it is a user, a room, an entity, a state or any other kind.

Each `(self, ctx, …)` method becomes an internal method with the stored name `PLUGIN.KIND.METHOD`, which
timers, calls and `then` can run. One whose parameters cannot be stored is a mere helper, and no mistake.

A `@method` also becomes a client method. A client reaches its own user, room or avatar directly, and any
other object through `object_methods`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, Final

from msgspec.structs import replace

from connserver.plugin.declarations import ClientOptions
from connserver.plugin.registry import Plugin
from connserver.plugin.room_declarations import declaration_of
from connserver.plugin.rooms import ClassMethodDeclaration, RoomObject
from connserver.plugin.source_lines import source_of
from connserver.plugin.state import GameState
from connserver.protocol.introspection import parameters_of
from connserver.protocol.objects import Object
from connserver.world import Avatar, Entity, Instance
from partition.context.checks import context_first
from partition.declared.plugin_table import PluginTable
from partition.kernel.handlers.methods import Method, is_server_code
from partition.loading.rename_assembly import former_method_names
from partition.loading.signatures import read_method_signature

HOOKS: Final = ("on_spawn", "think", "on_join", "on_leave", "on_delete")
"""The handlers of entities with the parameters `(self, ctx)` that the server calls."""
CREATING: Final = ("claim", "_cs_create")
"""The methods of an `Instance` that create it."""


def base_of(cls: type[Object]) -> type[Object]:
    """Return the server's base class of a kind. That of users and other ordinary kinds is Object."""
    bases = (RoomObject, GameState, Instance, Entity)
    return next((base for base in bases if issubclass(cls, base)), Object)


def with_options(method: Method, declared: ClientOptions) -> Method:
    """Return a handler with the options that `@method` and `@plugin.method` have in common."""
    return replace(
        method,
        roles=declared.roles,
        rate_hz=declared.rate_hz,
        guard=declared.guard,
        gated=declared.gated,
        payment=declared.payment,
    )


class ClassMethods:
    """Makes handlers of the form `(ctx, me, …)` from the methods of one class."""

    def __init__(self, cls: type[Object], plugin: Plugin, table: PluginTable) -> None:
        self._cls = cls
        self._base = base_of(cls)
        self._plugin = plugin
        self._table = table

    def handler(
        self, name: str, function: Callable[..., Any], *, member: bool = False, internal: bool = False
    ) -> Method:
        """Return a handler that runs exactly this function. Raises PluginLoadError if it does not fit."""
        source = source_of(function)
        return Method(
            name=name,
            plugin=self._plugin.name,
            version=self._plugin.version,
            function=context_first(function),
            unbound=function,
            source=source,
            signature=read_method_signature(
                function, name, source, self._cls, member=member, internal=internal
            ),
        )

    def method(self, name: str, attribute: str, *, member: bool = False, internal: bool = False) -> Method:
        """Like `handler`, but an object of a subclass runs its override."""
        method = self.handler(name, getattr(self._cls, attribute), member=member, internal=internal)
        if self._base is RoomObject:
            return method  # a room's override can have other parameters
        return replace(method, function=_calling(attribute), attribute=attribute)

    # --- for clients ---

    def client_methods(self, room: str) -> dict[str, Method]:
        """Return the `@method`s of a room or an avatar, which clients call in this `room`, by their names."""
        methods: dict[str, Method] = {}
        for attribute, function in inspect.getmembers(self._cls, inspect.isfunction):
            declared = declaration_of(self._cls, attribute)
            if not isinstance(declared, ClassMethodDeclaration):
                continue
            if declared.name in methods:
                kind = self._table.kinds.of_class(self._cls)
                sort = "room" if self._base is RoomObject else "avatar"
                source_of(function).refuse(f"{sort} {kind.name}: two methods have the name {declared.name}")
            methods[declared.name] = replace(self.client_method(attribute, declared), room=room)
        return methods

    def client_method(self, attribute: str, declared: ClassMethodDeclaration) -> Method:
        """Return a `@method` with its options. Raises PluginLoadError if this class cannot have them."""
        method = self.method(declared.name, attribute, member=self._base is RoomObject)
        if problem := self._problem_of(declared):
            method.source.refuse(f"method {declared.name}: {problem}")
        return replace(with_options(method, declared), fast=declared.fast, step_hz=declared.step_hz)

    def _problem_of(self, declared: ClassMethodDeclaration) -> str:
        is_joined = issubclass(self._cls, RoomObject | Avatar)
        if declared.fast and not is_joined:
            return "fast=True is for rooms and avatars; omit it"
        if declared.step_hz and self._base is not RoomObject:
            return "`step_hz` is for rooms; avatars move along routes"
        if is_joined and (declared.target or declared.create):
            return "it runs on the caller's own room or avatar; omit `target` and `create`"
        return ""

    # --- for timers, calls and `then` ---

    def add_internals(self) -> dict[str, Method]:
        """Register each `(self, ctx, …)` method, and return them by their attributes."""
        methods = {}
        for attribute, function in inspect.getmembers(self._cls, inspect.isfunction):
            if self._is_hook(attribute):
                methods[attribute] = self._internal(attribute)
                _check_hook(methods[attribute])
            elif self._is_candidate(attribute, function):
                try:
                    methods[attribute] = self._internal(attribute)
                except Exception as error:  # a helper can have any annotations, which evaluate game code
                    self._table.helpers[function] = str(error)
        for attribute, method in methods.items():
            self._register(attribute, method)
        return methods

    def _is_hook(self, attribute: str) -> bool:
        """Whether the server runs this method through its internal handler, as in entities and states."""
        if self._base in (RoomObject, Object):
            return False
        if attribute == "on_arrive":
            return issubclass(self._cls, Entity) and self._cls._has_on_arrive
        base = Avatar if issubclass(self._cls, Avatar) else self._base
        return attribute in (*HOOKS, "on_start") and hasattr(base, attribute)

    def _is_candidate(self, attribute: str, function: Callable[..., Any]) -> bool:
        """Whether a function is meant to take `(self, ctx, …)`, whatever its other parameters are."""
        if self._yields_name(attribute) and is_server_code(function):
            return False  # built-in parts declare theirs, because a stored name can never change
        return list(parameters_of(function))[1:2] == ["ctx"]

    def _yields_name(self, attribute: str) -> bool:
        """Whether stored work with a method's name can mean another function, which then keeps it."""
        if self._base is RoomObject:
            # It can predate the mixins that follow RoomObject, as in `class Duel(RoomObject, Clocks)`.
            order = self._cls.__mro__
            return order.index(self._owners(attribute)[0]) >= order.index(RoomObject)
        return self._base is Object

    def _internal(self, attribute: str) -> Method:
        kind = self._table.kinds.of_class(self._cls)
        method = self.method(f"{self._plugin.name}.{kind.name}.{attribute}", attribute, internal=True)
        declared = declaration_of(self._cls, attribute)
        return replace(
            method,
            payment=isinstance(declared, ClientOptions) and declared.payment,
            signature=replace(method.signature, me=self._class_of_targets(attribute)),
            create=self._base is Instance and attribute in CREATING,
            yields_name=self._yields_name(attribute),
        )

    def _class_of_targets(self, attribute: str) -> type[Object]:
        """Return the class whose objects can run a method, which includes other kinds that inherit it."""
        owners = self._owners(attribute)
        if self._base is RoomObject:
            nearest = owners[0]  # a room's handler runs exactly this function, and no override
            return nearest if issubclass(nearest, RoomObject) else self._cls
        topmost = owners[-1]
        if self._base is Object or issubclass(topmost, Object):
            return topmost
        return self._base  # it comes from a plain mixin

    def _register(self, attribute: str, method: Method) -> None:
        table = self._table
        functions = [vars(owner)[attribute] for owner in self._owners(attribute)]
        if self._base in (RoomObject, Object):
            if self._is_taken(method):
                table.helpers[functions[0]] = f"its stored name {method.name} is another method's; rename it"
                return
            method = table.internals.setdefault(method.name, method)  # a `@method` is there already
            table.by_function[self._cls, functions[0]] = method
        else:
            table.internals[method.name] = method
        if not method.attribute:
            del functions[1:]  # it cannot stand for the functions that it overrides
        for function in filter(inspect.isfunction, functions):
            known = table.by_function.setdefault(function, method)
            if not known.yields_name:
                continue  # stored work has this function under that name
            # An earlier kind may override it, with optional parameters that this one lacks.
            is_closer = method.unbound is function and known.unbound is not function
            if is_closer or not method.yields_name:
                table.by_function[function] = method

    def _is_taken(self, method: Method) -> bool:
        """Whether stored work with a method's name means another function."""
        if other := self._table.internals.get(method.name):
            return not other.attribute
        return method.yields_name and method.name in former_method_names(self._plugin)

    def _owners(self, attribute: str) -> list[type]:
        """Return the classes that define an attribute, nearest first."""
        return [owner for owner in self._cls.__mro__ if attribute in vars(owner)]


def _check_hook(hook: Method) -> None:
    allowed = [("purpose", str)] if hook.attribute == "on_arrive" else []
    parameters = [(parameter.name, parameter.annotation) for parameter in hook.signature.parameters]
    if hook.signature.takes_result or parameters not in ([], allowed):
        other = ' or (self, ctx, purpose: str = "")' if allowed else ""
        hook.source.refuse(f"{hook.name}: its parameters must be (self, ctx){other}")


def _calling(attribute: str) -> Callable[..., Any]:
    return lambda ctx, me, /, *positional, **keywords: getattr(me, attribute)(ctx, *positional, **keywords)
