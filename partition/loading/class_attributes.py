"""Reports mutable class attributes of a kind, such as `board = Board()`, which all its objects would share.

An upper-case name or a `ClassVar` annotation says that sharing is intended.
"""

from __future__ import annotations

import ast
from collections import deque
from datetime import tzinfo
from inspect import isclass, isroutine
from logging import Logger, LoggerAdapter
from struct import Struct
from types import MappingProxyType, ModuleType
from typing import Final

from connserver.plugin.declarations import KindDeclaration
from connserver.plugin.source_lines import class_syntax, source_of_attribute
from connserver.protocol.objects import Object
from partition.loading.kind_assembly import type_of_default

_CONTAINERS: Final = (list, dict, set, deque, bytearray)
_STATELESS: Final = (type(None), Logger, LoggerAdapter, MappingProxyType, ModuleType, Struct, slice, tzinfo)
_MUTATORS: Final = frozenset({
    "add", "append", "appendleft", "clear", "discard", "extend", "insert", "pop", "popitem", "popleft",
    "push", "remove", "reverse", "setdefault", "sort", "update",
})  # fmt: skip


def check_attribute(kind: KindDeclaration, owner: type, name: str, value: object) -> None:
    """Report an attribute without an annotation, which `owner` gives to a kind."""
    if name.isupper() or name.endswith("__") or _is_ours(owner) or not _is_mutable(value):
        return
    if name in ("_abc_impl", "_visible_fields"):
        return  # `abc` and worlds put these into the game's classes
    is_private = name.startswith("_")
    # Private attributes, and those of base classes that are no objects, are often lookup tables.
    has_items = isinstance(value, _CONTAINERS) and bool(value)
    is_table = has_items and (is_private or not issubclass(owner, Object))
    if is_table and not _is_changed(kind.cls, name):
        return
    if isinstance(value, _CONTAINERS) and not is_private:
        default = _suggested_default(value)
        problem = (
            f"kind {kind.name}, field {name!r}: its type is missing; write {name}: {type_of_default(value)} "
            f"= {default}, or {name.upper()} if it never changes: all objects would share the same value"
        )
    else:
        problem = (
            f"kind {kind.name}: all its objects share the one {type(value).__name__} in {name!r}, which is "
            "neither stored nor rolled back; keep state in annotated fields, and build live objects from "
            f"them in a @functools.cached_property, or write {name.upper()} if sharing is intended"
        )
    (source_of_attribute(owner, name) or kind.source).report(problem)


def _suggested_default(container: object) -> str:
    if container:
        return "..."
    if isinstance(container, dict):
        return "{}"
    return "set()" if isinstance(container, set) else "[]"


def _is_ours(cls: type) -> bool:
    return cls.__module__.startswith(("connserver.", "partition."))


def _is_mutable(value: object) -> bool:
    cls = type(value)
    if isinstance(value, tuple):
        return any(map(_is_mutable, value))
    if isclass(value) or isroutine(value) or hasattr(cls, "__get__") or cls.__module__ == "functools":
        return False
    if cls is object or isinstance(value, _STATELESS) or any(map(_is_ours, cls.__mro__)):
        return False
    return cls.__hash__ in (None, object.__hash__)  # by convention, only immutable types hash their value


def _is_changed(cls: type, name: str) -> bool:
    """Whether a class assigns to a part of `self.NAME`, or calls a method that changes it."""
    for base in cls.__mro__:
        syntax = None if _is_ours(base) else class_syntax(base)
        if syntax is None:
            continue
        for node in ast.walk(syntax[1]):
            if isinstance(node, ast.Attribute | ast.Subscript):
                is_change = not isinstance(node.ctx, ast.Load) or getattr(node, "attr", "") in _MUTATORS
                if is_change and f"{ast.unparse(node.value)}.".startswith((f"self.{name}.", f"self.{name}[")):
                    return True
    return False
