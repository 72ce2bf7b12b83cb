"""Decides whether an absolute import in a plugin means one of the plugin's own files.

Installed and standard modules take precedence, so a plugin or a file named `chess` can `import chess`. The
decision does not depend on the name of the plugin's directory or on the working directory, because both
differ between a test and a node.
"""

from __future__ import annotations

import sys
from importlib.machinery import ModuleSpec, PathFinder, all_suffixes
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType
from typing import Final

ROOT: Final = "connserver_plugins"
"""The parent of all plugins' packages."""
SITE_FOLDERS: Final = frozenset({"site-packages", "dist-packages"})


class StandIn(ModuleType):
    """An entry of `sys.modules` that forwards to a plugin's module."""


def _find(top: str) -> ModuleSpec | None:
    return PathFinder.find_spec(top) if isinstance(sys.modules.get(top), StandIn) else find_spec(top)


def own_prefix(name: str, folder: Path, plugin_name: str) -> tuple[str, str] | None:
    """Return how to rewrite an absolute name into the package in `folder`, or None if it means a library.

    The result is a prefix of `name`, and the path below the package that replaces it: `("rules", ".rules")`
    for `rules.moves`, and `("plugin", "")` for `plugin.rules.moves`.
    """
    parts = name.split(".")
    top = parts[0]
    roots = [root for root in _import_roots(folder) if _has_module(root / top)]
    identifier = plugin_name.replace("-", "_")
    aliases = ("plugin", identifier, f"plugins.{identifier}")
    alias = next((each for each in aliases if f"{name}.".startswith(f"{each}.")), "")
    if not (roots or alias) or is_installed(top):
        return None
    if alias and not any(_has_module(root.joinpath(*parts)) for root in roots):
        # A directory on PYTHONPATH may have the plugin's name and other modules, even without `__init__.py`.
        is_own = _has_module(folder.joinpath(*name.removeprefix(alias).split(".")))
        return (alias, "") if is_own or _find(top) is None else None
    return top, "".join(f".{part}" for part in (*roots[0].relative_to(folder).parts, top))


def _import_roots(folder: Path) -> list[Path]:
    """Return the plugin's directory, and those of its subdirectories that it has added to `sys.path`."""
    added = (Path(entry).resolve() for entry in dict.fromkeys(map(str, sys.path)) if str(folder) in entry)
    return [*(root for root in added if root.is_relative_to(folder) and not _holds_libraries(root)), folder]


def _holds_libraries(folder: Path) -> bool:
    # `pip install --target` vendors libraries, which may rely on their own names and cannot be reloaded.
    return folder.name in SITE_FOLDERS or any(folder.glob("*.dist-info"))


def _has_module(path: Path) -> bool:
    return path.is_dir() or any(Path(f"{path}{suffix}").is_file() for suffix in all_suffixes())


def is_installed(top: str) -> bool:
    """Whether Python finds a top-level module that is no part of a plugin."""
    try:
        spec = _find(top)
    except ValueError:  # it is imported, but has no spec
        return True
    return spec is not None and _is_library(spec)


def _is_library(spec: ModuleSpec) -> bool:
    if spec.origin is None:  # any directory on `sys.path` is a namespace package, such as a game's `web`
        return any(_holds_libraries(Path(path).parent) for path in spec.submodule_search_locations or ())
    file = Path(spec.origin)
    holds_plugins = spec.name == "plugins" and any(file.parent.glob("*/plugin.toml"))
    return not spec.has_location or not (holds_plugins or plugin_folder(file))


def plugin_folder(path: Path) -> Path | None:
    """Return the directory of the plugin whose own code includes this file or directory, if any."""
    below: list[Path] = []
    for folder in (path, *path.parents):
        if folder.name in SITE_FOLDERS:
            break
        if (folder / "plugin.toml").is_file():
            return None if any(map(_holds_libraries, below)) else folder.resolve()
        below.append(folder)
    return None
