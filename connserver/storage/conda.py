"""Installs packages from conda-forge. As a script, it installs Python: `python -I conda.py FOLDER`.

A lock file pins the packages and their hashes. On a platform that it does not cover, the newest
packages are used, verified against conda-forge's index. Package scripts are never run.

Invariant: it runs on Python 3.11 with only py-rattler, because a server's own Python starts it.
"""

from __future__ import annotations

import asyncio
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

CHANNEL: Final = "conda-forge"
PYTHON: Final = "python 3.15.* *_cp315"
"""The match specification of a server's Python. The last word excludes free-threaded builds."""
PYTHON_STALL_TIMEOUT_S: Final = 60
UNUSED_PACKAGES: Final = {"postgresql": ("ncurses", "readline"), "python": ("tk",)}
"""The dependencies that only psql and tkinter need. They account for many of the files."""


class Progress(InstallerReporter):
    """Prints the download progress. Packages in the user's cache are not counted."""

    def __init__(self, title: str) -> None:
        self.total_mb = 0
        self._title = title
        self._is_linking = False
        self._bytes: list[int] = []
        self._printed_mb = 0

    def on_download_start(self, cache_entry: int) -> int:
        """Return the index of the new download."""
        self._bytes.append(0)
        return len(self._bytes) - 1

    def on_download_progress(self, download_idx: int, progress: int, total: int | None) -> None:
        """Print a line for each megabyte."""
        self._bytes[download_idx] = progress
        downloaded_mb = sum(self._bytes) // 1_000_000
        if downloaded_mb > self._printed_mb:
            self._printed_mb = downloaded_mb
            print(
                f"fetching {self._title}: {downloaded_mb} of {self.total_mb} MB (first start only)",
                flush=True,
            )

    def on_link_start(self, operation: int, package_name: str) -> int:
        """Note that the network is no longer needed."""
        self._is_linking = True
        return operation

    async def watch(self, task: asyncio.Task[None], timeout_s: float) -> None:
        """Await the task, unless it receives nothing for `timeout_s`, as behind a firewall. 0 is no limit."""
        received = -1
        while timeout_s and not (task.done() or self._is_linking):
            if received == sum(self._bytes):
                raise TimeoutError(f"no answer within {timeout_s:g} s")
            received = sum(self._bytes)
            await asyncio.wait([task], timeout=timeout_s)
        await task


def locked_packages(lock: str, platform: str) -> list[RepoDataRecord]:
    """Return the locked packages for a platform such as `linux-64`; empty if it is not covered."""
    base = Channel(CHANNEL).base_url
    packages = []
    for line in lock.splitlines():
        line_platform, _, rest = line.partition(" ")
        if line_platform == platform:
            path, size, digest = rest.split()
            folder, _, file = path.partition("/")
            name, version, build = file.removesuffix(".conda").rsplit("-", 2)
            record = PackageRecord(
                name, version, BuildString(build), 0, folder, sha256=bytes.fromhex(digest), size=int(size)
            )
            packages.append(RepoDataRecord(record, file, base + path, base))
    return packages


async def newest_packages(
    spec: str,
    gateway: Gateway,
    platform: Subdir | None = None,
    virtual_packages: Sequence[GenericVirtualPackage | VirtualPackage] | None = None,
) -> list[RepoDataRecord]:
    """Resolve the newest packages in conda-forge's index, for this machine or another platform."""
    packages = await solve(
        [CHANNEL],
        [spec],
        gateway,
        platforms=[platform or Subdir.current(), Subdir("noarch")],
        virtual_packages=VirtualPackage.detect() if virtual_packages is None else virtual_packages,
    )
    unused = UNUSED_PACKAGES.get(spec.split()[0], ())
    return [package for package in packages if package.name.normalized not in unused]


async def fetch(
    spec: str, folder: Path, target: Path, *, title: str, lock: str, stall_timeout_s: float = 0
) -> None:
    """Install the binaries into `folder`, which the caller then renames to `target`."""
    cache = folder.with_name(f"{folder.name}-cache")
    home = os.environ.get("LOCALAPPDATA") or os.environ.get("HOME", "")
    progress = Progress(title)  # type: ignore[abstract]

    async def run() -> None:
        packages = locked_packages(lock, str(Subdir.current())) or await newest_packages(
            spec, Gateway(cache_dir=cache)
        )
        progress.total_mb = sum(package.size or 0 for package in packages) // 1_000_000
        await install(
            packages,
            folder,
            # Prefer the client's cache in the home directory, which other environments share.
            cache_dir=None if os.access(home, os.W_OK) else cache,
            client=Client.default_client(),
            execute_link_scripts=False,
            reporter=progress,
            alternative_target_prefix=target,
        )

    try:
        await progress.watch(asyncio.create_task(run()), stall_timeout_s)
    finally:
        shutil.rmtree(cache, ignore_errors=True)


def failure_reason(error: Exception) -> str:
    """Return the root cause in one line."""
    return (str(error) or repr(error)).strip().splitlines()[-1].removeprefix("Caused by: ")


def main(folder: Path) -> None:
    """Install Python into its final place. After a failure, the caller deletes the directory."""
    lock = Path(__file__).with_name("python.lock").read_text("ascii")
    try:
        asyncio.run(
            fetch(PYTHON, folder, folder, title="Python", lock=lock, stall_timeout_s=PYTHON_STALL_TIMEOUT_S)
        )
    except Exception as error:  # rattler's exceptions have no common base class
        sys.exit(
            f"Python cannot be fetched from conda-forge: {failure_reason(error)}. Check that this machine "
            f"can reach {Channel(CHANNEL).base_url}, and try again."
        )
    sys.stdout.flush()
    os._exit(0)  # before Python 3.14, a thread of rattler that races with the finalization aborts the process


if __name__ == "__main__":
    main(Path(sys.argv[1]))
