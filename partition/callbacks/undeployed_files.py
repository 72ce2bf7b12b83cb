"""Warns about code that works in a game's directory, but not with the copy of the plugin that a node runs."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path, PurePath

from connserver.plugin.imports.names import is_installed
from connserver.plugin.imports.packages import PluginPackage
from connserver.plugin.package import is_packed
from connserver.plugin.source_lines import SourceLine

_PATH_ARGUMENT = re.compile(r"""(?:(\w*)\(|=)\s*[fr]?["'](?:\./)?([\w./-]{1,200})["'{]""")
_JOINED_PATH = re.compile(r"""(?:/ |with_name\(|joinpath\()["']([\w./-]{1,200})["']""")


def warn_about_undeployed_files(package: PluginPackage) -> None:
    """Check the modules that a plugin has imported."""
    for module in list(package.modules.values()):
        file = Path(getattr(module, "__file__", ""))
        if file.suffix == ".py":
            for number, line in enumerate(file.read_text("utf-8", "replace").split("\n"), 1):
                for problem in _problems(line.partition("#")[0], package):
                    SourceLine(file=str(file), line=number).warn(problem)


def _problems(line: str, package: PluginPackage) -> Iterator[str]:
    folder = package.folder
    for function, path in _PATH_ARGUMENT.findall(line) if "/" in line or "Path(" in line else ():
        for prefix in ("plugin", f"plugins/{package.plugin_name}"):
            inside = path.removeprefix(prefix).strip("/")
            if (
                f"{path}/".startswith(f"{prefix}/")
                and (inside or function == "Path")
                and (folder / inside).exists()
            ):
                yield (
                    f"{path!r} is relative to the working directory, so it is not the deployed file and can "
                    "differ between nodes; build the path from Path(__file__).parent"
                )
    for path in _JOINED_PATH.findall(line):
        if not is_packed(PurePath(path)) and (folder / path).is_file():
            yield f"{path!r} is not deployed, because it is hidden or outside the plugin; move or rename it"
    name = folder.name
    imports_folder = name in line and re.match(rf"\s*(from|import) {re.escape(name)}\b", line)
    if imports_folder and not (package.own_name(name) or is_installed(name)):
        yield f"a node does not know the directory's name {name!r}; import from `plugin` instead"
