"""Detects whether a plugin's globals have changed, so that a plugin without any state is not imported again.

It errs in one direction only: whatever it cannot inspect counts as changed.
"""

from __future__ import annotations

import gc
import re
import sys
from collections.abc import Callable
from contextlib import suppress
from datetime import date, time, timedelta, tzinfo
from decimal import Decimal
from enum import Flag
from functools import _lru_cache_wrapper, cache
from io import IOBase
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
_DEFINITIONS: Final = (type, FunctionType, BuiltinFunctionType)
_CONSTANTS: Final = (
    *(CodeType, GetSetDescriptorType, MemberDescriptorType, ModuleType, Logger, PluginPackage),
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
    | {"annotated_types", "msgspec", "inspect", "openskill", "connserver", "connserver_plugins", "partition"}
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
        "_value2member_map_",  # an `enum.Flag` caches its combinations and complements
        "_inverted_",
    }
)


class GlobalsSnapshot:
    """Every reference that is reachable from a package's modules, classes and closures."""

    def __init__(self, package: PluginPackage) -> None:
        self._package = package
        self._modules = list(package.modules.values())
        self._references = None
        """Each reachable object with what it referred to, or None if they could not all be inspected."""
        with suppress(Exception):  # a game must load even if one of its metaclasses raises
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
        """Return the value of `_references`: None if an object is opaque, or if there are too many."""
        collected: list[tuple[object, list[object]]] = []
        pending: list[object] = [*self._modules]
        seen: set[int] = set()
        count = 0
        is_constant: Callable[[type], bool] = cache(is_constant_type)
        is_opaque: Callable[[type], bool] = cache(_is_opaque)
        while pending:
            value = pending.pop()
            if is_opaque(type(value)):
                if isinstance(value, IOBase) and value.closed:  # left behind by `with open(…) as file`
                    continue
                return None
            references = _references_of(value)
            collected.append((value, references))
            if (count := count + len(references)) > MAX_REFERENCES:
                return None
            for each in references:
                if not is_constant(type(each)) and id(each) not in seen:
                    seen.add(id(each))
                    if not (issubclass(type(each), _DEFINITIONS) and self._is_shared(each)):
                        pending.append(each)
        return collected

    def _is_shared(self, definition: Any) -> bool:
        """Whether a class or function is a library's, so that a new import would get the same one."""
        module = str(definition.__module__)
        if type(definition) is FunctionType and definition.__globals__.get("__name__") != module:
            return False  # a wrapper that has borrowed its name, like `memoize(math.hypot)`
        is_local = "<locals>" in definition.__qualname__
        return module in sys.modules and not (is_local or module.startswith(self._package.name))


def is_constant_type(cls: type) -> bool:
    """Whether the instances of a class hold none of a plugin's state."""
    return (
        cls in _SCALARS or issubclass(cls, _CONSTANTS) or f"{cls.__module__}.".startswith(_CONSTANT_MODULES)
    )


def _is_opaque(cls: type) -> bool:
    """Whether instances can change without a change of their references, like a buffer or an iterator."""
    if issubclass(cls, type):
        return False
    if issubclass(cls, bytearray | memoryview) or hasattr(cls, "__next__"):
        return True
    return any(str(base.__module__).partition(".")[0] not in _TRANSPARENT_MODULES for base in cls.__mro__)


def _is_library_cache(cached: Any) -> bool:
    """Whether a `functools` cache is the server's, or a library's that a new import would share.

    The cache in a plugin's `started_at = cache(time.time)` has a library's name too, but is state.
    """
    module = str(cached.__module__)
    if module.partition(".")[0] in ("connserver", "partition"):
        return type(cached.__wrapped__) is FunctionType
    is_global = getattr(sys.modules.get(module), getattr(cached, "__name__", ""), None) is cached
    return is_global and not module.startswith("connserver_plugins")


def _references_of(value: Any) -> list[object]:
    """Return what an object refers to. `has_changed` compares the items by position and identity."""
    cls = type(value)
    if issubclass(cls, ModuleType | type | Flag):
        return [each for item in vars(value).copy().items() if item[0] not in _IGNORED_KEYS for each in item]
    if cls is FunctionType:
        return [value.__closure__, value.__defaults__, value.__kwdefaults__, *vars(value).values()]
    if cls is _lru_cache_wrapper and _is_library_cache(value):
        return [value.__wrapped__]
    if cls.__dictoffset__:
        with suppress(AttributeError, TypeError):  # Python creates it on first use, which is no change
            object.__getattribute__(value, "__dict__")
    references = gc.get_referents(value)
    # The garbage collector skips the keys of a dict if they are all strings.
    return [*references, *dict.keys(value)] if issubclass(cls, dict) else references
