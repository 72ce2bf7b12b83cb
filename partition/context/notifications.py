"""Recognizes a check's `return ctx.call(…)` that only notifies another object.

A check cannot wait for a call, so returning its `Reply` is an error. Releases up to 0.6.0 ignored it, and a
game whose called method has nothing to say must still let its players in. Any doubt counts against that.
"""

from __future__ import annotations

import ast
import inspect
import textwrap
from collections.abc import Callable
from typing import Any
from weakref import WeakSet

_without_answer: WeakSet[Callable[..., Any]] = WeakSet()


def has_no_answer(function: Callable[..., Any], owner: type | None) -> bool:
    """Whether a method returns no value, and neither it nor a helper that it names raises anything.

    Helpers are found among its globals, their attributes, and those of `owner`, the class of its object.
    """
    if function in _without_answer:
        return True
    try:
        returns = any(isinstance(node, ast.Return) and node.value is not None for node in _nodes(function))
        if returns or _raises(function, owner, set()):
            return False
    except (AttributeError, OSError, SyntaxError, TypeError, ValueError):  # it has no readable source
        return False
    _without_answer.add(function)
    return True


def _raises(function: Callable[..., Any], owner: type | None, seen: set[object]) -> bool:
    seen.add(function)
    nodes = _nodes(function)
    scope = inspect.getclosurevars(function)
    known = [*scope.globals.values(), *scope.nonlocals.values()]
    attributes = {node.attr for node in nodes if isinstance(node, ast.Attribute)}
    if "check" in attributes or any(isinstance(node, ast.Raise | ast.Assert) for node in nodes):
        return True  # `ctx.check` runs guards
    known += [inspect.getattr_static(each, name, None) for each in (owner, *known) for name in attributes]
    return any(inspect.isfunction(each) and each not in seen and _raises(each, owner, seen) for each in known)


def _nodes(function: Callable[..., Any]) -> list[ast.AST]:
    return list(ast.walk(ast.parse(textwrap.dedent(inspect.getsource(function.__code__)))))
