"""Compiles a worker's copies of plugins under the names of the developer's files.

Debuggers find breakpoints by file name, and the copies have a new folder after each reload.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType

from connserver.errors import PluginLoadError
from partition.callbacks.loader import PACKAGE
from partition.callbacks.manifest import read_manifest


class SourcePathFinder(MetaPathFinder):
    """An entry for `sys.meta_path`. `folders` are the plugins' source folders."""

    def __init__(self, folders: Sequence[Path]) -> None:
        self._folders = folders

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Find a module of a plugin as usual, but replace its loader."""
        spec = PathFinder.find_spec(fullname, path) if path and fullname.startswith(PACKAGE) else None
        if spec is None or not isinstance(spec.loader, SourceFileLoader):
            return None
        copy, file = Path(sys.modules[fullname.partition(".")[0]].__path__[0]), spec.loader.path
        for folder in self._folders:
            with suppress(PluginLoadError):  # the developer is editing its plugin.toml
                if read_manifest(folder).name == read_manifest(copy).name:
                    spec.loader = _RenamingLoader(fullname, file, folder / Path(file).relative_to(copy))
        return spec


class _RenamingLoader(SourceFileLoader):
    def __init__(self, fullname: str, path: str, source: Path) -> None:
        super().__init__(fullname, path)
        self._source = source

    def get_code(self, fullname: str) -> CodeType:
        return self.source_to_code(self.get_data(self.path), str(self._source.resolve()))
