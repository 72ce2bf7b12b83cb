"""Finds code outside `connserver.system` that depends on the operating system."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

from scripts.generate.platform_names import IMITATION, MODULES, current_imitation, unportable_names
from tests.support.source_tree import source_files, syntax_tree

MISSING_SOMEWHERE = {
    f"{module}.{name}" for module in (*MODULES, "subprocess") for name in unportable_names(module)
}
SYSTEM_MODULES = re.compile(
    r"(fcntl|resource|pwd|grp|termios|tty|pty|msvcrt|winreg|_winapi|uvloop|winloop)\b"
)
DIFFERENT_SOMEWHERE = re.compile(
    r"sys\.platform|platform\.system|os\.(name|open|kill|fsync|exec\w+)|socket\.SO_REUSEADDR"
    r"|(connserver\.)?system\.((platform\.)?(LINUX|MACOS|WINDOWS|libc)|windows(\..+)?)"
    r"|.*\.(add_signal_handler|(create|open|start)_unix_\w+)"
)
PROCESS_OPTIONS = {"start_new_session", "process_group", "pass_fds", "preexec_fn", "creationflags"}
SYSTEM_PATHS = ("/proc/", "/sys/", "/dev/")
TEXT_FUNCTIONS = {"read_text": 0, "write_text": 1, "TextIOWrapper": 1}
"""The position of their `encoding` argument."""


def unportable_code() -> Iterator[str]:
    for module, path in source_files().items():
        for line, problem in problems(syntax_tree(path), is_system=module.startswith("connserver.system")):
            yield f"{module}:{line}: {problem}"
    if IMITATION.read_text("utf-8") != current_imitation():
        yield "the imitation of macOS is outdated; run: .venv/bin/python scripts/generate/platform_names.py"


def problems(tree: ast.AST, *, is_system: bool = False) -> Iterator[tuple[int, str]]:
    for node in ast.walk(tree):
        if not isinstance(node, ast.expr | ast.stmt):
            continue
        if isinstance(node, ast.Call) and _uses_default_encoding(node):
            yield node.lineno, "the default encoding depends on the operating system; pass `encoding`"
        for name in () if is_system else _facilities(node):
            yield node.lineno, f"{name} depends on the operating system; move it to connserver.system"


def _facilities(node: ast.AST) -> list[str]:
    match node:
        case ast.Constant(str(text)) if text.startswith(SYSTEM_PATHS):
            return [text]
        case ast.Call(ast.Name("getattr" | "hasattr"), [ast.Name(module), ast.Constant(str(name)), *_]):
            used = [f"{module}.{name}"]
        case ast.Call(keywords=keywords):
            return [str(each.arg) for each in keywords if each.arg in PROCESS_OPTIONS]
        case ast.Import(aliases):
            used = [alias.name for alias in aliases]
        case ast.ImportFrom(package, aliases):
            used = [f"{package}.{alias.name}" for alias in aliases]
        case ast.Attribute(owner, name):
            used = [f"{getattr(owner, 'id', '')}.{name}"]
        case _:
            return []
    if isinstance(node, ast.stmt) and any(map(SYSTEM_MODULES.match, used)):
        return used
    return [name for name in used if name in MISSING_SOMEWHERE or DIFFERENT_SOMEWHERE.fullmatch(name)]


def _uses_default_encoding(call: ast.Call) -> bool:
    options = {each.arg: each.value for each in call.keywords}
    if "encoding" in options:
        return False
    name = getattr(call.func, "attr", getattr(call.func, "id", ""))
    if name in TEXT_FUNCTIONS and (isinstance(call.func, ast.Attribute) or name == "TextIOWrapper"):
        return len(call.args) == TEXT_FUNCTIONS[name]
    if name in ("open", "fdopen", "makefile", "TemporaryFile", "NamedTemporaryFile"):
        modes = [getattr(each, "value", None) for each in (*call.args[:2], options.get("mode"))]
        lacks_mode = name == "open" and isinstance(call.func, ast.Name) and len(modes) == 2 and not options
        return lacks_mode or any(
            isinstance(mode, str) and re.fullmatch(r"[rwax][t+]*", mode) for mode in modes
        )
    return getattr(options.get("text"), "value", None) is True
