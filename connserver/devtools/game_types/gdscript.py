"""Writes a game as a Godot 4 script, so that the editor can complete its methods and their arguments."""

from __future__ import annotations

import json
import re
from typing import Final, assert_never

from connserver.devtools.game_types.description import Game, Method, RoomKind, World
from connserver.devtools.game_types.shapes import unique_name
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
extends RefCounted
## Written by `cs-cluster types` from the plugins of cluster.toml. To use it:
## [codeblock]
## const Game := preload("%s")
## var game := Game.new(client)
## var match := await game.join_match()
## [/codeblock]
## Where a method has a result, [code]Game.NAME.new(reply.result)[/code] gives its fields.
"""

HELPERS: Final = """\
class Fields:
	extends RefCounted

	var fields: Dictionary

	func _init(of: Dictionary) -> void:
		fields = of

	## Adds the arguments that are not left out. It is here so that the other inner classes can call it.
	static func _given(all: Dictionary, others: Dictionary) -> Dictionary:
		for name: String in others:
			if others[name] != null:
				all[name] = others[name]
		return all"""

PRIMITIVE_TYPES: Final = {
    "text": "String",
    "integer": "int",
    "number": "float",
    "boolean": "bool",
    "bytes": "String",
    "null": "Variant",
    "any": "Variant",
    "reference": "String",
    "id": "String",
}

_RESERVED: Final = """\
and as assert await bool break breakpoint class class_name const continue elif else enum extends false
float for func if in int is match namespace not null or pass preload return self signal static super trait
true var void when while yield

add_user_signal call call_deferred callv can_translate_messages cancel_free connect disconnect emit_signal
free get get_class get_incoming_connections get_indexed get_instance_id get_meta get_meta_list
get_method_argument_count get_method_list get_property_list get_reference_count get_script
get_signal_connection_list get_signal_list get_translation_domain has_connections has_meta has_method
has_signal has_user_signal init_ref is_blocking_signals is_class is_connected is_queued_for_deletion
notification notify_property_list_changed property_can_revert property_get_revert property_list_changed
reference remove_meta remove_user_signal script script_changed set set_block_signals set_deferred
set_indexed set_message_translation set_meta set_script set_translation_domain to_string tr tr_n
unreference

_given client fields room shared
"""
RESERVED: Final = frozenset(_RESERVED.split())
"""GDScript's keywords, the members of `RefCounted`, and the names that the generated code uses itself."""


def write_gdscript(game: Game, path: str) -> str:
    """Return the script. `path` is its location in the Godot project."""
    shared = _class(game.shared)
    own = [
        "var client: ConnServerClient",
        f"## What the plugins share of the user's own object.\nvar shared: {shared}",
        f"func _init(of: ConnServerClient) -> void:\n\tclient = of\n\tshared = {shared}.new(of.shared)",
    ]
    # Dictionaries, because an `enum` cannot hold strings. The suffix avoids Godot's classes, such as `Color`.
    own += [
        f"const {name}Enum := {json.dumps(enum.members, ensure_ascii=False)}"
        for name, enum in game.enums.items()
    ]
    names: list[str] = []
    calls = [_method(method, "client", names) for method in game.methods]
    calls += [_join(room, names) for room in game.rooms]
    calls += [_join_world(world, names) for world in game.worlds]
    calls += [
        f"var {_name(f'{name}_state', names)}: {_class(record)}:\n\tget:\n"
        f"\t\treturn {_class(record)}.new(client.game_state({json.dumps(name)}).shared)"
        for name, record in game.states.items()
    ]
    classes = [*map(_room, game.rooms), *map(_world, game.worlds)]
    classes += [_record(name, members) for name, members in game.records.items() if name != "Done"]
    return HEADER % path + "\n" + "\n\n".join([*own, *calls, HELPERS, *classes]) + "\n"


def _class(record: str) -> str:
    """Return a record's class name. The suffix prevents collisions with Godot's own classes."""
    return record + "Fields"


def _room_class(room: RoomKind) -> str:
    return room.class_name + "Room"


def _name(preferred: str, others: list[str]) -> str:
    """Return a unique identifier, such as `match_steer` for "match.steer", and append it to `others`."""
    name = re.sub(r"\W", "_", preferred, flags=re.ASCII)
    name = unique_name(f"{name}_" if name in RESERVED or name[:1].isdecimal() else name, {*others})
    others.append(name)
    return name


def _record(name: str, members: tuple[Member, ...]) -> str:
    parts = [f"class {_class(name)}:\n\textends Fields"]
    names: list[str] = []
    for member in members:
        type_ = "Variant" if member.is_optional else _type(member.type)
        value = f"fields.get({json.dumps(member.name)})"
        lines = [f"\tvar {_name(member.name, names)}: {type_}:", "\t\tget:"]
        lines += [f"\t\t\t{line}" for line in _read(type_, value)]
        parts.append("\n".join(lines))
    return "\n\n".join(parts)


def _read(type_: str, value: str) -> list[str]:
    """The body of a function that returns this value as this type."""
    container, _, item = type_.removesuffix("]").partition("[")
    item = item.removeprefix("String, ")
    if not item:
        return [f"return {type_}.new({value})" if type_.endswith("Fields") else f"return {value}"]
    if not item.endswith("Fields"):
        statements = [f"found.assign({value})"]
    elif container == "Array":
        statements = [f"for one: Dictionary in {value}:", f"\tfound.append({item}.new(one))"]
    else:
        statements = [f"for key: String in {value}:", f"\tfound[key] = {item}.new({value}[key])"]
    return [f"var found: {type_} = {'[]' if container == 'Array' else '{}'}", *statements, "return found"]


