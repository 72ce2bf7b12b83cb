"""Reads the source of a plugin's functions, for the loader's search for mistakes."""

from __future__ import annotations

import ast
import inspect
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from typing import Any


def function_syntax(function: Callable[..., Any]) -> ast.FunctionDef | None:
    """Return the syntax tree of a `def` or a `lambda`, or None if its source cannot be found."""
    try:
        code = function.__code__
        lines = inspect.findsource(code)[0]
        return _find_function("".join(lines), code.co_name, code.co_firstlineno, code.co_argcount)
    except AttributeError, OSError, ValueError, SyntaxError:
        return None


@lru_cache(maxsize=256)  # every `TestWorld` loads the same functions again
def _find_function(source: str, name: str, line: int, argument_count: int) -> ast.FunctionDef | None:
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.FunctionDef(decorator_list=decorators) if node.name == name:
                first_line = decorators[0].lineno if decorators else node.lineno
                if first_line == line:
                    return node
            case ast.Lambda(args=arguments, body=body) if (name, line) == ("<lambda>", node.lineno):
                if len(arguments.args) == argument_count:
                    statements: list[ast.stmt] = [ast.Return(body, lineno=line)]
                    return ast.FunctionDef(
                        name, arguments, statements, [], None, lineno=line, end_lineno=line
                    )
    return None


def own_nodes[Node: ast.AST](parent: ast.AST, wanted: type[Node]) -> Iterator[Node]:
    """Yield the nodes of a class in a function, except those of nested functions."""
    for node in ast.iter_child_nodes(parent):
        if isinstance(node, wanted):
            yield node
        elif not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            yield from own_nodes(node, wanted)


def results_of(function: ast.FunctionDef) -> list[tuple[int, ast.expr | None]]:
    """Return each result of a function, with its line. A variable stands for its values."""
    results: list[tuple[int, ast.expr | None]] = []
    for statement in own_nodes(function, ast.Return):
        value = statement.value or ast.Constant(None)
        assignments = own_nodes(function, ast.Assign)
        assigned = [each.value for each in assignments if ast.unparse(each.targets[0]) == ast.unparse(value)]
        for each in assigned if assigned and isinstance(value, ast.Name) else [value]:
            options = (each.body, each.orelse) if isinstance(each, ast.IfExp) else (each,)
            results += [(statement.lineno, None if ast.unparse(one) == "None" else one) for one in options]
    return results


def returns_bool(function: ast.FunctionDef) -> bool:
    """Whether a function is annotated with `-> bool`. This evaluates none of its annotations."""
    return function.returns is not None and ast.unparse(function.returns) in ("bool", "'bool'")


def is_boolean(value: ast.expr) -> bool:
    """Whether an expression evidently gives True or False."""
    match value:
        case ast.Constant(value=bool()) | ast.Compare() | ast.UnaryOp(op=ast.Not()):
            return True
        case ast.BoolOp(values=values):
            return all(map(is_boolean, values))
    return is_call(value, "bool", "any", "all", "isinstance", "startswith", "endswith")


def is_call(value: ast.expr | None, *names: str) -> bool:
    """Whether an expression calls a function or a method with one of these names."""
    return isinstance(value, ast.Call) and ast.unparse(value.func).rpartition(".")[2] in names


def always_exits(body: Sequence[ast.stmt]) -> bool:
    """Whether the last statement evidently returns or raises."""
    match body[-1] if body else None:
        case ast.Return() | ast.Raise():
            return True
        case ast.If(body=body, orelse=orelse):
            return always_exits(body) and always_exits(orelse)
        case ast.With(body=body, items=items):
            return always_exits(body) and not any(is_call(item.context_expr, "suppress") for item in items)
        case ast.Try(body=body, handlers=handlers, orelse=orelse):
            return all(map(always_exits, [orelse or body, *(handler.body for handler in handlers)]))
        case ast.Match(cases=[*_, ast.match_case(pattern=ast.MatchAs(pattern=None), guard=None)] as cases):
            return all(always_exits(case.body) for case in cases)
    return False
