"""Fetches PostgreSQL from conda-forge: `python -m connserver.storage.fetch [FOLDER]`.

Without a folder, for example while an image is built, it is the one in which this Python environment has it.

The packages are those of `postgresql.lock`, and their hashes are checked. For a processor that it does not
have, the newest ones are taken, with the hashes of conda-forge's index. Scripts of packages are not run.

This is a process of its own, because the client for these packages needs 150 MB of memory. It prints its
progress, and at last the reason if it fails.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from rattler import (
    BuildString,
    Channel,
    Client,
    Gateway,
    GenericVirtualPackage,
    PackageRecord,
    RepoDataRecord,
    Subdir,
    VirtualPackage,
    install,
    solve,
)
from rattler.install import InstallerReporter

from connserver.storage.programs import FETCHED_PREFIX, LOCK, MAJOR, environment_folder, was_moved

CHANNEL: Final = "conda-forge"
UNUSED: Final = ("ncurses", "readline")
"""Only psql needs them, and they have half of all files."""


class Progress(InstallerReporter):
    """Prints how much is downloaded. Packages that the user's cache has are not counted."""

    def __init__(self, total: int) -> None:
        self._total = total // 1_000_000
        self._bytes: list[int] = []
        self._shown = 0

    def on_download_start(self, cache_entry: int) -> int:
        """Return the number of the download."""
        self._bytes.append(0)
        return len(self._bytes) - 1

    def on_download_progress(self, download_idx: int, progress: int, total: int | None) -> None:
        """Print a line for each megabyte."""
        self._bytes[download_idx] = progress
        done = sum(self._bytes) // 1_000_000
        if done > self._shown:
            self._shown = done
            print(f"fetching PostgreSQL {MAJOR}: {done} of {self._total} MB (first start only)", flush=True)


def locked_packages(lock: str, platform: str) -> list[RepoDataRecord]:
    """The packages of the lock for a platform such as `linux-64`; none if it does not have that."""
    base = Channel(CHANNEL).base_url
    found = []
    for line in lock.splitlines():
        of, _, rest = line.partition(" ")
        if of == platform:
            path, size, digest = rest.split()
            folder, _, file = path.partition("/")
            name, version, build = file.removesuffix(".conda").rsplit("-", 2)
            record = PackageRecord(
                name, version, BuildString(build), 0, folder, sha256=bytes.fromhex(digest), size=int(size)
            )
            found.append(RepoDataRecord(record, file, base + path, base))
    return found


async def newest_packages(
    gateway: Gateway,
    platform: Subdir | None = None,
    system: Sequence[GenericVirtualPackage | VirtualPackage] | None = None,
) -> list[RepoDataRecord]:
    """The newest packages in the index of conda-forge, for this machine or for another platform."""
    found = await solve(
        [CHANNEL],
        [f"postgresql {MAJOR}.*"],
        gateway,
        platforms=[platform or Subdir.current(), Subdir("noarch")],
        virtual_packages=VirtualPackage.detect() if system is None else system,
    )
    return [package for package in found if package.name.normalized not in UNUSED]


async def fetch(folder: Path, target: Path, lock: str) -> None:
    """Write the programs into `folder`, which will be renamed to `target`."""
    cache = folder.with_name(f"{folder.name}-cache")
    try:
        packages = locked_packages(lock, str(Subdir.current())) or await newest_packages(
            Gateway(cache_dir=cache)
        )
        await install(
            packages,
            folder,
            # The client's own cache is in the home folder. It saves the next environment the download.
            cache_dir=None if os.access(os.environ.get("HOME", ""), os.W_OK) else cache,
            client=Client.default_client(),
            execute_link_scripts=False,
            reporter=Progress(sum(package.size or 0 for package in packages)),  # type: ignore[abstract]
            alternative_target_prefix=target,
        )
    finally:
        shutil.rmtree(cache, ignore_errors=True)
    for path in folder.rglob("*"):  # packages can have files that a whole group may change
        if not path.is_symlink():
            path.chmod(path.stat().st_mode & ~0o022)


def main() -> None:
    """Fetch the programs, unless another process has just done it."""
    target = Path(sys.argv[1]) if len(sys.argv) > 1 else environment_folder()
    target.parent.mkdir(parents=True, exist_ok=True)
    lock = os.open(target.parent, os.O_RDONLY)
    fcntl.flock(lock, fcntl.LOCK_EX)  # until this process ends
    if was_moved(target):
        shutil.rmtree(target)
    if target.exists():
        return
    unfinished = target.with_name(f"{FETCHED_PREFIX}unfinished")
    shutil.rmtree(unfinished, ignore_errors=True)
    try:
        asyncio.run(fetch(unfinished, target, LOCK.read_text()))
        os.sync()  # or a power failure could leave empty files in a folder that looks complete
        unfinished.rename(target)
    except Exception as error:  # those of the client have no common class
        sys.exit((str(error) or repr(error)).strip().splitlines()[-1].removeprefix("Caused by: "))
    finally:
        shutil.rmtree(unfinished, ignore_errors=True)


if __name__ == "__main__":
    main()