def _room(room: RoomKind) -> str:
    shared = _class(room.shared)
    parts = [
        f"class {_room_class(room)}:\n\textends RefCounted",
        "\tvar room: ConnServerRoom",
        f"\tvar shared: {shared}",
        f"\tfunc _init(of: ConnServerRoom) -> void:\n\t\troom = of\n\t\tshared = {shared}.new(of.shared)",
    ]
    names: list[str] = []
    parts += [_indented(_method(method, "room", names)) for method in room.methods]
    parts += [_indented(_input(method, "room", names)) for method in room.methods if method.is_input]
    return "\n\n".join(parts)


def _world(world: World) -> str:
    own = _class(world.own)
    parts = [
        "var world: ConnServerWorld",
        "## The avatar's public and private fields.\n"
        f"var own: {own}:\n\tget:\n\t\treturn {own}.new(world.me.fields)",
        "func _init(of: ConnServerWorld) -> void:\n\tworld = of",
    ]
    names = ["world", "own"]
    if world.state:
        state = _class(world.state)
        parts.insert(1, f"var {_name('state', names)}: {state}:\n\tget:\n\t\treturn {state}.new(world.state)")
    # With `self`, because an argument can be named `world`.
    parts += [_method(method, "self.world", names) for method in world.methods]
    parts += [_input(method, "self.world", names) for method in world.methods if method.is_input]
    parts += [
        "## The entity's fields, or null if it is of another kind.\n"
        f"func {_name(f'as_{kind}', names)}(entity: ConnServerEntity) -> {_class(record)}:\n"
        f"\treturn {_class(record)}.new(entity.fields) if entity.kind == {json.dumps(kind)} else null"
        for kind, record in world.entities.items()
    ]
    return "\n\n".join([f"class {world.class_name}:\n\textends RefCounted", *map(_indented, parts)])


def _join_world(world: World, names: list[str]) -> str:
    expression = f"{world.class_name}.new(await client.join_world({json.dumps(world.name)}))"
    return f"func {_name(f'join_{world.name}', names)}() -> {world.class_name}:\n\treturn {expression}"


def _indented(text: str) -> str:
    return "\n".join(f"\t{line}" for line in text.split("\n"))


def _join(room: RoomKind, names: list[str]) -> str:
    parameters, fields = _arguments(room.join)
    expression = f"{_room_class(room)}.new(await client.join({json.dumps(room.name)}, {fields}))"
    name = _name(f"join_{room.name}", names)
    return f"func {name}({parameters}) -> {_room_class(room)}:\n\treturn {expression}"


def _method(method: Method, target: str, names: list[str]) -> str:
    parameters, fields = _arguments(method)
    type_ = _type(method.result)
    result = "" if type_ in ("DoneFields", "Variant") else f"## Result: {type_}\n"
    called = f"await {target}.call_method({json.dumps(method.name)}, {fields})"
    return f"{result}func {_name(method.name, names)}({parameters}) -> ConnServerReply:\n\treturn {called}"


def _input(method: Method, target: str, names: list[str]) -> str:
    parameters, fields = _arguments(method)
    name = _name(f"input_{method.name}", names)
    return f"func {name}({parameters}) -> int:\n\treturn {target}.input({json.dumps(method.name)}, {fields})"


def _arguments(method: Method) -> tuple[str, str]:
    """Return a function's parameter list, and the expression for its message. Optional ones default to
    null.
    """
    names: list[str] = []
    parameters: list[str] = []
    required: list[str] = []
    optional: list[str] = []
    for argument in sorted(method.arguments, key=lambda argument: argument.is_optional):
        name = _name(argument.name, names)
        parameters.append(
            f"{name}: Variant = null" if argument.is_optional else f"{name}: {_argument(argument.type)}"
        )
        (optional if argument.is_optional else required).append(f"{json.dumps(argument.name)}: {name}")
    fields = f"{{{', '.join(required)}}}"
    if optional:
        fields = f"Fields._given({fields}, {{{', '.join(optional)}}})"
    if method.accepts_more:
        more = _name("more", names)
        parameters.append(f"{more} := {{}}")
        fields = f"{more}.merged({fields}, true)"
    return ", ".join(parameters), fields


def _argument(type_: Type) -> str:
    """Return a parameter's type. The elements of maps and lists are untyped, because the server checks
    them.
    """
    name = _type(type_).partition("[")[0]
    return "Dictionary" if name.endswith("Fields") else name


def _type(type_: Type) -> str:
    match type_:
        case Primitive(name):
            return PRIMITIVE_TYPES[name]
        case Record(name):
            return _class(name)
        case ListOf(item):
            inner = _type(item).partition("[")[0]
            return "Array" if inner == "Variant" else f"Array[{inner}]"
        case MapOf(item):
            inner = _type(item).partition("[")[0]
            return "Dictionary" if inner == "Variant" else f"Dictionary[String, {inner}]"
        case TupleOf():
            return "Array"
        case Choice(values):
            return "String" if all(isinstance(value, str) for value in values) else "Variant"
        case OneOf() | Unknown():
            return "Variant"
        case _:
            assert_never(type_)
