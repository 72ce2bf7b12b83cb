"""Writes a game as a C# class for the Unity library: its methods, rooms and shared fields."""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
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

HEADER: Final = """\
// Written by `cs-cluster types` from the plugins of cluster.toml. To use it:
//
//     var game = new %s(client);
//     var match = await game.JoinMatch();
//
// Enum members are constants with the plain values. Compare numeric ones with Equals.
namespace ConnServer
{
    using System;
    using System.Collections.Generic;
    using System.Threading.Tasks;
"""

HELPERS: Final = """\
/// <summary>Adds the arguments that are not left out.</summary>
static Map Given(Map fields, params object[] others)
{
    for (int index = 0; index < others.Length; index += 2)
    {
        if (others[index + 1] != null)
            fields[(string)others[index]] = others[index + 1];
    }
    return fields;
}

static Dictionary<string, T> All<T>(Map fields, Func<object, T> read)
{
    var all = new Dictionary<string, T>();
    foreach (var field in fields)
        all[field.Key] = read(field.Value);
    return all;
}"""

GETTERS: Final = {
    "string": "GetText",
    "long": "GetInteger",
    "double": "GetNumber",
    "bool": "GetFlag",
    "Map": "GetMap",
    "List<object>": "GetList",
    "object": "Get",
}
"""Types that received values can have, and the method of `Map` that returns a field of this type."""

_KEYWORDS: Final = """\
abstract as await base bool break byte case catch char checked class const continue decimal default delegate
do double else enum event explicit extern false finally fixed float for foreach goto if implicit in int
interface internal is lock long namespace new null object operator out override params private protected
public readonly ref return sbyte sealed short sizeof stackalloc static string struct switch this throw true
try typeof uint ulong unchecked unsafe ushort using virtual void volatile while
"""
KEYWORDS: Final = frozenset(_KEYWORDS.split())

_RESERVED: Final = """\
Equals Finalize GetHashCode GetType MemberwiseClone ReferenceEquals ToString

CallError Client ClientState ConnServerError DirectEvent EventsLost Map NetValue Prediction
PredictionOptions Refused Room RoomMessage SessionOver SharedChange Shares SmoothedField Unreachable

All Dictionary Fields Func Given List Shared Task
"""
RESERVED: Final = frozenset(_RESERVED.split())
"""The members of `object`, the library's classes, and the names that the generated code uses itself."""


@dataclass(frozen=True, slots=True)
class _Shape:
    """A C# type. `received` is the decoded value's type, and `expression` a template that converts it."""

    name: str
    received: str
    expression: str = "{}"
    can_be_null: bool = False

    @property
    def declared_name(self) -> str:
        return f"{self.name}?" if self.can_be_null and self.name in ("long", "double", "bool") else self.name

    def read(self, value: str, typed: str) -> str:
        """Return an expression of this type, given the received value as `object` (`value`) and cast
        (`typed`).
        """
        expression = self.expression.format(typed)
        return (
            f"{value} == null ? ({self.declared_name})null : {expression}" if self.can_be_null else expression
        )

    def read_item(self, value: str) -> str:
        """Return an expression of this type for an element of a list or map."""
        match self.received:
            case "object":
                return value
            case "long":
                typed = f"(long)(double){value}"
            case "List<object>":
                typed = f"((List<object>){value})"
            case _:
                typed = f"({self.received}){value}"
        return self.read(value, typed)


PRIMITIVE_TYPES: Final = {
    "text": _Shape("string", "string"),
    "integer": _Shape("long", "long"),
    "number": _Shape("double", "double"),
    "boolean": _Shape("bool", "bool"),
    "bytes": _Shape("string", "string"),
    "null": _Shape("object", "object"),
    "any": _Shape("object", "object"),
    "reference": _Shape("string", "string"),
    "id": _Shape("string", "string"),
}


def write_csharp(game: Game, name: str) -> str:
    """Return the source code. The class is named after `name`, the file's name without its extension."""
    records = {name: members for name, members in game.records.items() if name != "Done"}
    classes = {
        *map(_class, records),
        *map(_room_class, game.rooms),
        *(world.class_name for world in game.worlds),
    }
    names = {*classes, *RESERVED}
    game_class = _name(name, names)
    shared = _class(game.shared)
    parts = [
        "public readonly Client Client;",
        f"/// <summary>What the plugins share of the user's own object.</summary>\n"
        f"public {shared} Shared => new {shared}(Client.Shared);",
        f"public {game_class}(Client client)\n{{\n    Client = client;\n}}",
        *(_method(method, "Client", names) for method in game.methods),
        *(_join(room, names) for room in game.rooms),
        *(_join_world(world, names) for world in game.worlds),
        *(
            f"public {_class(record)} {_name(f'{state}_state', names)} =>\n"
            f"    new {_class(record)}(Client.GameState({json.dumps(state)}).Shared);"
            for state, record in game.states.items()
        ),
        HELPERS,
        *(_room(room) for room in game.rooms),
        *(_world(world) for world in game.worlds),
        *(_record(name, members) for name, members in records.items()),
        *(_enum(_name(f"{name}Enum", names), enum) for name, enum in game.enums.items()),
    ]
    return f"{HEADER % game_class}\n{_indented(_block(f'public sealed class {game_class}', parts))}\n}}\n"


