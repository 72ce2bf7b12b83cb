"""Finds the source line of a plugin's declaration, so that errors can point to it."""

from __future__ import annotations

import ast
import inspect
import os
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from textwrap import dedent
from typing import Any, NoReturn

from connserver.errors import PluginLoadError

_LIBRARY_FOLDERS = tuple(
    f"{Path(__file__).parents[1] / name}{os.sep}" for name in ("plugin", "parts", "world")
)


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceLine:
    """The file and line of a declaration, for error messages."""

    file: str
    line: int

    def refuse(self, reason: str) -> NoReturn:
        """Raise `PluginLoadError` with this location and the reason."""
        raise PluginLoadError(f"{self.file}:{self.line}: {reason}")


def caller() -> SourceLine:
    """Return the line of the game that called the plugin API, directly or through a built-in part."""
    frame = sys._getframe(1)
    while frame.f_back is not None and frame.f_code.co_filename.startswith(_LIBRARY_FOLDERS):
        frame = frame.f_back
    return SourceLine(file=frame.f_code.co_filename, line=frame.f_lineno)


def source_of(function: Callable[..., Any]) -> SourceLine:
    """Return the first line of a function, or of the function that it wraps."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    if code is None:
        return caller()
    return SourceLine(file=code.co_filename, line=code.co_firstlineno)


def source_of_attribute(cls: type, name: str) -> SourceLine | None:
    """Return the line of a class body that assigns this attribute, or None if it cannot be found."""
    try:
        lines, first = inspect.getsourcelines(cls)
        file = inspect.getsourcefile(cls)
        (body,) = ast.parse(dedent("".join(lines))).body
    except (OSError, TypeError, ValueError, SyntaxError):
        return None
    for statement in body.body if isinstance(body, ast.ClassDef) else ():
        targets = statement.targets if isinstance(statement, ast.Assign) else ()
        if file is not None and any(isinstance(target, ast.Name) and target.id == name for target in targets):
            return SourceLine(file=file, line=first + statement.lineno - 1)
    return None
