"""Chooses the rclone to run: the owner's, else the pinned download, else an outdated one.

Also prepares its environment.
"""

from __future__ import annotations

import functools
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from connserver import system
from connserver.config import ClusterConfig
from connserver.errors import ClusterError
from connserver.storage.downloads import RCLONE, is_safe, is_writable
from connserver.system.postgres import CONDA_PROGRAMS

MIN_VERSION: Final = (1, 73)
"""Earlier ones cannot log in to Backblaze B2 with new keys."""
STALL_TIMEOUT_S: Final = 60.0
FALLBACK_TIMEOUT_S: Final = 5.0
RETRY_S: Final = 86_400.0
"""A machine with an outdated rclone may be offline, so it gives up a download early and rarely repeats it."""
INSTALL_RCLONE: Final = "put a current rclone from https://rclone.org/ on the PATH"
_OUTPUT_VARIABLES: Final = "LOG.*|USE_JSON_LOG|SYSLOG|VERBOSE|QUIET|DUMP.*|PROGRESS|INTERACTIVE|RC(_.*)?"
_SELECTION_VARIABLES: Final = (
    "(METADATA_)?(EXCLUDE|INCLUDE|FILTER).*|FILES_FROM.*|(MIN|MAX)_(AGE|SIZE|DEPTH)|DRY_RUN|UPDATE|"
    "IGNORE_(EXISTING|SIZE)|SIZE_ONLY|BACKUP_DIR|SUFFIX"
)
_IGNORED_VARIABLES: Final = re.compile(
    f"RCLONE_({_OUTPUT_VARIABLES}|{_SELECTION_VARIABLES})|JOURNAL_STREAM|NOTIFY_SOCKET"
)


def find_rclone(
    config: ClusterConfig | None = None,
    show: Callable[[str], None] = lambda text: None,
    retry_s: float = RETRY_S,
) -> str:
    """Return the program, after downloading it if necessary. Raises ClusterError if there is none."""
    installed = shutil.which("rclone")
    if installed and not is_outdated(installed):
        return installed
    shared = RCLONE.environment_folder()
    own = own_directory(config) / shared.name
    if program := _program_in(shared) or (is_safe(own) and _program_in(own)):
        return program
    if installed and (_has_failed(shared, retry_s) or _has_failed(own, retry_s)):
        return installed
    target = shared if is_writable(next(filter(os.path.exists, shared.parents))) else own
    try:
        target.parent.mkdir(parents=True, exist_ok=True)
        problem = RCLONE.fetch(target, show, FALLBACK_TIMEOUT_S if installed else STALL_TIMEOUT_S)
        show("")
        if is_safe(target) and (program := _program_in(target)):
            return program
        target.with_suffix(".failed").touch()
    except OSError as error:
        problem = str(error)
    if installed:
        return installed
    problem = problem or f"this account cannot run the one in {target}"
    raise ClusterError(f"rclone cannot be fetched from conda-forge ({problem}); {INSTALL_RCLONE}")


def rclone_environment() -> dict[str, str]:
    """Return the environment without the variables that change rclone's output, or make it skip files.

    An owner may have set them for other uses of rclone. Those for remotes, proxies and limits stay.
    """
    return {name: value for name, value in os.environ.items() if not _IGNORED_VARIABLES.fullmatch(name)}


@functools.cache
def is_outdated(program: str) -> bool:
    """Whether the pinned rclone should replace this one. A script stays: it may supply credentials."""
    with suppress(OSError, subprocess.TimeoutExpired), Path(program).open("rb") as file:
        if file.read(2) == b"#!" or program.lower().endswith((".bat", ".cmd")):
            return False
        result = subprocess.run([program, "version"], input=b"", capture_output=True, timeout=30, check=False)
        if version := re.search(rb"rclone v?(\d+)\.(\d+)", result.stdout):
            return (int(version[1]), int(version[2])) < MIN_VERSION
    return False


def own_directory(config: ClusterConfig | None) -> Path:
    """Where host keys go, and downloads if the Python environment is read-only. A service has no home."""
    with suppress(OSError):
        if config and cluster_directory(config).parent.stat().st_uid == system.user_id():
            return cluster_directory(config)
    with suppress(RuntimeError):
        return system.user_cache_directory() / "connserver"
    return RCLONE.environment_folder().parent


def cluster_directory(config: ClusterConfig) -> Path:
    """The `own_directory` of the cluster's account."""
    return config.local.state_dir / config.cluster.name / "programs.d"


def _program_in(folder: Path) -> str | None:
    """On Windows, conda packages use either directory."""
    return shutil.which("rclone", path=f"{folder / 'bin'}{os.pathsep}{folder / CONDA_PROGRAMS}")


def _has_failed(target: Path, within_s: float) -> bool:
    with suppress(OSError):
        return time.time() - target.with_suffix(".failed").stat().st_mtime < within_s
    return False