def _block(head: str, parts: list[str]) -> str:
    return f"{head}\n{{\n{_indented(_joined(parts))}\n}}"


def _joined(parts: list[str]) -> str:
    return "\n\n".join(parts)


def _indented(text: str) -> str:
    return "\n".join(f"    {line}" if line else "" for line in text.split("\n"))


def _class(record: str) -> str:
    return f"{record}Fields"


def _room_class(room: RoomKind) -> str:
    return f"{room.class_name}Room"


def _name(preferred: str, taken: set[str]) -> str:
    """Return a unique PascalCase name, such as `MatchSteer` for "match.steer", and add it to `taken`."""
    valid = "".join(letter if f"a{letter}".isidentifier() else "_" for letter in preferred)
    name = "".join(word[:1].upper() + word[1:] for word in valid.split("_"))
    name = unique_name(name if name.isidentifier() else f"_{name}", taken)
    taken.add(name)
    return name


def _parameter(preferred: str, taken: set[str]) -> str:
    name = _name(preferred, taken)
    name = name[:1].lower() + name[1:]
    return f"@{name}" if name in KEYWORDS else name


def _enum(class_: str, enum: Enumeration) -> str:
    """Each constant has the type in which it is received, so that `Equals` works."""
    types = {str: "string", bool: "bool", int: "long" if isinstance(enum.type, Primitive) else "double"}
    names = {class_, "Equals"}
    constants = (
        f"public const {types.get(type(value), 'double')} {_name(name.lower(), names)} = {json.dumps(value)};"
        for name, value in enum.members.items()
    )
    return _block(f"public static class {class_}", ["\n".join(constants)])


def _record(name: str, members: tuple[Member, ...]) -> str:
    class_ = _class(name)
    names = {class_, *RESERVED}
    fields = []
    for member in members:
        shape = _shape(member.type)
        key = json.dumps(member.name, ensure_ascii=False)
        if member.is_optional:
            shape = replace(shape, can_be_null=True)
        read = shape.read(f"Fields.Get({key})", f"Fields.{GETTERS[shape.received]}({key})")
        fields.append(f"public {shape.declared_name} {_name(member.name, names)} => {read};")
    constructor = f"public readonly Map Fields;\n\npublic {class_}(Map fields)\n{{\n    Fields = fields;\n}}"
    parts = [constructor]
    if fields:
        parts.append("\n".join(fields))
    return _block(f"public sealed class {class_}", parts)


def _room(room: RoomKind) -> str:
    class_ = _room_class(room)
    shared = _class(room.shared)
    names = {class_, *RESERVED}
    parts = [
        "public readonly Room Room;",
        f"public {shared} Shared => new {shared}(Room.Shared);",
        f"public {class_}(Room room)\n{{\n    Room = room;\n}}",
        *(_method(method, "Room", names) for method in room.methods),
        *(_input(method, "Room", names) for method in room.methods if method.is_input),
    ]
    return _block(f"public sealed class {class_}", parts)


def _world(world: World) -> str:
    class_ = world.class_name
    own = _class(world.own)
    names = {class_, "World", "Own", *RESERVED}
    state = _class(world.state) if world.state else ""
    parts = [
        "public readonly WorldView World;",
        "/// <summary>The avatar's public and private fields.</summary>\n"
        f"public {own} Own => new {own}(World.Me.Fields);",
        *([f"public {state} {_name('state', names)} => new {state}(World.State);"] if state else []),
        f"public {class_}(WorldView world)\n{{\n    World = world;\n}}",
        *(_method(method, "World", names) for method in world.methods),
        *(_input(method, "World", names) for method in world.methods if method.is_input),
        *(
            "/// <summary>The entity's fields, or null if it is of another kind.</summary>\n"
            f"public {_class(record)} {_name(f'as_{kind}', names)}(WorldEntity entity) =>\n"
            f"    entity.Kind == {json.dumps(kind)} ? new {_class(record)}(entity.Fields) : null;"
            for kind, record in world.entities.items()
        ),
    ]
    return _block(f"public sealed class {class_}", parts)


