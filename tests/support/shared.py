"""What takes long to make and is only read by tests: made once in a run, for all its processes."""

from __future__ import annotations

import atexit
import fcntl
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from connserver.storage.embedded import EmbeddedPostgres
from connserver.storage.lock import StateLock

VARIABLE = "TESTS_SHARED_FOLDER"
"""The folder of the run, for the processes that its first one starts."""


@cache
def folder() -> Path:
    """The folder of this run; other accounts can read it."""
    if VARIABLE not in os.environ:
        made = tempfile.mkdtemp(prefix="cs-shared-")
        Path(made).chmod(0o755)
        atexit.register(shutil.rmtree, made, ignore_errors=True)
        os.environ[VARIABLE] = made
    return Path(os.environ[VARIABLE])


@contextmanager
def public_directory() -> Iterator[Path]:
    """A temporary directory that root's PostgreSQL, which runs under another account, can reach."""
    with tempfile.TemporaryDirectory(prefix="cs-test-") as name:
        Path(name).chmod(0o755)
        yield Path(name)


def once(name: str, make: Callable[[Path], object]) -> Path:
    """The folder `name`, which `make` fills in the first process that needs it, while others wait."""
    target = folder() / name
    with (folder() / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not target.exists():
            unfinished = folder() / f"{name}.unfinished"
            shutil.rmtree(unfinished, ignore_errors=True)
            unfinished.mkdir()
            make(unfinished)
            unfinished.rename(target)
    return target


def give_database(state: Path) -> None:
    """Copy an empty PostgreSQL into a state folder of `EmbeddedPostgres`, which then needs no `initdb`."""
    state.mkdir(parents=True, exist_ok=True)
    (data,) = once("postgres", _make_database).glob("pg*")
    subprocess.run(["cp", "-a", data, state], check=True)


def _make_database(state: Path) -> None:
    with StateLock(state) as lock:
        server = EmbeddedPostgres(state, lock=lock)
        server.start()
        server.stop()
