"""Finds code that works in a game's directory, but not with the copy of the plugin that a node runs."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib.util import decode_source
from pathlib import Path, PurePath
from types import ModuleType

from connserver.errors import PluginLoadError
from connserver.plugin.imports.names import is_installed
from connserver.plugin.imports.packages import PluginPackage
from connserver.plugin.package import files_of, is_packed
from connserver.plugin.source_lines import SourceLine
from partition.loading.file_paths import paths_from_file

_PATH_ARGUMENT = re.compile(r"""(?:(\w*)\(|=)\s*[fr]?["'](?:\./)?([\w./-]{1,200})["'{]""")
_DECLARATION = re.compile(r"^@(plugin|world)\.\w+", re.MULTILINE)


def imported_sources(package: PluginPackage) -> Iterator[tuple[ModuleType, str, str]]:
    """Yield each module that a plugin has imported, with its file and its text."""
    for module in list(package.modules.values()):
        file = getattr(module, "__file__", None) or ""
        if file.endswith(".py") and Path(file).is_file():  # a test can have deleted it since
            yield module, file, decode_source(Path(file).read_bytes())


def report_undeployed_files(package: PluginPackage) -> None:
    """Check the modules that a plugin has imported."""
    for _, file, text in imported_sources(package):
        inside = Path(file).resolve().relative_to(package.folder.resolve(), walk_up=True).as_posix()
        for number, path in paths_from_file(text, inside).items():
            _check_deployed(path, SourceLine(file=file, line=number), package)
        for number, line in enumerate(text.split("\n"), 1):
            _check_paths(line.partition("#")[0], SourceLine(file=file, line=number), package)
            if package.folder.name in line:
                _check_import(line, SourceLine(file=file, line=number), package)


def report_unimported_files(package: PluginPackage) -> None:
    """Report the files that declare handlers or kinds, but that nothing has imported."""
    imported = {file: text for _, file, text in imported_sources(package)}
    with suppress(PluginLoadError, OSError):  # packing reports those
        for file in files_of(package.folder):
            if file.suffix != ".py" or str(file) in imported:
                continue
            text = file.read_text("utf-8", "replace")
            declaration = _DECLARATION.search(text)
            if declaration and "Plugin(" not in text and not _is_optional(file, imported.values()):
                SourceLine(file=str(file), line=text.count("\n", 0, declaration.start()) + 1).report(
                    f"{declaration[0]} has no effect, because this file is not imported while the plugin "
                    "loads; import it in the plugin's entry, or move it out of the plugin"
                )


def _is_optional(file: Path, texts: Iterable[str]) -> bool:
    """Whether a module is imported under a condition, such as `if is_dev():`."""
    statement = re.compile(rf"^\s+(from|import) .*\b{re.escape(file.stem)}\b", re.MULTILINE)
    return any(map(statement.search, texts))


def _check_paths(line: str, source: SourceLine, package: PluginPackage) -> None:
    if "/" in line or "Path(" in line:
        for function, path in _PATH_ARGUMENT.findall(line):
            if _leads_into_plugin(path, function, package):
                source.report(
                    f"{path!r} is relative to the working directory, so it is not the deployed file and can "
                    "differ between nodes; build the path from Path(__file__).parent"
                )


def _check_deployed(path: str, source: SourceLine, package: PluginPackage) -> None:
    if path.startswith("../"):
        source.report(
            f"{path} is outside the plugin's directory, which is all that a node gets; move or copy it there"
        )
    elif not is_packed(PurePath(path)) and (package.folder / path).is_file():
        source.warn(f"{path} is not deployed, because it is hidden; rename it, or use a plugin secret")


def _leads_into_plugin(path: str, function: str, package: PluginPackage) -> bool:
    """Whether a string that is passed to `function` names a file of the plugin from the game's directory."""
    for prefix in ("plugin", f"plugins/{package.plugin_name}"):
        if not f"{path}/".startswith(f"{prefix}/"):
            continue
        inside = path.removeprefix(prefix).strip("/")
        if not inside and function != "Path":
            return False  # the mere word "plugin" need not be a path
        return (package.folder / inside).exists()
    return False


def _check_import(line: str, source: SourceLine, package: PluginPackage) -> None:
    name = package.folder.name
    statement = re.match(rf"(\s*)(from|import) {re.escape(name)}\b", line)
    if statement and not (package.own_name(name) or is_installed(name)):
        problem = f"a node does not know the directory's name {name!r}; import from `plugin` instead"
        # A test finds it in the working directory, and a node only through PYTHONPATH or an installation.
        probe = "import importlib.util, sys; sys.exit(not importlib.util.find_spec(sys.argv[1]))"
        is_certain = not statement[1] and "sys.path" not in Path(source.file).read_text("utf-8", "replace")
        if is_certain and subprocess.run([sys.executable, "-P", "-c", probe, name], check=False).returncode:
            source.report(problem)
        else:
            source.warn(problem)  # at worst, the import fails on a node
