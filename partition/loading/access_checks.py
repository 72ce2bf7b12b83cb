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

LITERALS: Final = (ast.Constant, ast.JoinedStr, ast.Tuple, ast.List, ast.Dict)

UNUSED: Final = "ignores the verdict `{0}`; write `return` before it"
IGNORED: Final = (
    "ignores the result of `{0}`; let that function raise Refused instead of returning a verdict, or write "
    "`_ = ` before the call if access does not depend on it"
)
NOT_RUN: Final = "calls `{0}`, whose body does not run; write that function without `async` and `yield`"
NO_VERDICT: Final = 'returns `{0}`, which is no verdict; write `raise Refused("code")` or `return True` here'
UNCLEAR: Final = (
    "returns `{0}`, and None would allow; write `return bool({0})` if that is true for the players who may "
    "pass, or leave out `return` if it raises Refused by itself"
)
BARE: Final = (
    "returns nothing here, which would allow; end each of its paths with `return True` for the players who "
    "may pass, or `return False` for the others"
)
OPEN_END: Final = (
    "can end without a result, which would allow; add `return False` as its last line, or `return True` if "
    "those players may pass"
)


def review_access_checks(plugin: Plugin) -> None:
    """Report each ambiguous check, and mark those that allow only with True."""
    functions = [each.function for each in (*plugin.gates, *plugin.guards, *plugin.admissions)]
    functions += [route.verify for route in plugin.http_routes if route.verify and _can_misread(route.verify)]
    checks = [_Check(function, object, ()) for function in functions]
    methods = list(plugin.part_checks)
    for kind in plugin.kinds:
        methods += [(kind.cls, name) for base, names in HOOKS if issubclass(kind.cls, base) for name in names]
    for cls, name in methods:
        if definitions := [function for _, function in definitions_of(cls, name)]:
            checks.append(_Check(getattr(cls, name), cls, definitions[1:]))
    for check in checks:
        if check.review("server"):
            setattr(getattr(check.declared, "__func__", check.declared), PREDICATE, True)


def _can_misread(verify: Function) -> bool:
    """Whether a route's `verify` needs a review. Its None passes only with a valid signature."""
    syntax = function_syntax(inspect.unwrap(verify))
    return syntax is not None and (returns_bool(syntax) or "verify_hmac(" in ast.unparse(syntax))


class _Check:
    """One function of a check. For a method of `cls`, `overridden` has those of the further base classes."""

    def __init__(self, declared: Function, cls: type, overridden: Sequence[Function]) -> None:
        self.declared = declared
        self._function = inspect.unwrap(declared, stop=lambda each: not _is_ours(each))
        self._cls = cls
        self._overridden = overridden

    def review(self, caller: Literal["server", "decorator", "override"]) -> bool:
        """Report the mistakes, given who takes the result. Returns whether its None refuses."""
        syntax = None if _is_ours(self._function) else function_syntax(self._function)
        if syntax is None:
            return getattr(self._function, "__annotations__", {}).get("return") in (bool, "bool")
        for statement in own_nodes(syntax, ast.Expr):
            self._review_unused(statement)
        # A base class's annotation does not count, because the same override can precede other base classes.
        is_predicate = returns_bool(syntax) and caller != "override"
        if is_predicate and caller == "server":
            return True
        results = [(line, value) for line, value in results_of(syntax) if not _is_refusal(value)]
        verdicts = [(line, value) for line, value in results if value and not is_call(value, "verify_hmac")]
        for line, value in verdicts:
            if inner := self._inner_check(value):
                is_decorated = caller != "override" and inner.declared not in self._overridden
                is_predicate |= inner.review("decorator" if is_decorated else "override")
            elif not (is_predicate or is_boolean(value) or self._only_raises(value)):
                self._report(line, NO_VERDICT if isinstance(value, LITERALS) else UNCLEAR, value)
                return False
        for line in (line for line, value in results if value is None):
            # A bare `return` evidently allows only if it is the last statement, or skips a refusal.
            is_evident = line == syntax.body[-1].lineno or line <= self._last_refusal(syntax)
            if verdicts or not is_evident:
                self._report(line, BARE)
                return False
        if verdicts and not always_exits(syntax.body):
            self._report(syntax.end_lineno or syntax.lineno, OPEN_END)
        return is_predicate

    def _review_unused(self, statement: ast.Expr) -> None:
        value = statement.value
        if is_boolean(value):
            self._report(statement.lineno, UNUSED, value)
        elif inner := self._inner_check(value):
            if any(map(_has_results, (inner.declared, *inner._overridden))):
                self._report(statement.lineno, IGNORED, value)
            else:
                inner.review("override")
        elif suspending_function(self._callee(value)):
            self._report(statement.lineno, NOT_RUN, value)
        elif helper := self._helper(value):
            results = [result for _, result in results_of(helper) if result]
            if returns_bool(helper) or any(is_boolean(each) or _is_refusal(each) for each in results):
                self._report(statement.lineno, IGNORED, value)

    def _inner_check(self, value: ast.expr) -> _Check | None:
        """Return the decorated or overridden function that an expression calls."""
        code = self._function.__code__
        match value:
            case ast.Call(func=ast.Name(id=name), args=[first, *_]) if name in code.co_freevars:
                decorated = inspect.getclosurevars(self._function).nonlocals[name]
                forwards_arguments = ast.unparse(first).lstrip("*") in code.co_varnames
                if inspect.isfunction(decorated) and forwards_arguments and decorated is not self.declared:
                    return _Check(decorated, self._cls, self._overridden)
            case ast.Call() if self._overridden and is_call(value, self._function.__name__):
                return _Check(self._overridden[0], self._cls, self._overridden[1:])
        return None

    def _callee(self, value: ast.expr) -> Any:
        """Return what an expression calls, if that is global or an attribute of `self`."""
        match value:
            case ast.Call(func=ast.Name(id=name)):
                return self._function.__globals__.get(name)
            case ast.Call(func=ast.Attribute(value=ast.Name(id="self"), attr=name)):
                return getattr(self._cls, name, None)
        return None

    def _helper(self, value: ast.expr) -> ast.FunctionDef | None:
        """Return the syntax of the game's function that an expression calls."""
        helper = self._callee(value)
        return function_syntax(helper) if inspect.isfunction(helper) and not _is_ours(helper) else None

    def _only_raises(self, value: ast.expr) -> bool:
        helper = self._helper(value)
        return helper is not None and not any(result for _, result in results_of(helper))

    def _last_refusal(self, syntax: ast.FunctionDef) -> int:
        """Return the last line that can refuse, or 0."""
        lines = [line for line, value in results_of(syntax) if _is_refusal(value)]
        for statement in (*own_nodes(syntax, ast.Raise), *own_nodes(syntax, ast.Expr)):
            helper = self._helper(statement.value) if isinstance(statement, ast.Expr) else None
            if isinstance(statement, ast.Raise) or (helper and any(own_nodes(helper, ast.Raise))):
                lines.append(statement.lineno)
        return max(lines, default=0)

    def _report(self, line: int, problem: str, value: ast.expr | None = None) -> None:
        text = problem.format(value and ast.unparse(value))
        source = SourceLine(file=self._function.__code__.co_filename, line=line)
        source.report(f"the access check {self._function.__qualname__} {text}")


def _has_results(function: Function) -> bool:
    """Whether a check can say "no" in another way than by raising."""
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
