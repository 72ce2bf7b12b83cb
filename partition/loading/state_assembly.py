"""Checks the kinds that hold the state of a game, a world or an instance, and builds read-only copies."""

from __future__ import annotations

import inspect
from collections.abc import Iterable, Mapping
from typing import get_type_hints

from msgspec.structs import replace

from connserver.errors import AdvisesCall
from connserver.plugin.registry import Plugin
from connserver.plugin.source_lines import SourceLine, source_of, source_of_attribute
from connserver.plugin.state import GameState
from connserver.protocol.ids import named_id
from connserver.protocol.objects import Object, copied
from connserver.protocol.references import Ref
from connserver.world import Instance, WorldState
from partition.declared.plugin_table import PluginTable
from partition.declared.world_table import InstanceKind, StateKind
from partition.kernel.handlers.methods import Method
from partition.loading.class_methods import ClassMethods
from partition.loading.kind_assembly import require_defaults
from partition.objects.schema.kinds import Kind


def add_game_states(plugin: Plugin, table: PluginTable) -> None:
    """Add a plugin's states that belong to no world."""
    for declared in plugin.kinds:
        if issubclass(declared.cls, GameState) and not issubclass(declared.cls, WorldState):
            add_state(declared.cls, plugin, table, declared.source)


def add_state(
    cls: type[GameState], plugin: Plugin, table: PluginTable, source: SourceLine, world: str = ""
) -> StateKind:
    """Add a state of the game or of a world. Raises PluginLoadError if it does not fit."""
    kind = table.kinds.of_class(cls)
    on_start = ClassMethods(cls, plugin, table).add_internals()["on_start"]
    label = f"kind {kind.name} is the state of " + (f"world {world}" if world else "the game")
    require_defaults(kind, source, label)
    for name, field in kind.fields.items():
        if field.transient or field.sensitive:
            (source_of_attribute(kind.cls, name) or source).refuse(
                f"{label}, which every group stores, so {name!r} cannot be transient or sensitive; declare "
                "an ordinary field, which clients do not see either"
            )
    _refuse_other_hooks(kind, label)
    creating = replace(on_start, signature=replace(on_start.signature, me=kind.cls))
    name = world or kind.name
    read_only = _read_only_class(kind, "world.state" if world else f"ctx.state({cls.__name__})")
    state = StateKind(name, world, named_id(kind.name, name), kind, read_only, creating)
    if not world:
        table.states[cls] = state
    return state


def instance_kind(cls: type[Instance], kind: Kind, methods: Mapping[str, Method]) -> InstanceKind:
    """Prepare a subclass of `Instance`. Raises PluginLoadError if it does not fit."""
    label, source = f"kind {kind.name} is the state of an instance", cls.DECLARATION.source
    require_defaults(kind, source, label)
    _refuse_other_hooks(kind, label)
    owner = kind.fields["owner"]
    if get_type_hints(cls)["owner"] != Ref[Object] | None or owner.transient or owner.default is not None:
        source.refuse(f"{label}, which inherits the field `owner`; give your own field another name")
    is_started = cls.on_start is not Instance.on_start
    return InstanceKind(
        kind, cls, {name: each for name, each in methods.items() if is_started or name != "on_start"}
    )


def by_map(instances: Iterable[InstanceKind], state: StateKind | None) -> dict[str, InstanceKind]:
    """Return a world's kinds of instances by their stored maps. Raises PluginLoadError if they conflict."""
    kinds: dict[str, InstanceKind] = {}
    taken = {field.name for field in state.kind.shared} if state is not None else set()
    for instance in instances:
        declared = instance.cls.DECLARATION
        if (other := kinds.setdefault(declared.stored_map, instance)) is not instance:
            declared.source.refuse(
                f"instance {declared.name}: the map {declared.map} already has {other.cls.__name__}; keep one"
            )
        if clashes := sorted(taken & {field.name for field in instance.kind.shared}):
            declared.source.refuse(
                f"instance {declared.name}: the world's state also has a shared field {clashes[0]!r}, and "
                "clients read both as world.state; rename one"
            )
    return kinds


def _refuse_other_hooks(kind: Kind, label: str) -> None:
    for name, function in inspect.getmembers(kind.cls, inspect.isfunction):
        if name == "think" or (name.startswith("on_") and name != "on_start"):
            source_of(function).refuse(f"{label}, so the server never calls {name}; set a timer in on_start")


def _read_only_class(kind: Kind, expression: str) -> type[Object]:
    cls = kind.cls

    def refuse_change(self: Object, name: str, value: object = None) -> None:
        raise AttributeError(
            AdvisesCall(
                f"{expression} is read-only; change {name!r} in a method of {cls.__name__}, with "
                f"ctx.call({expression}, {cls.__name__}.method)"
            )
        )

    def copying(name: str) -> property:
        """All handlers share the object, so each read of a list or map gets its own."""
        copy = kind.codecs[name].decode if name in kind.codecs else copied
        return property(lambda self: copy(self.__dict__[name]))

    special = {"__setattr__": refuse_change, "__delattr__": refuse_change, "__module__": cls.__module__}
    return type(cls.__name__, (cls,), {**special, **{name: copying(name) for name in kind.containers}})
