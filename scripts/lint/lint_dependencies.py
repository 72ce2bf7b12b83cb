"""Checks that pyproject.toml declares every imported library, in a group that the importer's users have."""

from __future__ import annotations

import ast
import sys
import tomllib
from collections.abc import Iterator
from importlib.metadata import packages_distributions

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.source_tree import PACKAGES, ROOT, source_files, syntax_tree

EXTRAS = {
    "connserver.parts.accounts.mail": "providers",
    "connserver.providers": "providers",
    "connserver.supervisor.certificates.authority": "providers",
    "connserver.world.maps": "world",
    "partition.debugging.link": "debug",
    "scripts": "dev",
    "tests": "dev",
}
"""The packages and modules that may import an extra's libraries."""
STANDARD = {*sys.stdlib_module_names, "_typeshed"}
COMPETITORS = {"grpc", "nats"}
"""Libraries that benchmarks compare ConnServer with. They are installed manually."""


def declared_libraries(extra: str | None) -> set[str]:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    names: set[str] = set()
    for line in project["dependencies"] + project["optional-dependencies"].get(extra, []):
        requirement = Requirement(line)
        if requirement.name == project["name"]:
            names.update(*map(declared_libraries, requirement.extras))
        names.add(canonicalize_name(requirement.name))
    return names


def imported_packages(node: ast.AST) -> Iterator[str]:
    if isinstance(node, ast.Import):
        yield from (alias.name.partition(".")[0] for alias in node.names)
    elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
        yield node.module.partition(".")[0]
    elif not isinstance(node, ast.expr):
        for child in ast.iter_child_nodes(node):
            yield from imported_packages(child)


def undeclared_imports() -> Iterator[str]:
    distributions = packages_distributions()
    declared = {extra: declared_libraries(extra) for extra in {None, *EXTRAS.values()}}
    benchmarks = {path.stem for path in (ROOT / "scripts" / "bench").iterdir()}
    for module, path in source_files(*PACKAGES, "plugins", "scripts", "tests").items():
        extra = next((extra for owner, extra in EXTRAS.items() if f"{module}.".startswith(f"{owner}.")), None)
        names = set(imported_packages(syntax_tree(path))) - STANDARD - set(PACKAGES)
        if extra == "dev":
            names -= {"scripts", "tests", *benchmarks, *COMPETITORS}
        for name in sorted(names):
            if declared[extra].isdisjoint(map(canonicalize_name, distributions.get(name, [name]))):
                group = f"the extra `{extra}`" if extra else "`dependencies`"
                remedy = f"add it to {group} in pyproject.toml, and run scripts/generate/lock"
                yield f"{module} imports {name}; {remedy}"
