"""Writes a game as TypeScript definitions, for `Client.open<Game>(…)` of connserver.js."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from typing import Final, assert_never

from connserver.devtools.game_types.description import Game, Method, RoomKind, World
from connserver.devtools.game_types.shapes import Enumeration
from connserver.protocol.annotations import (
    NO_DEFAULT,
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
    walk,
)

PRIMITIVE_TYPES: Final = {
    "text": "string",
    "integer": "number",
    "number": "number",
    "boolean": "boolean",
    "bytes": "string",
    "null": "null",
    "any": "any",
    "reference": "string",
    "id": "string",
}

_is_identifier = re.compile(r"[A-Za-z_]\w*\Z", re.ASCII).match


def write_typescript(game: Game, module: str, *, with_values: bool = False) -> str:
    """Return the definitions. `module` is the file's name without its extension.

    `with_values` adds the constants of enums, which a .d.ts file cannot provide at run time.
    """
    lines = [
        "// Written by `cs-cluster types` from the plugins of cluster.toml. To use it:",
        f'//   import type {{ Game }} from "./{module}.js";',
        "//   const me = await Client.open<Game>(…);",
    ]
    if game.enums and not with_values:
        lines.append("// This file has no values, so write an enum's member as in `3 satisfies Rank.LEADER`.")
    for name, enum in game.enums.items():
        lines += _enum(name, enum, with_values)
    for name, members in game.records.items():
        lines += ["", f"export interface {name} {{", *(f"  {_member(member)};" for member in members), "}"]
    lines += ["", "export interface Game {", f"  shared: {game.shared};", *_methods(game.methods, "  ")]
    rooms = [line for room in game.rooms for line in _room(room)]
    lines += ["  rooms: {", *rooms, "  };"]
    if game.states:
        states = (f"    {_key(name)}: {record};" for name, record in game.states.items())
        lines += ["  states: {", *states, "  };"]
    if game.watched:
        watched = (f"    {_key(name)}: {record};" for name, record in game.watched.items())
        lines += ["  watched: {", *watched, "  };"]
    if game.worlds:
        lines += ["  worlds: {", *(line for world in game.worlds for line in _world(world)), "  };"]
    return "\n".join([*lines, "}"]) + "\n"


def _enum(name: str, enum: Enumeration, with_values: bool) -> list[str]:
    """A TypeScript `enum` would reject plain strings, and `const enum` does not work with bundlers."""
    values = {member: json.dumps(value) for member, value in enum.members.items()}
    lines = ["", f"export type {name} = {_type(enum.type)};", f"export declare namespace {name} {{"]
    lines += [*(f"  type {member} = {value};" for member, value in values.items()), "}"]
    if with_values:
        constants = (f"  {member}: {value}," for member, value in values.items())
        lines += [f"export const {name} = {{", *constants, "} as const;"]
    return lines


def _room(room: RoomKind) -> list[str]:
    head = [
        f"    {_key(room.name)}: {{",
        f"      shared: {room.shared};",
        f"      join: {_fields(room.join)};",
    ]
    return [*head, *_methods_and_inputs(room.methods), "    };"]


def _world(world: World) -> list[str]:
    entities = "; ".join(f"{_key(kind)}: {record}" for kind, record in world.entities.items())
    head = [
        f"    {_key(world.name)}: {{",
        f"      entities: {{ {entities} }};",
        f"      avatar: {json.dumps(world.avatar)};",
        f"      own: {world.own};",
        *([f"      state: {world.state};"] if world.state else []),
    ]
    return [*head, *_methods_and_inputs(world.methods), "    };"]


def _methods_and_inputs(methods: tuple[Method, ...]) -> list[str]:
    inputs = " | ".join(json.dumps(method.name) for method in methods if method.is_input) or "never"
    return [*_methods(methods, "      "), f"      inputs: {inputs};"]


def _methods(methods: Iterable[Method], indent: str) -> list[str]:
    return [f"{indent}methods: {{", *(f"{indent}  {_method(method)};" for method in methods), f"{indent}}};"]


def _method(method: Method) -> str:
    mark = "?" if all(member.is_optional for member in method.arguments) else ""
    fields = f"fields{mark}: {_fields(method)}" if method.arguments or method.accepts_more else ""
    return f"{_key(method.name)}({fields}): {_type(method.result)}"


def _fields(method: Method) -> str:
    members = [*map(_argument, method.arguments), *(["[name: string]: any"] if method.accepts_more else [])]
    return f"{{ {'; '.join(members)} }}" if members else "{}"


def _member(member: Member) -> str:
    return f"{_key(member.name)}{'?' if member.is_optional else ''}: {_type(member.type)}"


def _argument(member: Member) -> str:
    return _member(Member(member.name, _as_sent(member.type), not member.is_required))


def _as_sent(type_: Type) -> Type:
    """Spell out the records in which a client can omit members. It always receives them all."""
    records = (each for each in walk(type_) if isinstance(each, Record))
    if all(member.default is NO_DEFAULT for record in records for member in record.members):
        return type_
    match type_:
        case Record(_, members):
            return Record(f"{{ {'; '.join(map(_argument, members))} }}", members)
        case ListOf(item) | MapOf(item):
            return type(type_)(_as_sent(item))
        case TupleOf(items) | OneOf(items):
            return type(type_)(tuple(map(_as_sent, items)))
    return type_


def _key(name: str) -> str:
    return name if _is_identifier(name) else json.dumps(name)


def _type(type_: Type) -> str:
    match type_:
        case Primitive(name):
            return PRIMITIVE_TYPES[name]
        case Record(name) | Choice(cls=str(name)):
            return name
        case ListOf(item):
            return f"({_type(item)})[]" if " | " in _type(item) else f"{_type(item)}[]"
        case TupleOf(items):
            return f"[{', '.join(map(_type, items))}]"
        case MapOf(item):
            return f"{{ [key: string]: {_type(item)} }}"
        case OneOf(options):
            return " | ".join(dict.fromkeys(map(_type, options)))
        case Choice(values):
            return " | ".join(json.dumps(value) for value in values)
        case Unknown():
            return "any"
        case _:
            assert_never(type_)
