"""The static checks that ruff and import-linter cannot express. `scripts/check` runs them."""

from __future__ import annotations

import ast
import gc
import re
import sys
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter

from radon.visitors import ComplexityVisitor

from connserver.console.operations import OPERATIONS
from connserver.protocol.records import Record, Row
from scripts.generate.reference_tables import generated_pages
from scripts.lint.lint_dependencies import undeclared_imports
from scripts.lint.lint_platforms import unportable_code
from tests.compatibility.external_names import COLLECTORS, missing, recorded
from tests.support.docs import DOCS, anchor_of, anchors
from tests.support.source_tree import ROOT, import_server, source_files, syntax_tree

SHIPPED = ("clients", "connserver", "deploy", "gateway", "gossip", "partition", "plugins", "scripts")
NOT_SOURCE = {"__pycache__", "node_modules", ".godot", "secrets"}
MANUAL_REFERENCE = re.compile(
    r'(?:"(?P<before>[A-Z][^"]*)" in (?:<c>)?)?(?:the manual|(?<![\w/])(?P<page>docs/[\w/-]+\.md)'
    r'(?P<anchor>#[\w-]+)?(?:, "(?P<after>[^"]+)"(?: and "(?P<second>[^"]+)")?)?)'
)
"""A page, with an anchor or with quoted headings before or after it; or a heading anywhere in the manual."""
RENAMING_MODULES = {
    "connserver.util.files",
    "connserver.client.keeping",  # the client also runs on Windows, without the server
    # These move a directory into place.
    "connserver.admin.backup.extract",
    "connserver.devtools.docs.cache",
    "connserver.storage.embedded",
    "connserver.storage.fetch",
    "partition.versions.staging",
    # These give a file another name, without writing it.
    "connserver.admin.backup.scheduled",
    "connserver.admin.deploy.server.activation",
    "connserver.admin.deploy.server.game_directory",
    "connserver.admin.joining.invitations",
    "connserver.runtime.web_files.published",
    "gossip.wal.files",
    "gossip.workers.crash_notes",
    "partition.process.incident_file",
}
CHOWNING_MODULES = {
    "connserver.util.files",
    "connserver.admin.host.service",  # hands existing files to the service's account
    "connserver.storage.embedded",  # in root's own state directory
}
KERNEL_MODULES = ("partition.objects", "partition.kernel")
"""The packages through which every handler runs."""
MAX_COMPLEXITY = 20
MAX_PARAMETERS = 8
MAX_POSITIONAL = {Row: 5, Record: 4, object: 7}
"""By the first base that a class has. Functions have the last limit."""
HOT_CLASSES = {
    *("Prepare", "PrepareOk", "Requests", "Outputs", "OutboxBatch", "OutboxAck"),  # for each batch
    *("Invocation", "RunContext", "Row", "Flight", "GhostRow", "Timing"),  # for each call, change or entity
}
"""These are built so often that they may have any number of positional arguments, which are faster."""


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


def import_cycles() -> Iterator[str]:
    try:
        TopologicalSorter(import_graph()).prepare()
    except CycleError as error:
        yield f"import cycle: {' -> '.join(reversed(error.args[1]))}"


def imported_tests() -> Iterator[str]:
    for importer, modules in import_graph("tests").items():
        for module in modules:
            if module.rpartition(".")[2].startswith("test_"):
                yield f"{importer} imports {module}; move what tests share to tests/support"


def own_file_handling() -> Iterator[str]:
    """Find code that replaces files or changes their owners by itself, which is easy to get wrong as root."""
    for module, path in source_files().items():
        if module.startswith("connserver.system"):
            continue
        for call in ast.walk(syntax_tree(path)):
            if not isinstance(call, ast.Call) or not isinstance(call.func, ast.Attribute):
                continue
            name, receiver = call.func.attr, getattr(call.func.value, "id", "")
            # Path.replace has one argument, which distinguishes it from str.replace and datetime.replace.
            is_of_path = name in ("replace", "rename") and len(call.args) == 1 and not call.keywords
            is_of_module = receiver in ("os", "shutil") and name in ("replace", "rename", "renames", "move")
            if ((is_of_path or is_of_module) and module not in RENAMING_MODULES) or (
                name.endswith("chown") and module not in CHOWNING_MODULES
            ):
                yield f"{module}:{call.lineno}: use connserver.util.files instead of `{name}`"


def complex_functions() -> Iterator[str]:
    """Limit the kernel's functions. Unlike ruff, radon also counts `and`, `or` and conditional values."""
    for module, path in source_files().items():
        for node in ast.walk(syntax_tree(path)) if module.startswith(KERNEL_MODULES) else ():
            if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                continue
            where = f"{module}:{node.lineno}: {node.name}"
            (function,) = ComplexityVisitor.from_ast(node).functions
            if function.complexity > MAX_COMPLEXITY:
                yield f"{where} has a complexity of {function.complexity}; the limit is {MAX_COMPLEXITY}"
            names = {each.arg for each in ast.iter_child_nodes(node.args) if isinstance(each, ast.arg)}
            if (count := len(names - {"self", "cls"})) > MAX_PARAMETERS:
                yield f"{where} has {count} parameters; the limit is {MAX_PARAMETERS}"


