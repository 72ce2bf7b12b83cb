"""Reads annotations and signatures, and caches those of the server's own classes and functions.

Most of what a plugin declares comes from base classes and parts, which every reload and every `TestWorld`
would inspect again. A plugin's own definitions are never cached, because that would keep its old versions
in memory.
"""

from __future__ import annotations

import inspect
import sys
import typing
from collections.abc import Callable, Mapping
from functools import cache, wraps
from types import FunctionType
from typing import Any, cast

_built_ins: dict[int, object] = {}
"""By ID, because a plugin's class need not be hashable."""


def is_built_in(definition: object) -> bool:
    """Whether this is a class or function of Python or the server, and not a copy or wrapper of one."""
    if not isinstance(definition, (type, FunctionType)):
        return False
    if id(definition) in _built_ins:
        return True
    if str(definition.__module__).partition(".")[0] not in ("builtins", "connserver", "partition"):
        return False
    owner: object = sys.modules.get(definition.__module__)
    for name in definition.__qualname__.split("."):
        owner = getattr(owner, name, None)
    if owner is definition:
        _built_ins[id(definition)] = definition
    return owner is definition


def cache_built_in[F: Callable[..., Any]](read: F) -> F:
    """Cache a function for calls whose first argument is built in. Callers must not modify the result."""
    cached = cache(read)

    @wraps(read)
    def read_once(definition: Any, /, *positional: Any, **named: Any) -> Any:
        return (cached if is_built_in(definition) else read)(definition, *positional, **named)

    return cast(F, read_once)


@cache_built_in
def hints_of(definition: Any, *, include_extras: bool = False) -> Mapping[str, Any]:
    """Return `typing.get_type_hints` of a class or function."""
    if isinstance(definition, type) and _only_inherits(definition):
        return hints_of(definition.__base__, include_extras=include_extras)
    # All modules share one `Optional["Card"]`. Without locals, a function gets the class that it last named.
    local_names: dict[str, Any] | None = None if isinstance(definition, type) else {}
    return typing.get_type_hints(definition, localns=local_names, include_extras=include_extras)


def clear_typing_caches() -> None:
    """Make `typing` forget annotations such as `Ref[Guild]`, each of which keeps a whole plugin version."""
    for clear in getattr(typing, "_cleanups", ()):  # there is no public function
        clear()


def _only_inherits(cls: type) -> bool:
    """Whether a class has exactly the annotations of its base, as a part's copy of a kind does."""
    return len(cls.__bases__) == 1 and not (inspect.get_annotations(cls) or hasattr(cls, "__no_type_check__"))


@cache_built_in
def parameters_of(function: Callable[..., Any]) -> Mapping[str, inspect.Parameter]:
    """Return the parameters of a function, by name."""
    return inspect.signature(function).parameters
