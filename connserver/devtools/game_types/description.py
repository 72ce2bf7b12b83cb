"""Reads a game's client-facing API from its plugins: methods, room kinds, worlds and shared fields."""

from __future__ import annotations

import inspect
import re
import typing
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import UnionType
from typing import Any, Final

from connserver.devtools.game_types.shapes import ANY, Enumeration, Shapes, one_of, unique_name
from connserver.plugin import Reply, Result
from connserver.plugin.rooms import RoomObject
from connserver.protocol.annotations import (
    MapOf,
    Member,
    OneOf,
    Primitive,
    Record,
    Type,
    has_typed_keys,
    options_of,
)
from connserver.protocol.constraints import is_pydantic_field
from partition.interface.plugins import EntityKind, WorldKind, load_plugins

RESERVED_CLASS_NAMES: Final = frozenset(
    {"Any", "Client", "False", "Literal", "None", "NotRequired", "True", "TypedDict"}
)

RESERVED_RECORD_NAMES: Final = RESERVED_CLASS_NAMES | {
    "Game", "Room", "TYPE_CHECKING", "annotations", "client", "overload",
    "any", "bigint", "boolean", "case", "catch", "const", "debugger", "default", "delete", "do", "enum",
    "export", "extends", "function", "implements", "instanceof", "interface", "let", "never", "new", "null",
    "number", "object", "package", "private", "protected", "public", "static", "string", "super", "switch",
    "symbol", "this", "throw", "typeof", "undefined", "unknown", "var", "void",
}  # fmt: skip
"""The names that the generated files use themselves, and TypeScript's keywords."""
_METHOD_PARAMETERS: Final = 2
"""The leading parameters that the server supplies to a method: `ctx, me` or `self, ctx`."""
_ROOM_PARAMETERS: Final = 3
"""The leading parameters that the server supplies to a room's handler: `self, ctx, member`."""


@dataclass(frozen=True, slots=True)
class Method:
    """A method that clients can call. `result` describes the fields of its reply.

    `accepts_more` is true if it takes `**kwargs`. `is_input` marks a fast method of a room or an avatar,
    which can also be sent as an input.
    """

    name: str
    arguments: tuple[Member, ...]
    accepts_more: bool
    result: Type
    is_input: bool = False


@dataclass(frozen=True, slots=True)
class RoomKind:
    """A room kind. `shared` names the record that its members see, and `join` has the join arguments."""

    name: str
    class_name: str
    shared: str
    join: Method
    methods: tuple[Method, ...]


@dataclass(frozen=True, slots=True)
class World:
    """A world. `entities` names the record of each kind's public fields, and `own` that of all the fields
    that a player sees of its avatar, whose kind is `avatar`. `state` names that of its `WorldState`, if any.
    """

    name: str
    class_name: str
    entities: dict[str, str]
    avatar: str
    own: str
    methods: tuple[Method, ...]
    state: str = ""


@dataclass(frozen=True, slots=True)
class Game:
    """A game's client-facing API. `shared` names the record that users see of their own object.

    `states` names the record of each `GameState` that has shared fields, and `watched` that of each kind that
    clients can watch.
    """

    shared: str
    methods: tuple[Method, ...]
    rooms: tuple[RoomKind, ...]
    records: dict[str, tuple[Member, ...]]
    worlds: tuple[World, ...] = ()
    states: dict[str, str] = field(default_factory=dict)
    enums: dict[str, Enumeration] = field(default_factory=dict)
    watched: dict[str, str] = field(default_factory=dict)


def read_game(folders: Iterable[Path]) -> Game:
    """Load the plugins in these folders and describe them. Raises PluginLoadError."""
    return _Reader(load_plugins(folders)).read()


