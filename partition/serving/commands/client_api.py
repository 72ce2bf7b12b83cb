"""Describes what clients can call in the running plugins, for the forms of the console's playground.

A description is that of the built-in `methods`, in which each argument also has the `shape` of its type.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from connserver.cluster.admin_api.objects import ClientApi, GetClientApi
from connserver.protocol.annotations import Choice, ListOf, MapOf, OneOf, Primitive, Record, TupleOf, Type
from partition.declared.plugin_table import RoomKind
from partition.group import Group
from partition.kernel.handlers.arguments import Parameter
from partition.kernel.handlers.methods import Method


def get_client_api(request: GetClientApi, group: Group, now: float) -> ClientApi:
    """Handle `GetClientApi`."""
    plugins = group.plugins
    chunk_methods = {f"{name}.chunk" for name in plugins.worlds}  # only the libraries call these
    return ClientApi(
        methods=[_method(method) for method in plugins.client_methods() if method.name not in chunk_methods],
        joins=[join for _, room in sorted(plugins.rooms.items()) for join in _joins(room)],
        worlds=sorted(plugins.worlds),
        states=sorted(state.name for state in plugins.states.values() if state.kind.shared),
    )


def _method(method: Method) -> dict[str, Any]:
    arguments = _arguments(method.signature.parameters)
    return {**method.describe(), "arguments": arguments, "roles": sorted(method.roles)}


def _joins(room: RoomKind) -> list[dict[str, Any]]:
    """Describe the join of a member, and that of a spectator if the kind allows any."""
    joins = []
    if room.join is not None:
        arguments = _arguments((*room.by, *room.join.signature.parameters))
        joins.append({"room": room.name, "watch": False, "arguments": arguments})
    if (on_watch := room.hooks.get("on_watch")) is not None:
        arguments = _arguments(on_watch.signature.parameters)
        joins.append({"room": room.name, "watch": True, "arguments": arguments})
    return joins


def _arguments(parameters: Iterable[Parameter]) -> list[dict[str, Any]]:
    by_name = {each.name: each for each in parameters}  # `on_join` can also take a matchmaking field
    return [{**each.describe(), "shape": _shape(each.declared)} for each in by_name.values()]


def _shape(type_: Type) -> dict[str, Any]:
    match type_:
        case Primitive(name):
            return {"kind": name}
        case Choice(values):
            return {"kind": "choice", "values": values}
        case ListOf(item) | TupleOf((item,), repeats=True):
            return {"kind": "list", "item": _shape(item)}
        case MapOf(item):
            return {"kind": "map", "item": _shape(item)}
        case TupleOf(items):
            return {"kind": "tuple", "items": [*map(_shape, items)]}
        case OneOf(options):
            return {"kind": "union", "options": [*map(_shape, options)]}
        case Record(name, members):
            described = [
                {"name": each.name, "required": each.is_required, "shape": _shape(each.type)}
                for each in members
            ]
            return {"kind": "record", "name": name, "members": described}
    return {"kind": "reference"}  # an object that the method borrows
