"""Edits the last release's tests as the changelog tells users to, where a step is mechanical."""

from __future__ import annotations

import ast
import re
from pathlib import Path

RENAMED_ARGUMENTS = {"partitions": "groups"}
"""The arguments that this release renames; so far, one of `TestWorld`. Empty this after each release."""


def apply_upgrade_steps(folder: Path) -> None:
    """Rename these arguments in the Python files below a folder, and edit their declarations.

    Helpers pass an argument on, some of them in `**options`, so their parameters are renamed too.
    """
    for old, new in RENAMED_ARGUMENTS.items():
        for path in folder.rglob("*.py"):
            source = path.read_text(encoding="utf-8")
            if f"{old}=" in source or f"{old}:" in source:
                path.write_text(_with_name_replaced(source, old, new), encoding="utf-8")
    for path in folder.rglob("*.py"):
        source = path.read_text(encoding="utf-8")
        if "import ADMITS_BY_DEFAULT, " in source:  # this name of a public module was never documented
            path.write_text(source.replace("import ADMITS_BY_DEFAULT, ", "import "), encoding="utf-8")
        elif "plugin.http(" in source or "unique=" in source:
            path.write_text(_with_safe_declarations(source), encoding="utf-8")


def edit_samples(plugins: Path) -> None:
    """Let the samples in a folder create their channels, nicknames and zones again after deleting them."""
    for file in (plugins / "chat/main.py", plugins / "world/main.py"):
        source = file.read_text(encoding="utf-8")
        edited = re.sub(
            r'(@plugin\.kind\("(?:chat-channel|chat-nick|zone)")', r"\1, reuse_names=True", source
        )
        file.write_text(edited, encoding="utf-8")


def _with_safe_declarations(source: str) -> str:
    """Give keyed routes a `verify`, and remove `unique` from players. Delete this after the next release."""
    tree = ast.parse(source)
    for call in (node for node in ast.walk(tree) if isinstance(node, ast.Call)):
        names = {each.arg for each in call.keywords}
        written = ast.unparse(call)
        if written.startswith("plugin.http(") and {"key", None} & names and "verify" not in names:
            call.keywords.append(ast.keyword("verify", ast.Name("bool")))
        elif written.startswith("plugin.kind('player'"):
            call.keywords = [each for each in call.keywords if each.arg != "unique"]
    return ast.unparse(tree)


def _with_name_replaced(source: str, old: str, new: str) -> str:
    """Rename variables, parameters and keyword arguments, but neither attributes nor words in strings."""
    tree = ast.parse(source)
    for node in ast.walk(tree):
        match node:
            case ast.Name(name) if name == old:
                node.id = new
            case ast.arg(name) | ast.keyword(name) if name == old:
                node.arg = new
            case ast.Call(keywords=keywords) if {old, new} <= {each.arg for each in keywords}:
                node.keywords = [each for each in keywords if each.arg != old]
            case ast.Call(ast.Attribute(attr="parametrize"), [names, *_]):
                for constant in ast.walk(names):
                    if isinstance(constant, ast.Constant) and constant.value == old:
                        constant.value = new
    return ast.unparse(tree)
