"""Refuses statements that cannot do what they are meant to, such as `Refused(…)` without `raise`."""

from __future__ import annotations

import ast
import builtins
import inspect
import re
from collections.abc import Sequence
from functools import lru_cache
from types import ModuleType
from typing import Final, TypeGuard

from connserver.cluster.feature_levels import FeatureLevel
from connserver.plugin.registry import Plugin
from connserver.plugin.source_lines import SourceLine
from partition.context.recipients import RECIPIENT_FIELDS
from partition.declared.plugin_table import PluginTable
from partition.loading.syntax import is_call, own_nodes
from partition.loading.undeployed_files import imported_sources

SWALLOWED_REFUSAL: Final = (
    "this `except` also catches the Refused above it, so the handler goes on; end it with `raise`, or move "
    "that refusal out of the `try`"
)
IGNORED_REFUSAL: Final = "this call ignores the Refused that {0} returns; let {0} raise it instead"
NO_RECIPIENT: Final = (
    "send({0}=…) reaches every member, because `{0}` is only a field; choose the recipients with send_to(…), "
    'or pass a public field as **{{"{0}": …}}'
)
TIME_ARGUMENTS: Final = (
    (r".*timer.*\.set", "at", "after_s="),
    (r"ctx\.rewind", "at", "at=ctx.now - "),
    (r"(connserver\.)?Login", "until", "until=ctx.now + "),
)
"""The callees that take a Unix time, each with that argument and with how to pass a duration instead."""
MAX_DURATION_S: Final = 100_000_000
"""About three years. A smaller constant is not meant as a date."""


def report_idle_statements(plugin: Plugin, table: PluginTable, level: int) -> None:
    """Check the modules of a plugin that was stored at `level`, against a table that has all guards."""
    if plugin.package is None:
        return
    for module, file, text in imported_sources(plugin.package):
        calls, problems, times = _scan(text)
        for line, problem in problems:
            SourceLine(file=file, line=line).report(problem)
        for line, value, remedy in times:
            # A version that an earlier release has stored must keep running after an upgrade.
            if level >= FeatureLevel.SAFE_RULES and _is_duration(value, module):
                problem = f"{value} is taken as a Unix time, which has long passed; write {remedy}{value}"
                SourceLine(file=file, line=line).report(problem)
        for line, name, argument in calls:
            source = SourceLine(file=file, line=line)
            if name == "ctx.check" and argument and (problem := table.missing_guard(argument)):
                source.report(f"ctx.check: {problem}")
            callee = _look_up(name, module)
            if inspect.isclass(callee) and issubclass(callee, BaseException):
                source.report(f"{name} has no effect here, so the handler goes on; write `raise` before it")


@lru_cache(maxsize=64)  # every `TestWorld` loads the same files again
def _scan(
    source: str,
) -> tuple[list[tuple[int, str, str]], list[tuple[int, str]], list[tuple[int, str, str]]]:
    """Find three kinds of statements.

    Returns the line, the name and the first string of each statement that is only a call or a name, the line
    and problem of each mistake that the syntax alone shows, and the line, value and remedy of each Unix time.
    """
    calls = []
    problems = []
    times = []
    try:
        tree = ast.parse(source)
    except SyntaxError:  # a test has edited the file since its import
        return [], [], []
    for node in ast.walk(tree):
        match node:
            case ast.Expr(value=ast.Call(func=name, args=[ast.Constant(value=str(argument)), *_])):
                calls.append((node.lineno, ast.unparse(name), argument))
            case ast.Expr(value=ast.Call(func=name) | (ast.Name() as name)):
                calls.append((node.lineno, ast.unparse(name), ""))
            case ast.Try(body=body, handlers=handlers):
                raised = own_nodes(ast.Module(body, []), ast.Raise)
                if any(is_call(each.exc, "Refused") for each in raised):
                    problems += [(line, SWALLOWED_REFUSAL) for line in _swallowing_line(handlers)]
            case ast.Call(func=ast.Attribute(value=room, attr="send"), keywords=fields) if _is_room(room):
                names = (each.arg for each in fields if each.arg in RECIPIENT_FIELDS)
                problems += [(node.lineno, NO_RECIPIENT.format(name)) for name in names]
            case ast.Call(func=callee, keywords=keywords):
                times += [
                    (each.lineno, ast.unparse(each.value), remedy)
                    for each in keywords
                    for pattern, keyword, remedy in TIME_ARGUMENTS
                    if each.arg == keyword and re.fullmatch(pattern, ast.unparse(callee))
                ]
    refusing = {each.name for each in ast.walk(tree) if _returns_refusal(each)}
    helpers = ((line, name.removeprefix("self.")) for line, name, _ in calls)
    problems += [(line, IGNORED_REFUSAL.format(name)) for line, name in helpers if name in refusing]
    return calls, problems, times


def _is_duration(value: str, module: ModuleType) -> bool:
    """Whether an expression is a small product of constants.

    Other values cannot be judged, even at run time: `me.fed_at + 60` is small while that field is still 0.
    """
    seconds = 1.0
    for factor in value.split(" * "):
        try:
            seconds *= float(str(_look_up(factor, module) if factor.isupper() else factor))
        except ValueError:
            return False
    return 0 < seconds < MAX_DURATION_S


def _returns_refusal(node: ast.AST) -> TypeGuard[ast.FunctionDef]:
    returns = own_nodes(node, ast.Return) if isinstance(node, ast.FunctionDef) else ()
    return any(is_call(each.value, "Refused") for each in returns)


def _is_room(value: ast.expr) -> bool:
    return ast.unparse(value).partition("(")[0] in ("ctx.room", "room")


def _swallowing_line(handlers: Sequence[ast.ExceptHandler]) -> list[int]:
    """Return the line of the handler that gets a refusal, if it takes all errors and goes on."""
    for handler in handlers:
        caught = ast.unparse(handler.type) if handler.type else "Exception"
        if "Refused" in caught or "ClientError" in caught:
            break
        if caught in ("Exception", "BaseException"):
            exits = (*own_nodes(handler, ast.Raise), *own_nodes(handler, ast.Return))
            return [] if exits else [handler.lineno]
    return []


def _look_up(name: str, module: ModuleType) -> object:
    """Return what a dotted name means in a module, without running the game's properties."""
    first, *attributes = name.split(".")
    value = vars(module).get(first, vars(builtins).get(first))
    for attribute in attributes:
        value = inspect.getattr_static(value, attribute, None)
    return value
