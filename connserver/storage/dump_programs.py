"""Chooses the `pg_dump` for a server, and the `pg_restore` for a backup.

`pg_dump` refuses a server that is newer than itself, and `pg_restore` a file format that is newer. Installed
programs are preferred, so that a machine without internet access can back up an external server. Programs
newer than the embedded PostgreSQL are used only if necessary, because other machines may not be able to read
what they write.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from connserver.errors import StorageError
from connserver.storage.account import current_account
from connserver.storage.connection import OLDEST_SERVER
from connserver.storage.downloads import MAJOR
from connserver.storage.programs import fetched_folders, find_programs
from connserver.system import postgres

READERS: Final = {(1, 14): OLDEST_SERVER, (1, 15): 16, (1, 16): 17}
"""For each version of pg_dump's custom format, the oldest supported PostgreSQL that reads it."""
VERSION_TIMEOUT_S: Final = 30

_VERSION = re.compile(rb"pg_dump \(PostgreSQL\) (\d+)")


def programs_for_server(major: int, state: Path, on_progress: Callable[[str], None]) -> Path:
    """Return a directory whose `pg_dump` supports this server version. See `find_programs` for the rest."""
    return _choose(major, state, on_progress, f"the server is PostgreSQL {major}, and backing it up")


def programs_for_file(file: Path, state: Path, on_progress: Callable[[str], None]) -> Path:
    """Return a directory whose `pg_restore` reads this file, which is in pg_dump's custom format."""
    with file.open("rb") as stream:
        layout = tuple(stream.read(7)[5:])  # after "PGDMP"
    major = min((major for known, major in READERS.items() if layout <= known), default=MAJOR + 1)
    return _choose(major, state, on_progress, f"{file} was written by a newer pg_dump, and reading it")


def _choose(oldest: int, state: Path, on_progress: Callable[[str], None], purpose: str) -> Path:
    """Return the best programs of version `oldest` or newer. `purpose` begins the error message."""
    versions = {folder: programs_version(folder) for folder in _candidates(state)}
    usable = [folder for folder, major in versions.items() if major >= oldest]
    if usable:
        return max(usable, key=lambda folder: (versions[folder] <= MAJOR, versions[folder]))
    if oldest <= MAJOR:
        try:
            return find_programs(current_account(), state, on_progress)
        finally:
            on_progress("")
    raise StorageError(
        f"{purpose} needs pg_dump and pg_restore of version {oldest} or newer, which this machine lacks; "
        f"install them (postgresql-client-{oldest} on Debian and Ubuntu, postgresql{oldest} on Red Hat, "
        f"postgresql@{oldest} in Homebrew), or put them on the PATH"
    )


def _candidates(state: Path) -> Iterator[Path]:
    yield from fetched_folders(state)
    if executable := shutil.which("pg_dump"):
        yield Path(executable).resolve().parent
    yield from postgres.installed_folders()


def programs_version(folder: Path) -> int:
    """The version of the programs in this directory, or 0 if they are missing or do not run."""
    try:
        Path(postgres.program(folder, "pg_restore")).stat()
        result = subprocess.run(
            [postgres.program(folder, "pg_dump"), "--version"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=VERSION_TIMEOUT_S,
            check=False,
        )
    except OSError, subprocess.SubprocessError:
        return 0
    version = _VERSION.match(result.stdout)
    return int(version[1]) if version else 0
