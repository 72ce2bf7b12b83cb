"""Refuses an access check whose None could mean "no", because None is also how a check allows.

Only True allows in a function with `-> bool`, so its results need no reading. In any other, each result must
be evident, or come from the function that it decorates or overrides.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Callable, Sequence
from typing import Any, Final, Literal, TypeAlias

from connserver.plugin.registry import Plugin
from connserver.plugin.rooms import RoomObject
from connserver.plugin.source_lines import SourceLine
from connserver.plugin.unfinished import suspending_function
from connserver.plugin.verdicts import PREDICATE
from connserver.world import Avatar
from partition.loading.hidden_hooks import definitions_of
from partition.loading.syntax import (
    always_exits,
    function_syntax,
    is_boolean,
    is_call,
    own_nodes,
    results_of,
    returns_bool,
)

Function: TypeAlias = Callable[..., Any]

HOOKS: Final = (
    (RoomObject, ("on_create", "on_join")),
    (Avatar, ("on_spawn", "on_join")),
    (object, ("on_watch",)),
)
"""The methods of each base class that are access checks."""

IGNORED: Final = 'ignores a verdict; write `if not ({0}): raise Refused("code")`'
UNCLEAR: Final = (
    "returns `{0}`, which could allow by accident; write `return bool(…)` around what is true for the "
    "players who may pass, or raise Refused and leave out `return`"
)
BARE: Final = (
    'returns nothing here, which would allow; write `raise Refused("code")` to refuse, or `return True` here '
    "and as its last line to allow"
)
OPEN_END: Final = (
    "can end without a result, which would allow; add `return False` as its last line, or `return True` if "
    "those players may pass"
)


def review_access_checks(plugin: Plugin) -> None:
    """Report each ambiguous check, and mark those that allow only with True."""
    checks = [[each.function] for each in (*plugin.gates, *plugin.guards, *plugin.admissions)]
    methods = list(plugin.part_checks)
    for kind in plugin.kinds:
        methods += [(kind.cls, name) for base, names in HOOKS if issubclass(kind.cls, base) for name in names]
    for cls, name in methods:
        if definitions := definitions_of(cls, name):
            checks.append([getattr(cls, name), *(function for _, function in definitions[1:])])
    checks += [[route.verify] for route in plugin.http_routes if route.verify and _can_misread(route.verify)]
    for check, *overridden in checks:
        if _review(check, overridden, "server"):
            setattr(getattr(check, "__func__", check), PREDICATE, True)


def _can_misread(verify: Function) -> bool:
    """Whether a route's `verify` needs a review. Its None passes only with a valid signature."""
    syntax = function_syntax(inspect.unwrap(verify))
    return syntax is not None and (returns_bool(syntax) or "verify_hmac(" in ast.unparse(syntax))


def _review(
    function: Function, overridden: Sequence[Function], caller: Literal["server", "decorator", "override"]
) -> bool:
    """Report the mistakes of a function whose result goes to `caller`. Returns whether its None refuses."""
    function = inspect.unwrap(function, stop=lambda each: not _is_ours(each))
    syntax = None if _is_ours(function) else function_syntax(function)
    if syntax is None:
        return getattr(function, "__annotations__", {}).get("return") in (bool, "bool")

    def report(line: int, problem: str) -> None:
        source = SourceLine(file=function.__code__.co_filename, line=line)
        source.report(f"the access check {function.__qualname__} {problem}")

    for statement in own_nodes(syntax, ast.Expr):
        inner = _inner_checks(statement.value, function, overridden)
        if is_boolean(statement.value) or any(map(_has_verdicts, inner)):
            report(statement.lineno, IGNORED.format(ast.unparse(statement.value)))
        elif inner:
            _review(inner[0], inner[1:], "override")
    # A base class's annotation does not count, because the same override can precede other base classes.
    is_predicate = returns_bool(syntax) and caller != "override"
    if is_predicate and caller == "server":
        return True

    results = [(line, value) for line, value in results_of(syntax) if not _is_refusal(value)]
    verdicts = [(line, value) for line, value in results if value and not is_call(value, "verify_hmac")]
    for line, value in verdicts:
        if inner := _inner_checks(value, function, overridden):
            is_decorated = caller != "override" and inner[0] not in overridden
            is_predicate |= _review(inner[0], inner[1:], "decorator" if is_decorated else "override")
        elif not (is_boolean(value) or is_predicate):
            report(line, UNCLEAR.format(ast.unparse(value)))
    bare_lines = [line for line, value in results if value is None]
    can_refuse = len(results) < len(results_of(syntax)) or any(own_nodes(syntax, ast.Raise))
    leaves_early = any(line != syntax.body[-1].lineno for line in bare_lines)
    if (bare_lines and verdicts) or (leaves_early and not can_refuse):
        report(bare_lines[0], BARE)
    elif verdicts and not always_exits(syntax.body):
        report(syntax.end_lineno or syntax.lineno, OPEN_END)
    return is_predicate


def _inner_checks(value: ast.expr, function: Function, overridden: Sequence[Function]) -> list[Function]:
    """Return the decorated or overridden function that an expression calls, and those behind it."""
    match value:
        case ast.Call(func=ast.Name(id=name), args=[first, *_]) if name in function.__code__.co_freevars:
            decorated = inspect.getclosurevars(function).nonlocals[name]
            forwards_arguments = ast.unparse(first).lstrip("*") in function.__code__.co_varnames
            return [decorated, *overridden] if inspect.isfunction(decorated) and forwards_arguments else []
    return list(overridden) if is_call(value, function.__name__) else []


def _has_verdicts(function: Function) -> bool:
    if suspending_function(function):
        return True  # its body has not even run
    syntax = function_syntax(inspect.unwrap(function))
    values = [value for _, value in results_of(syntax) if value] if syntax else []
    return any(ast.unparse(value) != "True" and not is_call(value, function.__name__) for value in values)


def _is_refusal(value: ast.expr | None) -> bool:
    match value:
        case ast.Constant(value=False) | ast.Tuple(elts=[ast.Constant(value=False), *_]):
            return True
        case ast.Call(func=ast.Attribute(value=ast.Name(id="Result")), args=[_, _]):
            return True
    return is_call(value, "Refused", "HttpResponse")


def _is_ours(function: Function) -> bool:
    """Whether the server defines a function. Its own decorators pass every result on."""
    return bool(getattr(function, "__globals__", {}).get("__name__", "").startswith("connserver."))