def long_positional_calls() -> Iterator[str]:
    """Find calls in which two swapped arguments would go unnoticed. It sees only a module's global names."""
    files = source_files()
    for module in import_server():
        for node in ast.walk(syntax_tree(files[module.__name__])):
            match node:
                case ast.Call(ast.Name(name), args) if name in vars(module) and name not in HOT_CLASSES:
                    bases = getattr(vars(module)[name], "__mro__", (object,))
                    limit = next(limit for base, limit in MAX_POSITIONAL.items() if base in bases)
                    if len(args) > limit:
                        yield f"{module.__name__}:{node.lineno}: call `{name}` with keyword arguments"


def callback_attributes(tree: ast.AST) -> Iterator[str]:
    """Yield the names of the attributes in which a module keeps functions or guards."""
    callbacks = {"Callable", "lambda", "partial", "CrashGuard", "NoCrashGuard", "HangGuard"}

    def is_callback(node: ast.expr) -> bool:
        return re.split(r"[^\w.]", ast.unparse(node))[0] in callbacks

    for node in ast.walk(tree):  # breadth first, so an alias precedes its uses
        match node:
            case ast.Assign([ast.Name(alias)], ast.Subscript(ast.Name("Callable"))):
                callbacks.add(alias)
            case ast.FunctionDef("__init__", ast.arguments(args=args, kwonlyargs=keywords)):
                callbacks |= {a.arg for a in args + keywords if a.annotation and is_callback(a.annotation)}
            case ast.AnnAssign(ast.Name(name) | ast.Attribute(attr=name), hint) if is_callback(hint):
                yield name
            case ast.Assign([ast.Attribute(attr=name), *_], value) if is_callback(value):
                yield name


def callback_slots() -> Iterator[str]:
    """Find callbacks that one object of the worker assigns to another, which is silent when forgotten."""
    trees = {
        module: syntax_tree(path)
        for module, path in source_files("partition").items()
        if not module.startswith(("partition.testing", "partition.objects"))
    }
    names = {name for tree in trees.values() for name in callback_attributes(tree)}
    for module, tree in trees.items():
        for node in ast.walk(tree):
            match node:
                case ast.Attribute(owner, name, ast.Store()) if (
                    name in names and ast.unparse(owner) != "self"
                ):
                    yield f"{module}:{node.lineno}: pass callback `{name}` to a constructor, or use a Signal"


def unchecked_states() -> Iterator[str]:
    """Find states that are looked up among plain strings, where mypy would not notice a misspelling."""
    for module, path in source_files().items():
        for node in ast.walk(syntax_tree(path)):
            match node:
                case ast.Compare(
                    ast.Attribute(attr=name) | ast.Name(name),
                    [ast.In() | ast.NotIn()],
                    [ast.Tuple([ast.Constant(str()), *_]) | ast.Set([ast.Constant(str()), *_])],
                ) if name in ("state", "status", "phase", "turn", "storage", "severity"):
                    yield f"{module}:{node.lineno}: use a typed constant; see connserver.cluster.states"


def removed_names() -> Iterator[str]:
    for list_name, collect in COLLECTORS.items():
        for name in missing(recorded(list_name), collect()):
            yield f"tests/compatibility/names/{list_name}.txt: `{name}` was released and is gone; restore it"


def unknown_operations() -> Iterator[str]:
    """Find misspelt operations in the console's pages, which would silently hide their buttons."""
    for page in (ROOT / "connserver/console/page").glob("*.js"):
        for name in re.findall(r'operation="([^"]+)"', page.read_text(encoding="utf-8")):
            if name not in OPERATIONS:
                yield f"{page.relative_to(ROOT)}: no @operation is named `{name}`"


def dead_manual_references() -> Iterator[str]:
    """Check the pages and headings that messages, comments, templates and deployment files refer to."""
    for path in (ROOT / "cluster.toml", *(path for top in SHIPPED for path in (ROOT / top).rglob("*"))):
        name = path.relative_to(ROOT)
        if not path.is_file() or NOT_SOURCE.intersection(name.parts):
            continue
        unwrapped = re.sub(r"\n[ \t#/]*", " ", path.read_text(encoding="utf-8", errors="replace"))
        for match in MANUAL_REFERENCE.finditer(unwrapped):
            pages = ROOT.glob(match["page"]) if match["page"] else DOCS.rglob("*.md")
            headings = filter(None, match.group("before", "anchor", "after", "second"))
            wanted = set(map(anchor_of, headings))
            if not any(wanted <= anchors(page) for page in pages):
                yield f"{name}: the manual has no such page or heading: {match[0]}"


def outdated_tables() -> Iterator[str]:
    for page, text in generated_pages():
        if page.read_text(encoding="utf-8") != text:
            command = ".venv/bin/python scripts/generate/reference_tables.py"
            yield f"{page.relative_to(ROOT)} is out of date; run {command}"


if __name__ == "__main__":
    gc.disable()  # the syntax trees live until the end, and scanning them would take most of the time
    checks = (
        import_cycles,
        imported_tests,
        undeclared_imports,
        unportable_code,
        own_file_handling,
        complex_functions,
        long_positional_calls,
        callback_slots,
        unchecked_states,
        removed_names,
        unknown_operations,
        dead_manual_references,
        outdated_tables,
    )
    sys.exit("\n".join(problem for check in checks for problem in check()) or None)
