"""Warns about code that works in a game's directory, but not with the copy of the plugin that a node runs."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePath

from connserver.errors import PluginLoadError
from connserver.plugin.imports.names import is_installed
from connserver.plugin.imports.packages import PluginPackage
from connserver.plugin.package import files_of, is_packed
from connserver.plugin.source_lines import SourceLine

_PATH_ARGUMENT = re.compile(r"""(?:(\w*)\(|=)\s*[fr]?["'](?:\./)?([\w./-]{1,200})["'{]""")
_DECLARATION = re.compile(r"^@(plugin|world)\.\w+", re.MULTILINE)
_JOINED_PATH = re.compile(r"""(?:/ |with_name\(|joinpath\()["']([\w./-]{1,200})["']""")


def warn_about_undeployed_files(package: PluginPackage) -> None:
    """Check the modules that a plugin has imported."""
    for module in list(package.modules.values()):
        file = Path(getattr(module, "__file__", None) or "")
        if file.suffix == ".py":
            for number, line in enumerate(file.read_text("utf-8", "replace").split("\n"), 1):
                for problem in _problems(line.partition("#")[0], package):
                    SourceLine(file=str(file), line=number).warn(problem)
                if package.folder.name in line:
                    _check_import(line, SourceLine(file=str(file), line=number), package)


def warn_about_unimported_files(package: PluginPackage) -> None:
    """Report the files that declare handlers or kinds, but that nothing has imported."""
    imported = {getattr(module, "__file__", None) for module in package.modules.values()}
    with suppress(PluginLoadError, OSError):  # packing reports those
        for file in files_of(package.folder):
            if file.suffix != ".py" or str(file) in imported:
                continue
            text = file.read_text("utf-8", "replace")
            if (declaration := _DECLARATION.search(text)) and "Plugin(" not in text:
                SourceLine(file=str(file), line=text.count("\n", 0, declaration.start()) + 1).warn(
                    f"{declaration[0]} has no effect, because this file is not imported while the plugin "
                    "loads; import it in the plugin's entry"
                )


def _problems(line: str, package: PluginPackage) -> Iterator[str]:
    folder = package.folder
    if "/" in line or "Path(" in line:
        for function, path in _PATH_ARGUMENT.findall(line):
            if _leads_into_plugin(path, function, package):
                yield (
                    f"{path!r} is relative to the working directory, so it is not the deployed file and can "
                    "differ between nodes; build the path from Path(__file__).parent"
                )
    for path in _JOINED_PATH.findall(line):
        if not is_packed(PurePath(path)) and (folder / path).is_file():
            yield f"{path!r} is not deployed, because it is hidden or outside the plugin; move or rename it"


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
            source.refuse(problem)
        source.warn(problem)
