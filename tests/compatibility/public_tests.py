"""Reduces a release's test modules to the statements that use only ConnServer's public interfaces.

A top-level statement is *internal* if it imports an undocumented module, reads a private attribute, patches
the product by name, or uses a name that another internal statement defines.
"""

from __future__ import annotations

import ast
import re
from pathlib import Path

PRODUCT = re.compile(r"(connserver|partition|gateway|gossip|scripts)(\.\w+)*\Z")
PUBLIC = re.compile(
    r"(partition\.testing|connserver(\.(client|errors|limits|parts|plugin|testing|world|providers(\.[a-z]+)?))?)\Z"
)


class PublicTests:
    """Rewrites the modules below `root`, except for the `trusted` ones."""

    def __init__(self, root: Path, trusted: tuple[str, ...]) -> None:
        self._root = root
        self._removed: dict[str, set[str]] = {module: set() for module in trusted}

    def reduce(self, module: str) -> set[str]:
        """Remove the internal statements of a module and of its helpers. Returns the names that it loses."""
        if module in self._removed:
            return self._removed[module]
        removed = self._removed[module] = set()
        if (path := self._path_of(module)) is None:
            return removed
        tree = ast.parse(path.read_text(encoding="utf-8"))
        removed.update(self._lost_fixtures(module) - set().union(*map(_bound_names, tree.body)))
        for statement in tree.body:
            if isinstance(statement, ast.Import | ast.ImportFrom):
                internal = [alias for alias in statement.names if self._is_internal_import(statement, alias)]
                removed.update(alias.asname or alias.name.partition(".")[0] for alias in internal)
                statement.names = [alias for alias in statement.names if alias not in internal]
        kept = [statement for statement in tree.body if getattr(statement, "names", True)]
        while internal_statements := [each for each in kept if self._is_internal(each, removed)]:
            kept = [statement for statement in kept if statement not in internal_statements]
            for statement in internal_statements:
                removed.update(_affected_names(statement, tree))
        if removed or kept != tree.body:
            path.write_text("\n".join(map(ast.unparse, kept)), encoding="utf-8")
        return removed

    def _lost_fixtures(self, module: str) -> set[str]:
        *packages, name = module.split(".")
        if not name.startswith("test_"):
            return set()
        conftests = (".".join([*packages[:depth], "conftest"]) for depth in range(2, len(packages) + 1))
        return set().union(*map(self.reduce, conftests))

    def _path_of(self, module: str) -> Path | None:
        base = self._root.joinpath(*module.split("."))
        return next((path for path in (base.with_suffix(".py"), base / "__init__.py") if path.exists()), None)

    def _is_internal_import(self, statement: ast.Import | ast.ImportFrom, alias: ast.alias) -> bool:
        module = alias.name if isinstance(statement, ast.Import) else statement.module or ""
        if PRODUCT.match(module):
            is_submodule = self._path_of(f"{module}.{alias.name}") is not None
            full_name = f"{module}.{alias.name}" if is_submodule else module
            return not PUBLIC.match(full_name) or alias.name.startswith("_")
        if module.partition(".")[0] != "tests":
            return False
        return alias.name in self.reduce(module) or bool(self.reduce(f"{module}.{alias.name}"))

    def _is_internal(self, statement: ast.stmt, removed: set[str]) -> bool:
        if _bound_names(statement) & removed:
            return True
        for node in ast.walk(statement):
            match node:
                case ast.Name(name) | ast.arg(name) if name in removed:  # an argument can be a fixture
                    return True
                case ast.Attribute(owner, name) if re.match("_[^_]", name) and ast.unparse(owner) != "self":
                    return True
                case ast.Constant(str(text)) if text.count(".") > 1 and PRODUCT.match(text):
                    return True
                case ast.Import(aliases) | ast.ImportFrom(_, aliases):
                    if any(self._is_internal_import(node, alias) for alias in aliases):
                        return True
        return False


def _bound_names(statement: ast.stmt) -> set[str]:
    if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        return {statement.name}
    if isinstance(statement, ast.Assign | ast.AnnAssign):
        names = (node for node in ast.walk(statement) if isinstance(node, ast.Name))
        return {node.id for node in names if isinstance(node.ctx, ast.Store)}
    return set()


def _affected_names(statement: ast.stmt, module: ast.Module) -> set[str]:
    """Return the names that are unusable without a statement, such as the plugin that it would extend."""
    decorators = [ast.unparse(decorator) for decorator in getattr(statement, "decorator_list", ())]
    defined = set().union(*map(_bound_names, module.body))
    if any("autouse" in decorator for decorator in decorators):
        return defined
    uses = [ast.unparse(statement)] if isinstance(statement, ast.Expr) else decorators
    extended = {use.partition(".")[0] for use in uses}
    return _bound_names(statement) | (extended & defined)
