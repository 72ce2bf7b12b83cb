"""Copies of a running cluster in virtual time, so that tests need not repeat its deterministic start.

`copy.deepcopy` shares functions, so the callbacks of its copy would act on the original.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from copy import copy
from enum import Enum
from functools import cache, partial, wraps
from operator import is_
from random import Random
from types import BuiltinMethodType, CellType, FunctionType, MethodType, NoneType
from typing import Any

from msgspec import Struct
from msgspec.structs import force_setattr

SCALARS = frozenset({NoneType, bool, int, float, str, bytes})
OWN_PACKAGES = ("connserver", "gossip", "tests")

_is_patched = ContextVar("is_patched", default=False)


def built_once[**P, T](build: Callable[P, T]) -> Callable[P, T]:
    """Decorate a deterministic function: it runs once per set of arguments, and each caller gets a clone."""
    original: Callable[..., T] = cache(build)

    @wraps(build)
    def get(*args: P.args, **kwargs: P.kwargs) -> T:
        return build(*args, **kwargs) if _is_patched.get() else clone(original(*args, **kwargs))

    return get


@contextmanager
def without_clones() -> Iterator[None]:
    """Bypass `built_once` while code is patched, so that the patch affects this start and no later one."""
    token = _is_patched.set(True)
    try:
        yield
    finally:
        _is_patched.reset(token)


def clone[T](original: T) -> T:
    """Return a deep copy that includes closures. An unknown type from a library raises TypeError."""
    copies: dict[int, Any] = {}

    def visit(value: Any) -> Any:
        if type(value) in SCALARS or _is_immutable(type(value)):
            return value
        if id(value) not in copies:
            copies[id(value)] = duplicate(value)
        return copies[id(value)]

    def duplicate(value: Any) -> Any:
        kind = type(value)
        new: Any
        # A container is registered before its contents are visited, because they may refer to it.
        if kind in (list, deque):
            new = copies[id(value)] = [] if kind is list else deque(maxlen=value.maxlen)
            new.extend(map(visit, value))
        elif kind is set:
            new = copies[id(value)] = set()
            new.update(map(visit, value))
        elif kind in (dict, defaultdict, Counter):
            new = copies[id(value)] = copy(value)
            new.clear()
            for key, item in value.items():
                new[visit(key)] = visit(item)
        elif kind is CellType:
            new = copies[id(value)] = CellType()
            new.cell_contents = visit(value.cell_contents)
        elif isinstance(value, tuple):
            items = [*map(visit, value)]
            new = value if all(map(is_, items, value)) else tuple.__new__(kind, items)
        elif kind is FunctionType:
            defaults, closure = visit(value.__defaults__), visit(value.__closure__)
            new = FunctionType(value.__code__, value.__globals__, value.__name__, defaults, closure)
            new.__kwdefaults__ = visit(value.__kwdefaults__)
        elif kind is MethodType:
            new = MethodType(value.__func__, visit(value.__self__))
        elif kind is BuiltinMethodType:
            new = getattr(visit(value.__self__), value.__name__)
        elif kind is partial:
            new = partial(visit(value.func), *visit(value.args), **visit(value.keywords))
        elif kind is Random:
            new = Random(0)
            new.setstate(value.getstate())
        elif kind.__module__.partition(".")[0] in OWN_PACKAGES:
            is_struct = isinstance(value, Struct)
            new = copies[id(value)] = copy(value) if is_struct else object.__new__(kind)
            assign = force_setattr if is_struct else object.__setattr__
            for name in (*_slots(kind), *getattr(value, "__dict__", ())):
                item = getattr(value, name)
                assign(new, name, item if type(item) in SCALARS else visit(item))
        else:
            raise TypeError(f"cannot clone a {kind.__module__}.{kind.__qualname__}")
        return new

    result: T = visit(original)
    return result


@cache
def _is_immutable(kind: type) -> bool:
    return issubclass(kind, (*SCALARS, frozenset, Enum, type)) or kind.__module__ == "typing"


@cache
def _slots(kind: type) -> list[str]:
    return [name for base in kind.__mro__ for name in vars(base).get("__slots__", ())]
