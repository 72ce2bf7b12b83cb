"""The layout of a clone's .venv, and the stamps that say what is completely installed in it."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from pathlib import Path
from zlib import crc32

from . import REQUIRED_PYTHON, host

GAME_EXTRAS = ("world", "providers")
"""The extras that a game needs if it imports the package of connserver with that name."""


class Environment:
    def __init__(self, clone: Path) -> None:
        self.clone = clone
        self.path = clone / ".venv"
        self.python = self.path / host.PYTHON
        self.cs_cluster = self.path / host.CS_CLUSTER
        # The clone's path counts, because a virtual environment cannot be moved.
        inputs = os.fsencode(os.path.normcase(clone)) + self.lock().read_bytes()
        self._checksum = crc32(inputs + (clone / "pyproject.toml").read_bytes())

    def lock(self, extra: str | None = None) -> Path:
        return self.clone / "requirements" / f"{extra or 'base'}.lock"

    def stamp(self, extra: str | None = None) -> Path:
        """The file that exists once the current lock file of ConnServer, or of an extra, is installed."""
        suffix = f"-{extra}-{crc32(self.lock(extra).read_bytes())}" if extra else ""
        return self.path / f".made-{self._checksum}{suffix}"

    def marker(self, extra: str) -> Path:
        """The file that keeps a game's extra through a new installation, since a stored plugin may use it."""
        return self.path / f".{extra}"

    def is_installed(self, extras: Iterable[str] = ()) -> bool:
        return os.access(self.python, os.X_OK) and all(self.stamp(each).exists() for each in (None, *extras))

    def runs_this_process(self) -> bool:
        return Path(sys.executable) == self.python

    def has_usable_python(self) -> bool:
        """Whether its Python is new enough, and starts. On Windows, python.exe outlives the real one."""
        if self.runs_this_process():
            return sys.version_info >= REQUIRED_PYTHON
        probe = f"import sys; sys.exit(sys.version_info < {REQUIRED_PYTHON})"
        return host.succeeds([str(self.python), "-c", probe])
