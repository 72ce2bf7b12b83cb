"""Rules for imports that import-linter cannot express."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter

from tests.support.source_tree import source_files, syntax_tree


def runtime_imports(node: ast.AST) -> Iterator[ast.Import | ast.ImportFrom]:
    """Yield the imports below a node, including those in functions, but not those under TYPE_CHECKING."""
    if isinstance(node, ast.Import | ast.ImportFrom):
        yield node
    elif isinstance(node, ast.If) and ast.unparse(node.test).endswith("TYPE_CHECKING"):
        for statement in node.orelse:
            yield from runtime_imports(statement)
    elif not isinstance(node, ast.expr):
        for child in ast.iter_child_nodes(node):
            yield from runtime_imports(child)


def import_graph(*packages: str) -> dict[str, set[str]]:
    """Map each module of these packages to those among them that it imports."""
    files = source_files(*packages)
    graph: dict[str, set[str]] = {module: set() for module in files}
    for module, path in files.items():
        for statement in runtime_imports(syntax_tree(path)):
            for alias in statement.names:
                name = alias.name if isinstance(statement, ast.Import) else f"{statement.module}.{alias.name}"
                imported = name if name in files else name.rpartition(".")[0]
                if imported in files and imported != module:
                    graph[module].add(imported)
    return graph


def test_the_source_has_no_import_cycles() -> None:
    graph = import_graph()
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        raise AssertionError(f"import cycle: {' -> '.join(reversed(error.args[1]))}") from None


def test_nothing_imports_a_test_module() -> None:
    imports = [
        f"{importer} imports {module}"
        for importer, modules in import_graph("tests").items()
        for module in modules
        if module.rpartition(".")[2].startswith("test_")
    ]
    assert not imports, "move what tests share to tests/support"
