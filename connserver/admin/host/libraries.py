"""Installs a game's libraries into the Python environment of this ConnServer."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Callable, Sequence
from contextlib import suppress
from hashlib import sha256
from importlib import invalidate_caches, metadata
from importlib.util import find_spec
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from connserver.errors import ClusterError
from connserver.plugin.requirements import SERVER, Requirements, applies
from connserver.util.files import replace_file, replacing
from connserver.util.text_file import decode_text


def declaring_folders(path: Path) -> list[Path]:
    """Return the directories of a game and of its plugins. `path` is a directory or a cluster.toml.

    The file is not validated, because an image is built without the secrets and variables that it needs.
    """
    file = path / "cluster.toml" if path.is_dir() else path
    folders = [file.parent]
    if not file.exists():  # an unfinished `node join`, or an image whose settings are mounted later
        return [*folders, file.parent / "plugin", *sorted(file.parent.glob("plugins/*"))]
    with suppress(OSError, ValueError, TypeError, KeyError):
        folders += [
            file.parent / each["path"] for each in tomllib.loads(decode_text(file.read_bytes()))["plugins"]
        ]
    return folders


def install_libraries(paths: Sequence[Path], say: Callable[[str], None]) -> list[Path]:
    """Install what is missing, and return the files that declare it, if anything was. Raises ClusterError."""
    declared = Requirements(folder for path in paths for folder in declaring_folders(path))
    if declared.problems:
        raise ClusterError("; ".join(declared.problems))
    _check_pins(declared)
    content = b"".join(file.read_bytes() for file in declared.files if file.is_file())
    digest = sha256(content).hexdigest().encode()
    stamp = Path(sys.prefix, ".game-libraries")
    if not declared.unmet():
        if declared.is_checkable:
            return []
        was_installed = stamp.exists() and stamp.read_bytes() == digest
        if was_installed:
            return []
    if not os.access(sys.prefix, os.W_OK):  # pip would install them for this account only
        raise ClusterError(
            f"cannot install libraries, because {sys.prefix} is not writable; run this as its owner"
        )
    files = ", ".join(map(str, declared.files))
    say(f"Installing the libraries of {files} into {sys.prefix}")
    with TemporaryDirectory() as folder:
        wanted = Path(folder, "requirements.txt")
        constraints = Path(folder, "connserver.txt")
        # Without the first line, pip before version 25 would read paths in the code page of Windows.
        replace_file(wanted, "\n".join(["# coding: utf-8", *declared.lines]))
        replace_file(
            constraints, "\n".join(f"{each.name}{each.specifier}" for each in _server_requirements())
        )
        command = [*_installer(), "-r", str(wanted), "-c", str(constraints)]
        if subprocess.run(command, cwd=declared.files[0].parent, stdout=2, check=False).returncode:
            raise ClusterError(
                f"the libraries of {files} were not installed; see the installer's message above, in which "
                "a constraint may be a range of versions that ConnServer itself needs"
            )
    invalidate_caches()
    if unmet := declared.unmet():
        raise ClusterError(f"{unmet[0]} even now; check that PYTHONPATH does not hide {sys.prefix}")
    with replacing(stamp, mode=0o644) as stream:
        stream.write(digest)
    return declared.files


def _server_requirements() -> list[Requirement]:
    """The versions that ConnServer itself can run with, so that a game cannot break it."""
    return list(filter(applies, map(Requirement, metadata.requires(SERVER) or ())))


def _check_pins(declared: Requirements) -> None:
    """Name both sides of a conflict. pip would call each of them "the user"."""
    demands = [*(("ConnServer", each) for each in _server_requirements()), *declared.named]
    for (file, wanted), (owner, other) in product(declared.named, demands):
        if canonicalize_name(wanted.name) != canonicalize_name(other.name) or "+" in str(other.specifier):
            continue  # `==2.1` also matches the local version 2.1+cpu
        pins = (
            each.version for each in wanted.specifier if each.operator == "==" and "*" not in each.version
        )
        if not all(other.specifier.contains(pin, prereleases=True) for pin in pins):
            raise ClusterError(
                f"{file} requires {wanted.name}{wanted.specifier}, but {owner} requires "
                f"{other.name}{other.specifier}; choose a version that suits both"
            )


def _installer() -> list[str]:
    if find_spec("pip"):  # pipx shares one with its environments
        return [sys.executable, "-P", "-m", "pip", "install", "--disable-pip-version-check"]
    if uv := shutil.which("uv"):
        return [uv, "pip", "install", "--python", sys.executable]
    raise ClusterError(
        f"{sys.prefix} has no pip, and uv is not on the PATH; run: {sys.executable} -m ensurepip"
    )