def _join_world(world: World, names: set[str]) -> str:
    return (
        f"public async Task<{world.class_name}> {_name(f'join_{world.name}', names)}() =>\n"
        f"    new {world.class_name}(await Client.JoinWorld({json.dumps(world.name)}));"
    )


def _join(room: RoomKind, names: set[str]) -> str:
    parameters, fields = _arguments(room.join)
    class_ = _room_class(room)
    return (
        f"public async Task<{class_}> {_name(f'join_{room.name}', names)}({parameters}) =>\n"
        f"    new {class_}(await Client.Join({json.dumps(room.name)}, {fields}));"
    )


def _method(method: Method, target: str, names: set[str]) -> str:
    parameters, fields = _arguments(method)
    call = f"{target}.Call({json.dumps(method.name)}, {fields})"
    name = _name(method.name, names)
    match method.result:
        case Record("Done"):
            return f"public Task {name}({parameters}) =>\n    {call};"
        case Record(result):
            class_ = _class(result)
            return f"public async Task<{class_}> {name}({parameters}) =>\n    new {class_}(await {call});"
    return f"public Task<Map> {name}({parameters}) =>\n    {call};"


def _input(method: Method, target: str, names: set[str]) -> str:
    parameters, fields = _arguments(method)
    return (
        "/// <summary>Sends an input, which has no reply, and returns its number.</summary>\n"
        f"public long {_name(f'input_{method.name}', names)}({parameters}) =>\n"
        f"    {target}.Input({json.dumps(method.name)}, {fields});"
    )


def _arguments(method: Method) -> tuple[str, str]:
    """Return a method's parameter list, and the expression for its message. Optional ones default to null."""
    names: set[str] = set()
    parameters = []
    required = []
    optional = []
    for argument in sorted(method.arguments, key=lambda argument: argument.is_optional):
        type_ = _argument(argument.type, argument.is_optional)
        name = _parameter(argument.name, names)
        key = json.dumps(argument.name, ensure_ascii=False)
        if argument.is_optional:
            parameters.append(f"{type_} {name} = null")
            optional += [key, name]
        else:
            parameters.append(f"{type_} {name}")
            required.append(f"[{key}] = {name}")
    expression = "new Map()"
    if method.accepts_more:
        more = _parameter("more", names)
        parameters.append(f"Map {more} = null")
        expression = f"new Map({more} ?? new Map())"
    if required:
        expression = f"{expression.removesuffix('()')} {{ {', '.join(required)} }}"
    if optional:
        expression = f"Given({', '.join([expression, *optional])})"
    return ", ".join(parameters), expression


def _argument(type_: Type, is_optional: bool) -> str:
    """Return a parameter's type. The elements of maps and lists are untyped, because the server checks
    them.
    """
    shape = _shape(type_)
    if shape.received in ("Map", "List<object>"):
        return "Map" if shape.received == "Map" else "System.Collections.IEnumerable"
    return replace(shape, can_be_null=shape.can_be_null or is_optional).declared_name


def _shape(type_: Type, level: int = 1) -> _Shape:
    """Return the C# type. `level` is the nesting depth, which keeps the lambdas' variables distinct."""
    anything = PRIMITIVE_TYPES["any"]
    variable = f"one{level}"
    match type_:
        case Primitive(name):
            return PRIMITIVE_TYPES[name]
        case Record(name):
            return _Shape(_class(name), "Map", f"new {_class(name)}({{}})")
        case ListOf(item):
            inner = _shape(item, level + 1)
            if inner == anything:
                return _Shape("List<object>", "List<object>")
            expression = f"{{}}.ConvertAll({variable} => {inner.read_item(variable)})"
            return _Shape(f"List<{inner.declared_name}>", "List<object>", expression)
        case MapOf(item):
            inner = _shape(item, level + 1)
            if inner == anything:
                return _Shape("Map", "Map")
            expression = f"All({{}}, {variable} => {inner.read_item(variable)})"
            return _Shape(f"Dictionary<string, {inner.declared_name}>", "Map", expression)
        case TupleOf():
            return _Shape("List<object>", "List<object>")
        case Choice(values):
            return PRIMITIVE_TYPES["text"] if all(isinstance(value, str) for value in values) else anything
        case OneOf(options):
            others = [option for option in options if option != Primitive("null")]
            return replace(_shape(others[0], level), can_be_null=True) if len(others) == 1 else anything
        case Unknown():
            return anything
        case _:
            assert_never(type_)
