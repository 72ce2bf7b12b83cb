"""Refuses statements that are meant to stop a player and cannot, such as `Refused(…)` without `raise`."""

from __future__ import annotations

import ast
import builtins
import inspect
from collections.abc import Sequence
from functools import lru_cache
from types import ModuleType

from connserver.plugin.registry import Plugin
from connserver.plugin.source_lines import SourceLine
from partition.declared.plugin_table import PluginTable
from partition.loading.syntax import is_call, own_nodes
from partition.loading.undeployed_files import imported_sources


def report_idle_statements(plugin: Plugin, table: PluginTable) -> None:
    """Check the modules that a plugin has imported, against a table that has all guards."""
    if plugin.package is None:
        return
    for module, file, text in imported_sources(plugin.package):
        calls, swallowing_lines = _scan(text)
        for line in swallowing_lines:
            SourceLine(file=file, line=line).report(
                "this `except` also catches the Refused above it, so the handler goes on; end it with "
                "`raise`, or move that refusal out of the `try`"
            )
        for line, name, argument in calls:
            source = SourceLine(file=file, line=line)
            if name == "ctx.check" and argument and (problem := table.missing_guard(argument)):
                source.report(f"ctx.check: {problem}")
            callee = _look_up(name, module)
            if inspect.isclass(callee) and issubclass(callee, BaseException):
                source.report(f"{name} has no effect here, so the handler goes on; write `raise` before it")


@lru_cache(maxsize=64)  # every `TestWorld` loads the same files again
def _scan(source: str) -> tuple[list[tuple[int, str, str]], list[int]]:
    """Find two kinds of statements.

    Returns the line, the name and the first string of each statement that is only a call or a name, and the
    lines that catch a refusal of their own `try` by accident.
    """
    calls = []
    swallowing_lines = []
    try:
        tree = ast.parse(source)
    except SyntaxError:  # a test has edited the file since its import
        return [], []
    for node in ast.walk(tree):
        match node:
            case ast.Expr(value=ast.Call(func=name, args=[ast.Constant(value=str(argument)), *_])):
                calls.append((node.lineno, ast.unparse(name), argument))
            case ast.Expr(value=ast.Call(func=name) | (ast.Name() as name)):
                calls.append((node.lineno, ast.unparse(name), ""))
            case ast.Try(body=body, handlers=handlers):
                raised = own_nodes(ast.Module(body, []), ast.Raise)
                if any(is_call(each.exc, "Refused") for each in raised):
                    swallowing_lines += _swallowing_line(handlers)
    return calls, swallowing_lines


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
