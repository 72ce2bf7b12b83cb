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
from pathlib import Path
from tempfile import TemporaryDirectory

from packaging.requirements import Requirement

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
    digest = sha256(b"".join(file.read_bytes() for file in declared.files if file.is_file())).hexdigest()
    stamp = Path(sys.prefix, ".game-libraries")
    if not declared.unmet() and (declared.is_checkable or (stamp.exists() and stamp.read_text() == digest)):
        return []
    if not os.access(sys.prefix, os.W_OK):  # pip would install them for this account only
        raise ClusterError(
            f"cannot install libraries, because {sys.prefix} is not writable; run this as its owner"
        )
    files = ", ".join(map(str, declared.files))
    say(f"Installing the libraries of {files} into {sys.prefix}")
    with TemporaryDirectory() as folder:
        wanted, constraints = Path(folder, "requirements.txt"), Path(folder, "connserver.txt")
        replace_file(wanted, "\n".join(declared.lines))
        replace_file(constraints, "\n".join(_server_constraints()))
        command = [*_installer(), "-r", str(wanted), "-c", str(constraints)]
        if subprocess.run(command, cwd=declared.files[0].parent, stdout=2, check=False).returncode:
            raise ClusterError(
                f"the libraries of {files} were not installed; see the installer's message above"
            )
    invalidate_caches()
    if unmet := declared.unmet():
        raise ClusterError(f"{unmet[0]} even now; check that PYTHONPATH does not hide {sys.prefix}")
    with replacing(stamp, mode=0o644) as stream:
        stream.write(digest.encode())
    return declared.files


def _server_constraints() -> list[str]:
    """The versions that ConnServer itself can run with, so that a game cannot break it."""
    requirements = map(Requirement, metadata.requires(SERVER) or ())
    return [f"{each.name}{each.specifier}" for each in requirements if applies(each)]


def _installer() -> list[str]:
    if find_spec("pip"):  # pipx shares one with its environments
        return [sys.executable, "-P", "-m", "pip", "install", "--disable-pip-version-check"]
    if uv := shutil.which("uv"):
        return [uv, "pip", "install", "--python", sys.executable]
    raise ClusterError(
        f"{sys.prefix} has no pip, and uv is not on the PATH; run: {sys.executable} -m ensurepip"
    )
