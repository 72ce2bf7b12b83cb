"""Refuses declarations that can never have the effect that their author expects."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from connserver.plugin.declarations import KindDeclaration
from connserver.plugin.registry import Plugin
from connserver.plugin.room_declarations import HOOKS, declaration_of
from connserver.plugin.rooms import RoomObject
from connserver.plugin.source_lines import source_of
from connserver.protocol.objects import Object
from partition.declared.plugin_table import PluginTable
from partition.loading.class_methods import base_of

_USER_EVENTS: Final = (
    "on_join", "on_leave", "on_expire", "on_lost", "on_back", "on_http", "on_payment", "on_profile",
    "on_export", "on_delete",
)  # fmt: skip
_AT_CREATION: Final = "call it from the method that creates the object, or for a user, from @plugin.on_join"
_AT_DELETION: Final = "call it before ctx.objects.delete, or for a user, declare @plugin.on_delete"

REMEDIES: Final = {
    **{name: f"for users, declare a function with @plugin.{name} outside the class" for name in _USER_EVENTS},
    "on_create": _AT_CREATION,
    "on_spawn": _AT_CREATION,
    "on_start": _AT_CREATION,
    "on_delete": _AT_DELETION,
    "on_end": _AT_DELETION,
    "__post_init__": "a kind is no dataclass, so use defaults, or pass the values when you create the object",
    "think": "run it with ctx.timer(…).set(self.think, every_s=…)",
}
"""By the name of a hook, what works in a class that lacks it."""
SQUASHED: Final = {hook.replace("_", ""): hook for hook in (*HOOKS, "on_spawn")}
"""The hooks by their names in camel case, such as `onJoin`, in lower case."""


def report_idle_declarations(plugin: Plugin, table: PluginTable) -> None:
    """Check a plugin's kinds in a table that has all methods and its kind of users."""
    for kind in plugin.kinds:
        _check_hooks(kind, plugin)
        is_spread = base_of(kind.cls) is not Object or table.is_scattered(table.kinds.of_class(kind.cls))
        if kind.unique and is_spread:
            kind.source.report(
                f"kind {kind.name}: `unique` holds only within a partition, and the server spreads these "
                f"objects over all partitions, so several can have the same {kind.unique[0]!r}; claim each "
                "value as a named object instead of `unique`, as in docs/reference/objects.md#unique-values"
            )


def _check_hooks(kind: KindDeclaration, plugin: Plugin) -> None:
    base = base_of(kind.cls)
    misspelled = {name: SQUASHED[name.lower()] for name in dir(kind.cls) if name.lower() in SQUASHED}
    renames = {name: f"rename it to {hook}" for name, hook in misspelled.items()}
    for name, remedy in (REMEDIES | renames).items():
        if base not in (Object, RoomObject) and name not in ("__post_init__", *renames):
            continue  # entities and states refuse every hook that they lack
        function = getattr(kind.cls, name, None)
        if not inspect.isfunction(function) or hasattr(base, name) or declaration_of(kind.cls, name):
            continue
        if not _is_used(name, function, plugin):
            source_of(function).report(f"kind {kind.name}: the server never calls {name}; {remedy}")


def _is_used(name: str, function: Callable[..., Any], plugin: Plugin) -> bool:
    """Whether the game's source refers to a method, other than through `super()`."""
    reference = re.compile(rf"(?<!super\(\))(?<!plugin)\.{name}\b".encode())
    files = [Path(source_of(function).file)]
    if plugin.folder:
        files += Path(plugin.folder).rglob("*.py")
    for file in files:
        with suppress(OSError):
            if reference.search(file.read_bytes()):
                return True
    return False
