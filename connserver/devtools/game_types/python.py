"""Writes a game as a Python module with a fully typed `Client`."""

from __future__ import annotations

import json
import keyword
from collections.abc import Iterable
from typing import Final, assert_never

from connserver.devtools.game_types.description import Game, Method, RoomKind, World
from connserver.devtools.game_types.shapes import Enumeration, unique_name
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

Import `Client` from here instead of from connserver.client: it is the same class, with types.
"""
# mypy: disable-error-code="override"
# ruff: noqa
# fmt: off

from __future__ import annotations

from typing import Final as _Final
from typing import TYPE_CHECKING, Any, Literal, NotRequired, TypedDict, overload

from connserver import client
'''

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


def write_python(game: Game) -> str:
    """Return the module's source code."""
    blocks = [_enum(name, enum) for name, enum in game.enums.items()]
    blocks += [_record(name, members) for name, members in game.records.items()]
    checked = [*map(_room, game.rooms), *map(_world, game.worlds), _client(game)]
    blocks.append("if TYPE_CHECKING:\n\n" + "\n\n".join(map(_indented, checked)))
    names = [f"    {room.class_name} = client.Room" for room in game.rooms]
    names += [f"    {world.class_name} = client.World" for world in game.worlds]
    blocks[-1] += "\n\nelse:\n" + "\n".join([*names, "    Client = client.Client"])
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


def _room(room: RoomKind) -> str:
    body = "\n\n".join(filter(None, [_calls(room.methods), _inputs(room.methods)]))
    return f"class {room.class_name}(client.Room[{room.shared}]):\n" + (body or "    pass")


def _world(world: World) -> str:
    kinds = [
        f"def of_kind(self, kind: Literal[{json.dumps(kind)}], /) -> list[client.Entity[{record}]]: ..."
        for kind, record in world.entities.items()
    ]
    parts = [_overloads("of_kind", "kind", kinds), _calls(world.methods), _inputs(world.methods)]
    if world.state:
        parts.append(_indented(f"@property\ndef state(self) -> {world.state}: ..."))
    return f"class {world.class_name}(client.World[{world.own}]):\n" + "\n\n".join(filter(None, parts))


def _inputs(methods: Iterable[Method]) -> str:
    inputs = [_signature("input", "method", each.name, each, "int") for each in methods if each.is_input]
    return _overloads("input", "method", inputs)


def _client(game: Game) -> str:
    joins = [
        _signature("join", "room", room.name, room.join, room.class_name, "history: int = 0")
        for room in game.rooms
    ]
    joins.append("async def join(self, room: str, *, history: int = 0) -> client.Room[Any]: ...")
    worlds = [
        f"async def world(self, name: Literal[{json.dumps(world.name)}], /, *, chunks: bool = True)"
        f" -> {world.class_name}: ..."
        for world in game.worlds
    ]
    states = [
        f"def game_state(self, name: Literal[{json.dumps(name)}], /) -> client.SharedState[{record}]: ..."
        for name, record in game.states.items()
    ]
    parts = [
        _overloads("game_state", "name", states),
        _calls(game.methods),
        _overloads("join", "room", joins),
        _overloads("world", "name", worlds),
    ]
    return f"class Client(client.Client[{game.shared}]):\n" + "\n\n".join(filter(None, parts))


def _calls(methods: Iterable[Method]) -> str:
    calls = [_signature("call", "method", method.name, method, _type(method.result)) for method in methods]
    return _overloads("call", "method", calls)


def _signature(
    function: str, first: str, name: str, method: Method, result: str, *extra_keywords: str
) -> str:
    """Return the signature of an overload whose first argument is the literal `name`."""
    named = [
        f"{member.name}: {_type(member.type)}{' = ...' if member.is_optional else ''}"
        for member in method.arguments
        if _is_identifier(member.name)
    ]
    taken = {member.name for member in method.arguments}
    keywords = [*extra_keywords, *named]
    rest = ["**fields: Any"] if method.accepts_more else []
    positional_marker = ["/"] if function != "join" else []
    parameters = [
        unique_name("self", taken),
        f"{unique_name(first, taken)}: Literal[{json.dumps(name)}]",
        *positional_marker,
        *(["*"] if keywords else []),
        *keywords,
        *rest,
    ]
    return f"{_define(function)}({', '.join(parameters)}) -> {result}: ..."


def _overloads(function: str, first: str, signatures: list[str]) -> str:
    """Return the definition of a function with these overloads."""
    if len(signatures) > 1:
        mark = "/, " if function != "join" else ""
        implementation = f"{_define(function)}(self, {first}: str, {mark}**fields: Any) -> Any: ..."
        signatures = [*(f"@overload\n{signature}" for signature in signatures), implementation]
    return "\n".join(map(_indented, signatures))


def _define(function: str) -> str:
    """The start of a function's definition. Only some have a reply to await."""
    return f"def {function}" if function in ("input", "of_kind", "game_state") else f"async def {function}"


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
