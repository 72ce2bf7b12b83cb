"""Works out which files a module names relative to its `__file__`, without running it."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from functools import lru_cache
from posixpath import join, normpath

from partition.loading.syntax import is_call


@lru_cache(maxsize=64)  # every `TestWorld` loads the same files again
def paths_from_file(source: str, file: str) -> dict[int, str]:
    """Return the paths that end in a literal name, by line. Like `file`, they are relative to the plugin."""
    try:
        tree = ast.parse(source if "__file__" in source else "")
    except SyntaxError:  # a test has edited the file since its import
        return {}
    variables = {"__file__": file}
    paths: dict[int, str] = {}
    for statement in tree.body:
        match statement:
            case ast.If(test=ast.Compare(left=ast.Name("__name__"))):
                continue  # it runs only as a script, in the game's directory
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                variables[name] = _evaluate(value, variables)
        for line, path in _joins(statement, variables):
            paths.setdefault(line, normpath(path))
    return paths


def _joins(statement: ast.stmt, variables: dict[str, str]) -> Iterator[tuple[int, str]]:
    for node in ast.walk(statement):
        if isinstance(node, ast.BinOp | ast.Call):
            path = _evaluate(node, variables)
            if path and not path.endswith(".."):
                yield node.lineno, path


def _evaluate(node: ast.expr, variables: dict[str, str]) -> str:
    """Return the path that an expression gives, or "" if it does not evidently start at `__file__`."""
    parts: list[ast.expr]
    up = ast.Constant("..")
    match node:
        case ast.Name(name):
            return variables.get(name, "")
        case ast.Attribute(base, "parent"):
            parts = [up]
        case ast.Subscript(ast.Attribute(base, "parents"), ast.Constant(int(level))):
            parts = [up] * (level + 1)
        case ast.BinOp(base, ast.Div(), part):
            parts = [part]
        case ast.Call(ast.Attribute(base, "with_name"), [part]):
            parts = [up, part]
        case ast.Call(ast.Attribute(base, "joinpath" | "resolve" | "absolute"), arguments):
            parts = arguments
        case ast.Call(args=[base]) if is_call(node, "dirname"):
            parts = [up]
        case ast.Call(args=[base, *arguments]) if is_call(node, "Path", "join", "abspath", "realpath"):
            parts = arguments
        case _:
            return ""
    start = _evaluate(base, variables)
    names = [str(part.value) if isinstance(part, ast.Constant) else "…" for part in parts]
    return start and join(start, *names)
