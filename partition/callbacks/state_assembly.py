"""Checks the kind of a world's state, and builds the class of its read-only copies."""

from __future__ import annotations

import inspect

from msgspec.structs import replace

from connserver.plugin.source_lines import source_of, source_of_attribute
from connserver.protocol.ids import named_id
from connserver.protocol.objects import Object, copied
from connserver.world.declarations import WorldDeclaration
from partition.callbacks.kind_assembly import require_defaults
from partition.callbacks.plugin_table import Method
from partition.callbacks.world_table import StateKind
from partition.objects.kinds import Kind


def state_kind(world: WorldDeclaration, kind: Kind, on_start: Method) -> StateKind:
    """Prepare a subclass of `WorldState`. Raises PluginLoadError if it does not fit."""
    label = f"kind {kind.name} is the state of world {world.name}"
    require_defaults(kind, world.source, label)
    for name, field in kind.fields.items():
        if field.transient or field.sensitive:
            (source_of_attribute(kind.cls, name) or world.source).refuse(
                f"{label}, which every group stores, so {name!r} cannot be transient or sensitive; declare "
                "an ordinary field, which clients do not see either"
            )
    for name, function in inspect.getmembers(kind.cls, inspect.isfunction):
        if name == "think" or (name.startswith("on_") and name != "on_start"):
            source_of(function).refuse(f"{label}, so the server never calls {name}; set a timer in on_start")
    creating = replace(on_start, signature=replace(on_start.signature, me=kind.cls))
    return StateKind(world.name, named_id(kind.name, world.name), kind, _read_only_class(kind), creating)


def _read_only_class(kind: Kind) -> type[Object]:
    cls = kind.cls

    def refuse_change(self: Object, name: str, value: object = None) -> None:
        raise AttributeError(
            f"world.state is read-only; change {name!r} in a method of {cls.__name__}, with "
            f"ctx.call(world.state, {cls.__name__}.method)"
        )

    def copying(name: str) -> property:
        """All handlers share the object, so each read of a list or map gets its own."""
        copy = kind.codecs[name].decode if name in kind.codecs else copied
        return property(lambda self: copy(self.__dict__[name]))

    special = {"__setattr__": refuse_change, "__delattr__": refuse_change, "__module__": cls.__module__}
    return type(cls.__name__, (cls,), {**special, **{name: copying(name) for name in kind.containers}})
