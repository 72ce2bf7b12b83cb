"""Writes a game as a Python module with a fully typed `Client` and `SyncClient`."""

from __future__ import annotations

import json
import keyword
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final, assert_never

from connserver.devtools.game_types.description import Game, Method, RoomKind, World
from connserver.devtools.game_types.shapes import ANY, Enumeration, unique_name
from connserver.protocol.annotations import (
    Choice,
    ListOf,
    MapOf,
    Member,
    OneOf,
    Primitive,
    Record,
    TupleOf,
    Type,
    Unknown,
)

HEADER: Final = '''\
"""Written by `cs-cluster types` from the plugins of cluster.toml.

Import `Client` or `SyncClient` from here instead of from connserver.client: it is the same class, with types.
"""
# mypy: disable-error-code="override,overload-overlap"
# ruff: noqa
# fmt: off

from __future__ import annotations

from typing import Final as _Final, Generic as _Generic, TypeVar as _TypeVar
from typing import TYPE_CHECKING, Any, Literal, NotRequired, TypedDict, overload

from connserver import client
'''

SNAPSHOT: Final = """\
_Fields = _TypeVar("_Fields")

class _Snapshot(client.EntitySnapshot, _Generic[_Fields]):
    @property
    def fields(self) -> _Fields: ..."""

BUILTIN_ROOM_METHODS: Final = [
    Method(f"room.{name}", (), True, MapOf(ANY)) for name in ("send", "update", "who")
]
"""`SyncRoom` calls these by name, where `Room` has methods."""

PRIMITIVE_TYPES: Final = {
    "text": "str",
    "integer": "int",
    "number": "float",
    "boolean": "bool",
    "bytes": "str | bytes",
    "null": "None",
    "any": "Any",
    "reference": "str",
    "id": "str",
}


@dataclass(frozen=True, slots=True)
class _Class:
    """A subclass of the library's `base[argument]` for type checkers. At run time, it is `base` itself."""

    name: str
    base: str
    members: list[str]
    argument: str = ""


@dataclass(frozen=True, slots=True)
class _Overload:
    parameters: list[str]
    result: str


def write_python(game: Game) -> str:
    """Return the module's source code."""
    blocks = [_enum(name, enum) for name, enum in game.enums.items()]
    blocks += [_record(name, members) for name, members in game.records.items()]
    classes = [*_AsyncApi(game).classes(), *_SyncApi(game).classes()]
    checked = [_class(each) for each in classes]
    if game.worlds:
        checked.insert(0, SNAPSHOT)
    aliases = [f"    {each.name} = client.{each.base}" for each in classes]
    blocks.append("if TYPE_CHECKING:\n\n" + "\n\n".join(map(_indented, checked)))
    blocks[-1] += "\n\nelse:\n" + "\n".join(aliases)
    return HEADER + "\n\n" + "\n\n\n".join(blocks) + "\n"


def _enum(name: str, enum: Enumeration) -> str:
    """Constants rather than an `Enum`, because the client receives plain values."""
    constants = (f"    {member}: _Final = {_literal(value)}" for member, value in enum.members.items())
    return f"class {name}:\n" + ("\n".join(constants) or "    pass")


def _record(name: str, members: tuple[Member, ...]) -> str:
    if all(_is_identifier(member.name) for member in members):
        fields = [f"    {member.name}: {_member(member)}" for member in members]
        return "\n".join([f"class {name}(TypedDict):", *(fields or ["    pass"])])
    # The types are quoted, because they may refer to records that are defined later.
    entries = "".join(f"    {member.name!r}: {_member(member)!r},\n" for member in members)
    return f"{name} = TypedDict({name!r}, {{\n{entries}}})"


def _is_identifier(name: str) -> bool:
    """Whether the name can be a class attribute. Python mangles names that begin with two underscores."""
    return name.isidentifier() and not keyword.iskeyword(name) and not name.startswith("__")


def _member(member: Member) -> str:
    return f"NotRequired[{_type(member.type)}]" if member.is_optional else _type(member.type)


class _AsyncApi:
    """Describes `Client`, its rooms and its worlds."""

    def __init__(self, game: Game) -> None:
        self._game = game

    def classes(self) -> list[_Class]:
        return [*map(self._room, self._game.rooms), *map(self._world, self._game.worlds), self._client()]

    def _room(self, room: RoomKind) -> _Class:
        members = [_function("async def call", _calls(room.methods)), _inputs(room.methods)]
        return _Class(room.class_name, "Room", members, room.shared)

    def _world(self, world: World) -> _Class:
        members = [
            _function("async def call", _calls(world.methods)),
            *_world_members(world, "client.Entity"),
        ]
        return _Class(world.class_name, "World", members, world.own)

    def _client(self) -> _Class:
        game = self._game
        states = [
            _named("name", name, f"client.SharedState[{record}]") for name, record in game.states.items()
        ]
        joins = [_join(room, room.class_name) for room in game.rooms]
        members = [
            _function("def game_state", states),
            _function("async def call", _calls(game.methods)),
            _function("async def join", [*joins, _other_join("client.Room[Any]")]),
            _function("async def world", [_world_join(world, world.class_name) for world in game.worlds]),
        ]
        return _Class("Client", "Client", members, game.shared)


