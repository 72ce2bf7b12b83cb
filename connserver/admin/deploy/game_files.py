"""Selects the files of a game that a server needs. Nothing else in its directory leaves this machine."""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from connserver.admin.deploy.layout import SETTINGS
from connserver.config import ClusterConfig
from connserver.config.secret_files import secret_files
from connserver.errors import ClusterError, PluginLoadError
from connserver.plugin.package import files_of, folder_digest
from connserver.plugin.requirements import requirements_of
from connserver.runtime.web_files.problems import public_files
lazy from connserver.config.plugin_manifest import read_manifest


@dataclass(frozen=True, slots=True)
class GameFiles:
    """Local files by their path in the game's directory on the server.

    `libraries` are those of `public` that determine the Python environment. `secrets` are the ones that
    cluster.toml names; they may not exist here. `compiled` are the libraries that the server builds.
    """

    public: dict[str, Path]
    libraries: list[str]
    secrets: dict[str, Path]
    compiled: set[str]


def game_files(config: ClusterConfig) -> GameFiles:
    """Raises ClusterError if a file cannot be deployed."""
    public = {SETTINGS: config.file}
    compiled = set[str]()
    for plugin in config.plugins:
        try:
            manifest = read_manifest(plugin.path, built=False)
            folder_digest(plugin.path)  # checks the limits
        except PluginLoadError as error:
            raise ClusterError(str(error)) from None
        public |= {_relative(config, file): file for file in files_of(plugin.path)}
        if manifest.language == "c++":  # the server compiles it for its own processor and C library
            compiled.add(_relative(config, plugin.path / manifest.entry))
    if (web := config.gateway.files) is not None:
        if not web.is_dir():
            raise ClusterError(f"there is no directory {web}; build the web client, or remove `files`")
        public |= {_relative(config, web / name): file for name, file in public_files(web, config).items()}
    libraries = {_relative(config, file): file for file in _library_files(config)}
    secrets = _secret_files(config)
    public = {name: file for name, file in (public | libraries).items() if name not in {*secrets, *compiled}}
    return GameFiles(public, sorted(libraries), secrets, compiled)


def _library_files(config: ClusterConfig) -> Iterator[Path]:
    declared = requirements_of(config)
    if declared.problems:
        raise ClusterError("; ".join(declared.problems))
    yield from declared.files
    for line in declared.lines:  # pip resolves the path of a wheel from the first file's directory
        if os.path.isfile(file := declared.files[0].parent / line):  # noqa: PTH113 - False if too long
            yield file


def _secret_files(config: ClusterConfig) -> dict[str, Path]:
    """A path outside the game's directory names a file that the operator has put on the server."""
    return {name: file for file in secret_files(config) if (name := _inside(config, file))}


def _relative(config: ClusterConfig, path: Path) -> str:
    name = _inside(config, path)
    if not name:
        raise ClusterError(
            f"{path} is outside {config.file.parent}, so it cannot be deployed; move it into that directory"
        )
    if not name.isprintable():
        raise ClusterError(f"the name {name!a} has control characters or is not UTF-8; rename the file")
    return name


def _inside(config: ClusterConfig, path: Path) -> str:
    """The path relative to the game's directory, or "" if it is elsewhere."""
    path = Path(os.path.normpath(path))
    game = config.file.parent
    for base in (Path(os.path.normpath(game)), game.resolve()):
        if path.is_relative_to(base):
            return path.relative_to(base).as_posix()
    return ""