class _Reader:
    """Reads one `PluginTable`."""

    def __init__(self, table: Any) -> None:
        self._table = table
        self._classes: dict[str, str] = {}
        for kind in sorted(table.rooms):
            self._classes[kind] = unique_name(
                class_name(kind), RESERVED_CLASS_NAMES | set(self._classes.values())
            )
        self._world_classes: dict[str, str] = {}
        for name in sorted(table.worlds):
            taken = {*self._classes.values(), *self._world_classes.values()}
            self._world_classes[name] = unique_name(f"{class_name(name)}World", taken)
        self._shapes = Shapes(
            RESERVED_RECORD_NAMES | {*self._classes.values(), *self._world_classes.values()}
        )

    def read(self) -> Game:
        """Describe the game."""
        shapes = self._shapes
        table = self._table
        shared = self._shared("User", table.kinds.by_name[table.kinds.user])
        rooms = tuple(self._room(room) for _, room in sorted(table.rooms.items()))
        time = shapes.add("Time", (Member("time", Primitive("number")),))
        methods = [Method("ping", (), True, MapOf(ANY)), Method("time", (), False, time)]
        chunk_methods = {f"{name}.chunk" for name in table.worlds}  # only the libraries call these
        for name, method in sorted(table.methods.items()):
            if not method.room and name not in chunk_methods:
                methods.append(self._client_method(method))
        worlds = tuple(self._world(world) for _, world in sorted(table.worlds.items()))
        states = {
            state.name: self._shared(class_name(state.name), state.kind)
            for state in table.states.values()
            if state.kind.shared
        }
        watched = {}
        for stored in sorted(table.watch_hooks):
            name = table.renamed_kinds.current(stored)
            watched[name] = self._shared(class_name(name), table.kinds.by_name[stored])
        return Game(
            shared=shared,
            methods=tuple(methods),
            rooms=rooms,
            records=shapes.records,
            worlds=worlds,
            states=states,
            enums=shapes.enums,
            watched=watched,
        )

    def _world(self, world: WorldKind) -> World:
        avatar = world.avatar
        methods = [
            replace(self._client_method(method), is_input=method.fast and not method.guard)
            for _, method in sorted(world.methods.items())
        ]
        return World(
            name=world.name,
            class_name=self._world_classes[world.name],
            entities={kind.declared.name: self._entity(kind, "Entity", kind.public) for kind in world.kinds},
            avatar=avatar.declared.name,
            own=self._entity(avatar, "Own", (*avatar.public, *avatar.private)),
            methods=tuple(methods),
            state=self._state(world),
        )

    def _state(self, world: WorldKind) -> str:
        """Register the record of a world's state. The fields of its instances are optional."""
        members = {
            member.name: replace(member, is_optional=True)
            for each in world.instances.values()
            for member in self._shared_members(each.kind)
        }
        if world.state is not None:
            name = class_name(self._table.renamed_kinds.current(world.state.kind.name))
            return self._shapes.add(
                f"{name}Shared", (*self._shared_members(world.state.kind), *members.values())
            ).name
        return (
            self._shapes.add(f"{class_name(world.name)}Shared", tuple(members.values())).name
            if members
            else ""
        )

    def _entity(self, kind: EntityKind, suffix: str, fields: tuple[str, ...]) -> str:
        """Register the record of these fields of a kind of entity, and return its name."""
        hints = typing.get_type_hints(kind.cls)
        members = tuple(Member(name, self._shapes.of(hints[name])) for name in dict.fromkeys(fields))
        return self._shapes.add(class_name(kind.declared.name) + suffix, members).name

    def _room(self, room: Any) -> RoomKind:
        declared = room.declared
        hints = typing.get_type_hints(room.declared.cls)
        name = self._classes[declared.name]
        join = Method("room.join", (), False, ANY)
        if declared.cls.on_join is not RoomObject.on_join:
            join = self._method("room.join", declared.cls.on_join, _ROOM_PARAMETERS)
        join_arguments = {member.name for member in join.arguments}
        matchmaking_fields = [
            Member(member.name, self._shapes.of(hints[member.name]), not member.required)
            for member in room.by
            if member.name not in join_arguments
        ]
        watch = [Member("watch", Primitive("boolean"), True)] if "on_watch" in room.hooks else []
        methods = [
            Method(
                method.name,
                signature.arguments,
                signature.accepts_more,
                self._empty_result() if method.fast else signature.result,
                is_input=method.fast,
            )
            for method, _ in declared.methods
            for signature in [self._client_method(room.methods[method.name], _ROOM_PARAMETERS)]
        ]
        return RoomKind(
            name=declared.name,
            class_name=name,
            shared=self._shared(name, room.kind),
            join=Method("room.join", (*matchmaking_fields, *join.arguments, *watch), join.accepts_more, ANY),
            methods=tuple(sorted(methods, key=lambda method: method.name)),
        )

    def _shared(self, owner: str, kind: Any) -> str:
        """Register the record of a kind's shared fields, and return its name. Role-restricted ones are
        optional.
        """
        return self._shapes.add(f"{owner}Shared", self._shared_members(kind)).name

    def _shared_members(self, kind: Any) -> tuple[Member, ...]:
        hints = typing.get_type_hints(kind.cls)
        fields = [field for field in kind.fields.values() if field.shared is not None]
        return tuple(
            Member(
                field.name, self._shapes.of(hints[field.name], field.shared.seen_by), bool(field.shared.roles)
            )
            for field in fields
        )

    def _method(self, name: str, function: Callable[..., Any], leading: int) -> Method:
        """Describe a callback, skipping the `leading` parameters that the server supplies."""
        hints = typing.get_type_hints(function)
        declared = list(inspect.signature(function).parameters.values())[leading:]
        arguments = tuple(
            Member(
                parameter.name,
                self._shapes.of(hints.get(parameter.name, Any)),
                _is_optional(parameter.default),
            )
            for parameter in declared
            if parameter.kind is not parameter.VAR_KEYWORD
        )
        return Method(
            name, arguments, len(arguments) < len(declared), self._reply(name, hints.get("return", Any))
        )

    def _client_method(self, method: Any, leading: int = _METHOD_PARAMETERS) -> Method:
        """Describe a method as clients call it: with the argument for its object, and without `caller`."""
        if method.unbound is None or (method.room and not method.callee):
            described = self._method(method.name, method.unbound or method.function, leading)
            supplied = [
                each.name for each in method.signature.borrows if not method.signature.takes(each.name)
            ]
            sent = tuple(each for each in described.arguments if each.name not in supplied)
            return replace(described, arguments=sent)
        arguments = tuple(
            Member(each.name, self._shapes.of(each.annotation), not each.required)
            for each in method.signature.parameters
        )
        return replace(self._method(method.name, method.unbound, _METHOD_PARAMETERS), arguments=arguments)

    def _reply(self, method: str, returned: Any) -> Type:
        """Return the reply type for a return annotation. A `Reply[T]` has the fields of a returned `T`."""
        origin = typing.get_origin(returned)
        arguments = typing.get_args(returned)
        if returned in (Reply, Result):
            return ANY
        if origin in (Reply, Result, typing.Union, UnionType):
            return one_of(option for each in arguments for option in options_of(self._reply(method, each)))
        return self._result(method, self._shapes.of(returned))

    def _result(self, method: str, returned: Type) -> Type:
        """Return the reply type for a return type: a map's own fields, or else a single field `result`."""
        match returned:
            case OneOf(options):
                return one_of(self._result(method, option) for option in options)
            case MapOf() | Record() | Primitive("any") if not has_typed_keys(returned):
                return returned
            case Primitive("null"):
                return self._empty_result()
        return self._shapes.add(f"{class_name(method)}Result", (Member("result", returned),))

    def _empty_result(self) -> Type:
        """Return the type of a reply that only reports success."""
        return self._shapes.add("Done", ())


def _is_optional(default: Any) -> bool:
    return not default.is_required() if is_pydantic_field(default) else default is not inspect.Parameter.empty


def class_name(name: str) -> str:
    """Return the class name for a kind or a world: "turn-based" becomes TurnBased."""
    return "".join(word[:1].upper() + word[1:] for word in re.split(r"[\W_]", name))
