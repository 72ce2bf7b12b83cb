"""Reads the libraries that a game declares, and compares them with the installed ones.

A directory declares them in `requirements.txt`, or else in the `[project]` table of `pyproject.toml`. Both
the game's directory and those of its plugins can.
"""

from __future__ import annotations

import os
import re
import shlex
import tomllib
from collections.abc import Iterable
from importlib import metadata
from pathlib import Path
from typing import Final

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name

from connserver.config import ClusterConfig
from connserver.util.text_file import decode_text

SERVER: Final = "connserver"
"""Games list it for their editors. It is left out, because installing it would replace the server."""

INSTALL_THEM: Final = "run `cs-cluster install` on every machine"

_INCLUDE: Final = re.compile(r"(?:-(r|c)|--(r)equirement|--(c)onstraint)[ =]*(?!.*://)(.+)")
"""`-r FILE` or `-c FILE`, but no URL. One of the groups 1 to 3 has the letter, and group 4 the path."""
_FOR_PIP: Final = re.compile(r"^[-.]|[/\\]|\$\{|^file:|\.(whl|zip|tar|tgz)\b")
"""An option, a path, a URL or a variable, which pip judges."""
_SERVER_LOCATION: Final = re.compile(rf"\b{SERVER}(\.git|-\d[^/]*)?/?([@#\[].*)?$", re.IGNORECASE)
"""A path or URL of ConnServer's own directory, repository or package."""


class Requirements:
    """The declarations of these directories.

    `files` are those that were read, and `lines` their content for pip. `is_checkable` says that `unmet`
    covers all of them, which it does not for paths, URLs and extras.
    """

    def __init__(self, folders: Iterable[Path]) -> None:
        self.files: list[Path] = []
        self.lines: list[str] = []
        self.problems: list[str] = []
        self.is_checkable = True
        self.named: list[tuple[Path, Requirement]] = []  # those that `unmet` checks, each with its file
        for folder in folders:
            files = (folder / "requirements.txt", folder / "pyproject.toml")
            if file := next(filter(os.path.isfile, files), None):  # unlike Path's, it never raises
                self._read(file)

    def unmet(self) -> list[str]:
        """Describe each library that is missing, or installed in another version."""
        unmet = []
        for file, requirement in self.named:
            version = installed_version(requirement.name)
            if not (version and requirement.specifier.contains(version, prereleases=True)):
                found = f"{version} is installed" if version else "it is not installed"
                unmet.append(f"{file} requires {requirement.name}{requirement.specifier}, but {found}")
        return unmet

    def warnings(self) -> list[str]:
        """Return `problems` and `unmet`, with the remedy."""
        return [*self.problems, *(f"{text}; {INSTALL_THEM}" for text in self.unmet())]

    def _read(self, file: Path) -> None:
        if (file := file.parent.resolve() / file.name) in self.files:
            return
        try:
            text = decode_text(file.read_bytes())
            lines = _project_dependencies(text) if file.suffix == ".toml" else _logical_lines(text)
        except (OSError, ValueError) as error:
            self.problems.append(f"{file}: the libraries cannot be read: {getattr(error, 'strerror', error)}")
            return
        if lines:
            self.files.append(file)
        for line in lines:
            if not (include := _INCLUDE.fullmatch(line)):
                self._add(file, line)
            elif "r" in include.groups()[:3]:
                self._read(file.parent / include[4])
            else:
                # A file of constraints is left to pip.
                self.files.append((file.parent / include[4]).resolve())
                self.lines.append(f"-c {shlex.quote(str(self.files[-1]))}")
                self.is_checkable = False

    def _add(self, file: Path, line: str) -> None:
        try:
            requirement = Requirement(re.split(r"\s--", line)[0])  # without its hashes
        except InvalidRequirement:
            if not _FOR_PIP.search(line):
                self.problems.append(f"{file}: {line!r} is not a requirement; write it like chess==1.11.2")
            elif not _SERVER_LOCATION.search(line):
                self.lines.append(line)
                self.is_checkable = False
            return
        if canonicalize_name(requirement.name) != SERVER and applies(requirement):
            self.lines.append(line)
            self.named.append((file, requirement))
            self.is_checkable &= not (requirement.url or requirement.extras)


def requirements_of(config: ClusterConfig) -> Requirements:
    """Return the declarations of a game and all its plugins."""
    return Requirements([config.file.parent, *(plugin.path for plugin in config.plugins)])


def _logical_lines(text: str) -> list[str]:
    joined = re.sub(r"\\\r?\n", " ", re.sub(r"(?m)(^|[ \t])#.*", "", text))
    return [line.strip() for line in joined.splitlines() if line.strip()]


def _project_dependencies(text: str) -> list[str]:
    match content := tomllib.loads(text):
        case {"project": {"name": "connserver"}}:  # the sample cluster in ConnServer's own directory
            return []
        case {"project": {"dependencies": [*lines]}}:
            names = {canonicalize_name(Requirement(str(line)).name) for line in lines} - {SERVER}
        case {"project": {"dependencies": _}}:
            raise ValueError('`dependencies` must be a list, like ["chess==1.11.2"]')
        case {"tool": {"poetry": {"dependencies": dict(table)}}} if set(map(canonicalize_name, table)) - {
            "python",
            SERVER,
        }:
            raise ValueError(
                "only Poetry knows [tool.poetry.dependencies]; run `poetry export -o requirements.txt`, or "
                "list them as `dependencies` in [project]"
            )
        case {"project": {"dynamic": [*keys]}} if "dependencies" in keys:
            raise ValueError("`dependencies` is dynamic; list them in [project] or in requirements.txt")
        case _:
            return []
    match content:
        # pip would fetch a stranger's package of the same name from PyPI.
        case {"tool": {"uv": {"sources": dict(sources)}}} if names & set(map(canonicalize_name, sources)):
            raise ValueError("only uv knows [tool.uv.sources]; run `uv export -o requirements.txt`")
    return list(map(str, lines))


def applies(requirement: Requirement, extras: Iterable[str] = ()) -> bool:
    """Whether a requirement is meant for this platform and version of Python, given these extras."""
    marker = requirement.marker
    return marker is None or any(marker.evaluate({"extra": extra}) for extra in ("", *extras))


def installed_version(name: str) -> str:
    """Return the version of a library that a new process would import, or ""."""
    try:
        return metadata.version(name) or ""
    except metadata.PackageNotFoundError, KeyError, OSError:  # also while pip replaces it
        return ""
