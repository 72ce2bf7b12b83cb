"""Finds the source line of a plugin's declaration, so that errors and warnings can point to it."""

from __future__ import annotations

import ast
import inspect
import os
import sys
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from textwrap import dedent
from typing import Any, NoReturn

from connserver.errors import PluginLoadError, PluginWarning

_LIBRARY_FOLDERS = tuple(
    f"{Path(__file__).parents[1] / name}{os.sep}" for name in ("plugin", "parts", "world")
)
_held: ContextVar[Findings | None] = ContextVar("held findings", default=None)


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceLine:
    """The file and line of a declaration, for error messages."""

    file: str
    line: int

    def refuse(self, reason: str) -> NoReturn:
        """Raise `PluginLoadError` with this location and the reason."""
        raise PluginLoadError(f"{self.file}:{self.line}: {reason}")

    def report(self, reason: str) -> None:
        """Like `refuse`, but let the loader go on, so that an author sees all mistakes at once."""
        if (held := _held.get()) is None:
            self.refuse(reason)
        held.mistakes.append(f"{self.file}:{self.line}: {reason}")

    def warn(self, reason: str) -> None:
        """Issue a `PluginWarning`. It is only for what cannot give a wrong result."""
        if (held := _held.get()) is None:
            warnings.warn_explicit(f"{self.file}:{self.line}: {reason}", PluginWarning, self.file, self.line)
        elif (self, reason) not in held.warnings:
            held.warnings.append((self, reason))


@dataclass(slots=True)
class Findings:
    """The calls of `SourceLine.report` and `SourceLine.warn`."""

    mistakes: list[str] = field(default_factory=list)
    warnings: list[tuple[SourceLine, str]] = field(default_factory=list)


@contextmanager
def held_findings() -> Iterator[Findings]:
    """Collect this thread's mistakes and warnings instead of issuing them."""
    held = Findings()
    before = _held.set(held)
    try:
        yield held
    finally:
        _held.reset(before)


@contextmanager
def plugin_warnings() -> Iterator[list[str]]:
    """Collect the block's `PluginWarning`s in a list that is filled at its end. Not thread-safe."""
    messages: list[str] = []
    with warnings.catch_warnings(record=True, action="always", category=PluginWarning) as caught:
        yield messages
    messages += dict.fromkeys(
        str(each.message) for each in caught if issubclass(each.category, PluginWarning)
    )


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


def class_syntax(cls: type) -> tuple[str, ast.ClassDef] | None:
    """Return the file and the syntax tree of a class, or None if its source cannot be found."""
    try:
        lines, first = inspect.getsourcelines(cls)
        file = inspect.getsourcefile(cls)
        (body,) = ast.parse(dedent("".join(lines))).body
    except OSError, TypeError, ValueError, SyntaxError:
        return None
    return (file, ast.increment_lineno(body, first - 1)) if file and isinstance(body, ast.ClassDef) else None


def source_of_attribute(cls: type, name: str) -> SourceLine | None:
    """Return the line of a class body that declares this attribute, or None if it cannot be found."""
    if (syntax := class_syntax(cls)) is None:
        return None
    file, body = syntax
    for statement in body.body:
        if isinstance(statement, ast.Assign | ast.AnnAssign):
            targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
            if any(isinstance(target, ast.Name) and target.id == name for target in targets):
                return SourceLine(file=file, line=statement.lineno)
    return None
