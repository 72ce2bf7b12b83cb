"""The programs that ConnServer downloads from conda-forge, and where they go. `fetch` does the download."""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
import sysconfig
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

from connserver import system
from connserver.storage.account import death_signal_program


class Download(NamedTuple):
    """A conda package. Its directory's name is `prefix` and a hash of its lock file."""

    name: str
    versions: str
    title: str
    prefix: str

    @property
    def spec(self) -> str:
        """The package's match specification."""
        return f"{self.name} {self.versions}"

    @property
    def lock(self) -> Path:
        """The file that pins the package and its dependencies."""
        return Path(__file__).with_name(f"{self.name}.lock")

    def environment_folder(self) -> Path:
        """Return the download location inside this Python environment."""
        name = self.prefix + hashlib.sha256(self.lock.read_bytes()).hexdigest()[:8]
        return Path(sysconfig.get_path("data")) / "lib" / "connserver" / name

    def fetch(self, target: Path, on_progress: Callable[[str], None], stall_timeout_s: float = 0) -> str:
        """Download into `target`, or wait for another process that is doing so. Returns the error, or ""."""
        on_progress(f"fetching {self.title} (first start only)")
        command = [sys.executable, "-P", "-m", "connserver.storage.fetch"]
        command += [str(target), self.name, str(stall_timeout_s)]
        setpriv = death_signal_program()
        if setpriv is not None:
            command = [setpriv, "--pdeathsig=KILL", "--", *command]
        line = "the download was interrupted"
        with system.start_process(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            encoding="utf-8",
            errors="replace",
        ) as process:
            assert process.stdout is not None
            for line in filter(None, map(str.strip, process.stdout)):
                on_progress(line)
        return line if process.returncode else ""


MAJOR: Final = 18
"""The major version of the embedded PostgreSQL and its data directories."""
POSTGRESQL: Final = Download("postgresql", f"{MAJOR}.*", f"PostgreSQL {MAJOR}", "programs-")
RCLONE: Final = Download("rclone", ">=1.73,<2", "rclone", "rclone-")
DOWNLOADS: Final = {download.name: download for download in (POSTGRESQL, RCLONE)}


def is_writable(folder: Path) -> bool:
    """On Windows, `os.access` reports every directory as writable."""
    probe = folder / f".probe-{os.urandom(8).hex()}"
    try:
        probe.mkdir()
        probe.rmdir()
    except OSError:
        return False
    return True


def is_safe(folder: Path) -> bool:
    """Whether the directory belongs to root or to this account.

    Root can operate on other accounts' clusters, but must not run their binaries.
    """
    return os.access(folder, os.F_OK) and folder.stat().st_uid in (0, system.user_id())
