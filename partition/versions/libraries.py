"""Tracks the versions of the libraries that a worker's plugins use, so that replicas can be compared.

Python cannot replace an imported library, so a worker keeps the version that was installed when it first
loaded a plugin that uses it. Usage is read from the source: that covers undeclared libraries, and those that
only a handler or a job process imports, which a backup never does.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from typing import Final

from msgspec import Struct

from connserver import telemetry
from connserver.plugin.imports.names import is_installed

MAX_REPORTED: Final = 20
"""The libraries of a plugin that its row names. A digest stands for the others, because rows are gossiped."""

_IMPORT: Final = re.compile(rb"^[ \t]*(?:from +(\w+)[\w.]* +import\b|import +([\w., ]+))", re.MULTILINE)

log = telemetry.get_logger(__name__)


class _Library(Struct):
    """`version` is this worker's. `file` is its metadata, as it was at `modified_ns`."""

    version: str
    file: Path | None
    modified_ns: int
    is_outdated: bool = False


class LibraryVersions:
    """The libraries of one worker. `game_folder` may declare some for all plugins."""

    def __init__(self, game_folder: Path | None = None) -> None:
        self._game_folders = [] if game_folder is None else [game_folder]
        self._libraries: dict[str, _Library] = {}
        self._used: dict[str, list[str]] = {}
        self._missing: dict[str, list[str]] = {}
        """By digest, the modules that a version imports on demand or optionally, and this node lacked."""

    def add(self, digest: str, folder: Path) -> None:
        """Record the libraries of a plugin's version, and those that they need in turn. Reads many files."""
        try:
            self._add(digest, folder)
        except Exception as error:  # the damaged metadata of any installed library must not stop a game
            log.warning("plugins.libraries_unknown", error=repr(error))

    def _add(self, digest: str, folder: Path) -> None:
        imported = _imported_modules(folder)
        modules = set(filter(is_installed, imported))
        self._missing[digest] = sorted(imported - modules - {path.stem for path in folder.iterdir()})
        if not modules:
            return
        from importlib import metadata  # takes memory, which a game without libraries does not pay

        providers = metadata.packages_distributions()
        pending = sorted(name for module in modules for name in providers.get(module, ()) if name)
        used: list[str] = []
        for spelling in pending:  # it grows by the dependencies of each library
            name = re.sub(r"[-_.]+", "-", spelling).lower()
            if name in used or name == "connserver":
                continue
            with suppress(metadata.PackageNotFoundError):
                pending += _dependencies(metadata.requires(name) or ())
                self._libraries.setdefault(name, _installed(name))
                used.append(name)
        self._used[digest] = used

    def describe(self, digest: str) -> dict[str, str]:
        """Return the keys that a plugin's row has about its libraries. Reads no unchanged file."""
        used = self._used.get(digest, [])
        versions = [(name, self._libraries[name].version) for name in used]
        if rest := versions[MAX_REPORTED:]:
            versions[MAX_REPORTED:] = [
                ("other-libraries", blake2b(repr(rest).encode(), digest_size=4).hexdigest())
            ]
        missing = self._missing.get(digest, [])
        outdated = [*filter(self._is_outdated, used), *filter(is_installed, missing)][:MAX_REPORTED]
        pins = " ".join(f"{name}=={version}" for name, version in versions)  # a row holds only scalars
        return {"libraries": pins, "outdated_libraries": " ".join(outdated)} if used or missing else {}

    def warnings(self, folders: Iterable[Path]) -> list[str]:
        """Say why the plugins in these folders would not get the libraries that their author expects."""
        from connserver.plugin.requirements import Requirements

        outdated = [
            f"library {name} has changed on disk, but running workers keep version {library.version}; "
            "restart them with `cs-cluster upgrade` on each machine, or restart `dev`"
            for name, library in list(self._libraries.items())
            if self._is_outdated(name)
        ]
        return [*outdated, *Requirements([*self._game_folders, *folders]).warnings()]

    def _is_outdated(self, name: str) -> bool:
        library = self._libraries[name]
        if (modified_ns := _modified_ns(library.file)) != library.modified_ns:
            from connserver.plugin.requirements import installed_version

            library.modified_ns = modified_ns
            library.is_outdated = installed_version(name) != library.version
        return library.is_outdated


def _imported_modules(folder: Path) -> set[str]:
    names: set[str] = set()
    for file in filter(Path.is_file, folder.rglob("*.py")):
        for after_from, after_import in _IMPORT.findall(file.read_bytes()):
            modules = (after_from or after_import).decode()  # such as "os.path, numpy as np"
            names.update(re.findall(r"(?:^|,) *(\w+)", modules))
    return names - sys.stdlib_module_names - {"connserver", "plugin"}


def _dependencies(requirements: Iterable[str]) -> list[str]:
    from packaging.requirements import Requirement

    from connserver.plugin.requirements import applies

    names = []
    for text in requirements:
        with suppress(ValueError):  # old libraries have malformed ones
            if applies(requirement := Requirement(text)):
                names.append(requirement.name)
    return names


def _installed(name: str) -> _Library:
    from importlib import metadata

    distribution = metadata.distribution(name)
    # Only this private attribute locates the metadata without reading the list of all files.
    folder: Path | None = getattr(distribution, "_path", None)
    file = None
    if isinstance(folder, Path):
        file = folder / "METADATA" if folder.suffix == ".dist-info" else folder
    version = distribution.version
    if name in ("numpy", "tcod"):  # the fork server may have imported them before they changed on disk
        version = getattr(sys.modules.get(name), "__version__", version)
    return _Library(version, file, _modified_ns(file), version != distribution.version)


def _modified_ns(file: Path | None) -> int:
    try:
        return 0 if file is None else file.stat().st_mtime_ns
    except OSError:
        return 0
