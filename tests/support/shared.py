"""Read-only fixtures that are expensive to build, created once per test run and shared by its processes."""

from __future__ import annotations

import atexit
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
from connserver.system import is_root, lock_file

VARIABLE = "TESTS_SHARED_FOLDER"
"""The environment variable that passes the shared folder on to child processes."""


@cache
def folder() -> Path:
    """Return the shared folder of this run, which other OS accounts can read."""
    if VARIABLE not in os.environ:
        path = tempfile.mkdtemp(prefix="cs-shared-")
        Path(path).chmod(0o755)
        atexit.register(shutil.rmtree, path, ignore_errors=True)
        os.environ[VARIABLE] = path
    return Path(os.environ[VARIABLE])


@contextmanager
def public_directory() -> Iterator[Path]:
    """Create a temporary directory that PostgreSQL can access. Under root it runs as another account."""
    with tempfile.TemporaryDirectory(prefix="cs-test-") as name:
        Path(name).chmod(0o755)
        yield Path(name)


def once(name: str, make: Callable[[Path], object]) -> Path:
    """Return the shared folder `name`. The first process that needs it fills it with `make`; others wait."""
    target = folder() / name
    with (folder() / f"{name}.lock").open("w") as lock:
        lock_file(lock)
        if not target.exists():
            unfinished = folder() / f"{name}.unfinished"
            shutil.rmtree(unfinished, ignore_errors=True)
            unfinished.mkdir()
            make(unfinished)
            unfinished.rename(target)
    return target


def empty_database() -> Path:
    """Return the shared data directory of an empty database. The first call may download PostgreSQL."""
    (data,) = once("postgres", _make_database).glob("pg*")
    return data


def give_database(state: Path) -> None:
    """Copy an empty database into a state directory of `EmbeddedPostgres`, which saves running `initdb`."""
    state.mkdir(parents=True, exist_ok=True)
    data = empty_database()
    if is_root():  # the files belong to PostgreSQL's account
        subprocess.run(["cp", "-a", data, state], check=True)
    else:
        shutil.copytree(data, state / data.name, dirs_exist_ok=True)


def _make_database(state: Path) -> None:
    with StateLock(state) as lock:
        server = EmbeddedPostgres(state, lock=lock)
        server.start()
        server.stop()
