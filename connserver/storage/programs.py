"""Locates PostgreSQL's binaries, and downloads them if this machine has none.

An installed PostgreSQL is preferred. Downloads go into this Python environment, or into the state directory
if the environment is read-only or PostgreSQL's account cannot reach it (under /root, for example). The
permissions of existing directories are never changed.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sysconfig
from collections.abc import Callable, Iterator
from pathlib import Path

from connserver.errors import StorageError
from connserver.storage.account import Account
from connserver.storage.downloads import MAJOR, POSTGRESQL, is_safe, is_writable
from connserver.system import postgres
from connserver.util.files import resolve

_VERSION = re.compile(rb"postgres \(PostgreSQL\) %d\b" % MAJOR)
_PREFIX = re.compile(rb"'--prefix=(/[^\0]*?/%b[0-9a-f]{8})'" % POSTGRESQL.prefix.encode())


def find_programs(
    account: Account, state: Path, on_progress: Callable[[str], None] = lambda text: None
) -> Path:
    """Return a directory of binaries that the account can run. A download can take minutes.

    `state` is the server's state directory. Raises StorageError if no usable binaries can be obtained.
    """
    shared = POSTGRESQL.environment_folder()
    own = state / shared.name
    for folder in (*_installed_folders(), *fetched_folders(state)):
        if _can_run(account, folder):
            return folder
    environment = Path(sysconfig.get_path("data"))
    is_usable = account.can_enter(environment) and is_writable(environment)
    target = shared if is_usable else resolve(own)
    if problem := POSTGRESQL.fetch(target, on_progress):
        raise StorageError(
            f"this machine has no PostgreSQL {MAJOR}, and it cannot be fetched from conda-forge: "
            f"{problem}. Install it yourself (its package is postgresql-{MAJOR} on Debian and Ubuntu, "
            f"postgresql@{MAJOR} in Homebrew; postgresql.org has an installer for Windows), or set "
            "[storage] dsn to your own PostgreSQL"
        )
    if not is_safe(target):
        raise StorageError(f"{target} belongs to another user; delete it")
    try:
        postgres.program(target / postgres.CONDA_PROGRAMS, "postgres")
    except OSError as error:
        raise StorageError(f"{target}: {error.strerror}") from None
    if not _can_run(account, target / postgres.CONDA_PROGRAMS):
        raise StorageError(
            f"{target}: PostgreSQL's programs cannot be run as {account.name}; delete this directory, and "
            "check that it is not on a file system mounted with noexec, or blocked by a virus scanner"
        )
    return target / postgres.CONDA_PROGRAMS


def fetched_folders(state: Path) -> list[Path]:
    """Return the directories that may contain binaries of an earlier download."""
    shared = POSTGRESQL.environment_folder()
    own = state / shared.name
    places = (shared, own) if is_safe(own) else (shared,)
    return [place / postgres.CONDA_PROGRAMS for place in places if not was_moved(place)]


def was_moved(fetched: Path) -> bool:
    """Whether fetched programs refer to a directory that no longer exists. They have their absolute path
    compiled in, so they stop working when the Python environment or the state directory is moved. Those
    for Windows have no such path."""
    try:
        prefix = _PREFIX.search((fetched / "bin" / "postgres").read_bytes())
    except OSError:
        return False
    try:
        if prefix is not None:
            Path(os.fsdecode(prefix[1])).stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)  # a directory that cannot be inspected may still exist
    return False


def _installed_folders() -> Iterator[Path]:
    """Yield the directories that may contain an installed PostgreSQL of any version."""
    executable = shutil.which("postgres")
    if executable:
        yield Path(executable).resolve().parent
    yield from postgres.installed_folders(str(MAJOR))


def _can_run(account: Account, folder: Path) -> bool:
    """Whether the folder has PostgreSQL of the right version, and the account can run it."""
    try:
        result = account.run([postgres.program(folder, "postgres"), "-V"])
    except subprocess.TimeoutExpired as error:
        raise StorageError(f"{folder / 'postgres'} -V did not answer within 30 s") from error
    except OSError, subprocess.SubprocessError:
        return False
    return result.returncode == 0 and _VERSION.match(result.stdout) is not None


def initdb_for_nameless(programs: Path, target: Path) -> Path:
    """Copy initdb into `target`, patched to run under a uid without a name; return the copy's directory.

    initdb and the `postgres` that it runs exit if getpwuid() fails, even though -U supplies a name. The
    copies call getpwent() instead, which returns the first entry of /etc/passwd.
    """
    folder = target / "bin"
    folder.mkdir()
    for name in ("lib", "share"):  # programs look for their files beside their own folder
        (target / name).symlink_to(programs.parent / name)
    for name in ("initdb", "postgres"):
        changed = folder / name
        changed.write_bytes((programs / name).read_bytes().replace(b"\0getpwuid\0", b"\0getpwent\0"))
        changed.chmod(0o755)
    return folder
