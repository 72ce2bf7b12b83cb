"""Detects handlers whose body does not run when they are called: coroutines and generators."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Final

ASYNC_REMEDY: Final = "write `def`; a method or a login handler can wait for slow work with ctx.background(…)"
_MAX_DECORATORS: Final = 32


def finished[T](value: T) -> T:
    """Return what a handler has returned, or raise TypeError if its body has yet to run.

    Use it wherever the value is ignored, or else a refusal that never ran would count as consent.
    """
    if isinstance(value, GeneratorType):
        raise TypeError(
            f"{value.__qualname__} is a generator, so it has not run; a handler must use `return`"
        )
    if isinstance(value, (CoroutineType, AsyncGeneratorType)):
        if isinstance(value, CoroutineType):
            value.close()  # or Python would report it again
        raise TypeError(f"{value.__qualname__} is `async def`, so it has not run; {ASYNC_REMEDY}")
    return value


def suspending_function(handler: Callable[..., Any]) -> Callable[..., Any] | None:
    """Return the coroutine or generator function that a handler is, or that its decorators hide."""
    function: Any = handler
    for _ in range(_MAX_DECORATORS):
        if function is None:
            break
        if is_async(function) or inspect.isgeneratorfunction(function):
            return function  # type: ignore[no-any-return]
        function = getattr(function, "__wrapped__", None) or _enclosed_handler(function)
    return None


def is_async(function: object) -> bool:
    """Whether a function is written with `async def`."""
    return inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)


def _enclosed_handler(function: object) -> object:
    """Return the `async def` handler that a decorator without `functools.wraps` holds, if any."""
    for cell in getattr(function, "__closure__", None) or ():
        with suppress(ValueError):  # the cell is empty
            if is_async(inner := cell.cell_contents) and "ctx" in inspect.signature(inner).parameters:
                return inner
    return None