class _SyncApi:
    """Describes `SyncClient`, its rooms and its worlds. The game's own types keep their names."""

    def __init__(self, game: Game) -> None:
        self._game = game
        async_names = ["Client"]
        async_names += [room.class_name for room in game.rooms]
        async_names += [world.class_name for world in game.worlds]
        taken = {*game.records, *game.enums, *async_names}
        self._names: dict[str, str] = {}
        for name in async_names:
            self._names[name] = unique_name(f"Sync{name}", taken)
            taken.add(self._names[name])

    def classes(self) -> list[_Class]:
        return [*map(self._room, self._game.rooms), *map(self._world, self._game.worlds), self._client()]

    def _room(self, room: RoomKind) -> _Class:
        members = [
            _property("shared", room.shared),
            *self._request("call", _calls([*room.methods, *BUILTIN_ROOM_METHODS])),
            _inputs(room.methods),
        ]
        return _Class(self._names[room.class_name], "SyncRoom", members)

    def _world(self, world: World) -> _Class:
        members = [
            _property("me", f"_Snapshot[{world.own}]"),
            *self._request("call", _calls(world.methods)),
            *_world_members(world, "_Snapshot"),
        ]
        return _Class(self._names[world.class_name], "SyncWorld", members)

    def _client(self) -> _Class:
        game = self._game
        states = [_named("name", name, record) for name, record in game.states.items()]
        joins = [_join(room, self._names[room.class_name]) for room in game.rooms]
        worlds = [_world_join(world, self._names[world.class_name]) for world in game.worlds]
        members = [
            _property("shared", game.shared),
            _function("def game_state", states),
            *self._request("call", _calls(game.methods)),
            *self._request("join", [*joins, _other_join("client.SyncRoom")]),
            *self._request("world", worlds),
        ]
        return _Class(self._names["Client"], "SyncClient", members)

    def _request(self, name: str, overloads: list[_Overload]) -> list[str]:
        """Return a blocking method, and its form for game loops."""
        started = [replace(each, result=f"client.Pending[{each.result}]") for each in overloads]
        return [_function(f"def {name}", overloads), _function(f"def start_{name}", started)]


def _world_members(world: World, entity_class: str) -> list[str]:
    """Return the members of a world that do not wait for a reply."""
    kinds = [
        _named("kind", kind, f"list[{entity_class}[{record}]]") for kind, record in world.entities.items()
    ]
    members = [_function("def of_kind", kinds), _inputs(world.methods)]
    if world.state:
        members.append(_property("state", world.state))
    return members


def _inputs(methods: Iterable[Method]) -> str:
    calls = _calls(method for method in methods if method.is_input)
    return _function("def input", [replace(call, result="int") for call in calls])


def _calls(methods: Iterable[Method]) -> list[_Overload]:
    return [_Overload(_parameters("method", each.name, each, "/"), _type(each.result)) for each in methods]


def _join(room: RoomKind, result: str) -> _Overload:
    return _Overload(_parameters("room", room.name, room.join, "*", "history: int = 0"), result)


def _other_join(result: str) -> _Overload:
    return _Overload(["self", "room: str", "*", "history: int = 0"], result)


def _world_join(world: World, result: str) -> _Overload:
    return _named("name", world.name, result, "*", "chunks: bool = True")


def _named(parameter: str, name: str, result: str, *options: str) -> _Overload:
    return _Overload(["self", f"{parameter}: Literal[{json.dumps(name)}]", "/", *options], result)


def _parameters(first: str, name: str, method: Method, *options: str) -> list[str]:
    """Return the literal `name`, then the library's markers and options, and then the method's arguments."""
    taken = {member.name for member in method.arguments}
    parameters = [
        unique_name("self", taken),
        f"{unique_name(first, taken)}: Literal[{json.dumps(name)}]",
        *options,
    ]
    keywords = [
        f"{member.name}: {_type(member.type)}{' = ...' if member.is_optional else ''}"
        for member in method.arguments
        if _is_identifier(member.name)
    ]
    if keywords and "*" not in options:
        parameters.append("*")
    parameters += keywords
    if method.accepts_more:
        parameters.append("**fields: Any")
    return parameters


def _function(head: str, overloads: list[_Overload]) -> str:
    """Return the definition of a method, or an empty string if it has no overloads."""
    lines = [f"{head}({', '.join(each.parameters)}) -> {each.result}: ..." for each in overloads]
    if len(lines) > 1:
        lines = [f"@overload\n{line}" for line in lines]
        lines.append(f"{head}(*arguments: Any, **fields: Any) -> Any: ...")
    return "\n".join(lines)


def _property(name: str, result: str) -> str:
    return f"@property\ndef {name}(self) -> {result}: ..."


def _class(typed: _Class) -> str:
    base = f"{typed.base}[{typed.argument}]" if typed.argument else typed.base
    body = "\n\n".join(filter(None, typed.members)) or "pass"
    return f"class {typed.name}(client.{base}):\n{_indented(body)}"


def _indented(text: str) -> str:
    return "\n".join(f"    {line}" if line else "" for line in text.split("\n"))


def _type(type_: Type) -> str:
    match type_:
        case Primitive(name):
            return PRIMITIVE_TYPES[name]
        case Record(name):
            return name
        case ListOf(item):
            return f"list[{_type(item)}]"
        case TupleOf(items):
            return f"list[{' | '.join(dict.fromkeys(map(_type, items)))}]"
        case MapOf(item):
            return f"dict[str, {_type(item)}]"
        case OneOf(options):
            return " | ".join(dict.fromkeys(map(_type, options)))
        case Choice(values) if float in map(type, values):  # which a `Literal` cannot have
            return "Any"
        case Choice(values):
            return f"Literal[{', '.join(map(_literal, values))}]"
        case Unknown():
            return "Any"
        case _:
            assert_never(type_)


def _literal(value: object) -> str:
    return json.dumps(value, ensure_ascii=False) if isinstance(value, str) else repr(value)
