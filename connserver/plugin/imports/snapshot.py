"""Detects whether a plugin's globals have changed, so that a plugin without any state is not imported again.

It errs in one direction only: whatever it cannot inspect counts as changed.
"""

from __future__ import annotations

import gc
import re
import sys
from collections.abc import Iterable
from datetime import date, time, timedelta, tzinfo
from decimal import Decimal
from logging import Logger
from operator import is_
from pathlib import PurePath
from types import (
    BuiltinFunctionType,
    CodeType,
    FunctionType,
    GetSetDescriptorType,
    MemberDescriptorType,
    ModuleType,
)
from typing import Any, Final

from connserver.plugin.imports.packages import PluginPackage

MAX_REFERENCES: Final = 100_000
"""Bounds the memory of a snapshot, and the time of a comparison."""

_SCALARS: Final = frozenset({str, int, float, bool, bytes, complex, range, object, type(None), type(...)})
_CONSTANTS: Final = (
    *(CodeType, GetSetDescriptorType, MemberDescriptorType, ModuleType, Logger),
    *(PurePath, re.Pattern, Decimal, date, time, timedelta, tzinfo),
)
_CONSTANT_MODULES: Final = (
    "typing.",
    "_abc.",
    "__future__.",
    "connserver.plugin.imports.",
    "connserver.world.maps.",
)
_TRANSPARENT_MODULES: Final = frozenset(
    {
        "builtins",
        "types",
        "abc",
        "collections",
        "dataclasses",
        "enum",
        "functools",
        "typing",
        "uuid",
        "fractions",
    }
    | {"annotated_types", "msgspec", "inspect", "connserver", "connserver_plugins", "partition"}
)
"""Their objects keep all state in references that the garbage collector sees, except for `_is_opaque`."""
_IGNORED_KEYS: Final = frozenset(
    {
        "__builtins__",
        "__spec__",
        "__warningregistry__",
        "__slotnames__",
        "__annotations__",
        "__annotations_cache__",
    }
)


class GlobalsSnapshot:
    """Every reference that is reachable from a package's modules, classes and closures."""

    def __init__(self, package: PluginPackage) -> None:
        self._package = package
        self._modules = list(package.modules.values())
        self._references = self._collect()

    def has_changed(self) -> bool:
        """Whether the plugin may now behave differently from a new import."""
        if self._references is None or len(self._package.modules) != len(self._modules):
            return True
        for value, before in self._references:
            now = _references_of(value)
            if len(now) != len(before) or not all(map(is_, now, before)):
                return True
        return False

    def _collect(self) -> list[tuple[object, list[object]]] | None:
        collected: list[tuple[object, list[object]]] = []
        pending: list[object] = [*self._modules]
        seen: set[int] = set()
        count = 0
        while pending:
            value = pending.pop()
            if _is_opaque(value) or count > MAX_REFERENCES:
                return None
            references = _references_of(value)
            collected.append((value, references))
            count += len(references)
            for each in references[:MAX_REFERENCES]:
                if type(each) not in _SCALARS and id(each) not in seen:
                    seen.add(id(each))
                    if self._is_own(each):
                        pending.append(each)
        return collected

    def _is_own(self, value: object) -> bool:
        """Whether a value can have state that a new import would not share."""
        cls = type(value)
        if issubclass(cls, _CONSTANTS) or f"{cls.__module__}.".startswith(_CONSTANT_MODULES):
            return False
        if issubclass(cls, type | FunctionType | BuiltinFunctionType):
            module = str(value.__module__)
            is_shared = module in sys.modules and not module.startswith(self._package.name)
            return not (
                is_shared and "<locals>" not in getattr(value, "__qualname__", "") and not _is_wrapper(value)
            )
        return True


def _is_wrapper(value: object) -> bool:
    """Whether a function only borrows the name of a library's function, like `memoize(math.hypot)`."""
    return isinstance(value, FunctionType) and value.__globals__.get("__name__") != value.__module__


def _is_opaque(value: object) -> bool:
    cls = type(value)
    if issubclass(cls, type):
        return False
    if issubclass(cls, bytearray | memoryview) or hasattr(cls, "__next__"):
        return True
    return any(str(base.__module__).partition(".")[0] not in _TRANSPARENT_MODULES for base in cls.__mro__)


def _references_of(value: Any) -> list[object]:
    cls = type(value)
    if issubclass(cls, ModuleType | type):
        return _flatten(item for item in vars(value).copy().items() if item[0] not in _IGNORED_KEYS)
    if cls is FunctionType:
        return [value.__closure__, value.__defaults__, value.__kwdefaults__, *vars(value).values()]
    if cls.__dictoffset__:
        object.__getattribute__(value, "__dict__")  # Python creates it on first use, which is no change
    references = gc.get_referents(value)
    return [*references, *dict.keys(value)] if issubclass(cls, dict) else references


def _flatten(items: Iterable[tuple[object, object]]) -> list[object]:
    return [each for item in items for each in item]
