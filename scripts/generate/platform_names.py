"""Reads from typeshed which names of the standard library an operating system lacks.

    .venv/bin/python scripts/generate/platform_names.py

That rewrites the list in the imitation of macOS, which must also work where mypy's typeshed is not installed.
"""

from __future__ import annotations

import ast
import re
import textwrap
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import mypy

TYPESHED = Path(mypy.__path__[0], "typeshed", "stdlib")
IMITATION = Path(__file__).resolve().parents[2] / "tests/smoke/without_linux/sitecustomize.py"
MODULES = ("errno", "fcntl", "mmap", "os", "resource", "select", "signal", "socket", "termios", "time")
PLATFORMS = ("linux", "darwin", "win32")


def _holds(condition: ast.expr, platform: str) -> bool | None:
    """Evaluate a stub's condition; None if it depends on the version of Python."""
    match condition:
        case ast.Compare(ast.Attribute(attr="platform"), [operator], [ast.Constant(name)]):
            return (name == platform) == isinstance(operator, ast.Eq)
        case ast.BoolOp(operator, operands):
            values, deciding = [_holds(each, platform) for each in operands], isinstance(operator, ast.Or)
            return deciding if deciding in values else None if None in values else not deciding
    return None


def _declared(statements: list[ast.stmt], platform: str) -> Iterator[str]:
    for statement in statements:
        match statement:
            case ast.If(condition, body, otherwise):
                branches = {True: body, False: otherwise, None: body + otherwise}
                yield from _declared(branches[_holds(condition, platform)], platform)
            case (
                ast.FunctionDef(name)
                | ast.ClassDef(name)
                | ast.AnnAssign(ast.Name(name))
                | ast.Assign([ast.Name(name)])
            ):
                yield name
            case ast.ImportFrom(names=aliases):
                yield from (alias.name for alias in aliases if alias.asname == alias.name)


@cache
def names(module: str, platform: str) -> frozenset[str]:
    """The public names that a module has on a platform, in any version of Python."""
    stub = TYPESHED / module / "__init__.pyi" if (TYPESHED / module).is_dir() else TYPESHED / f"{module}.pyi"
    return frozenset(
        name for name in _declared(ast.parse(stub.read_bytes()).body, platform) if name[0] != "_"
    )


def unportable_names(module: str) -> frozenset[str]:
    """The names that a module has on some platforms, but not on all."""
    first, *others = (names(module, platform) for platform in PLATFORMS)
    return first.union(*others) - first.intersection(*others)


def current_imitation() -> str:
    """The imitation's source, with the list that typeshed has now."""
    rows = ""
    for module in MODULES:
        missing = " ".join(sorted(names(module, "linux") - names(module, "darwin")))
        lines = textwrap.indent(textwrap.fill(missing, 102), " " * 8)
        rows += f'    "{module}": """\n{lines}\n    """,\n'
    return re.sub(r"(?ms)^(ONLY_LINUX = \{\n).*?^\}", rf"\1{rows}}}", IMITATION.read_text("utf-8"))


if __name__ == "__main__":
    IMITATION.write_text(current_imitation(), "utf-8")
