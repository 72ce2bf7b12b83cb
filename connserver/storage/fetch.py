"""Downloads from conda-forge: `python -m connserver.storage.fetch [FOLDER [PACKAGE STALL_TIMEOUT_S]]`.

The default is PostgreSQL, inside this Python environment, which suits building a container image.

This runs as a separate process because the conda client needs 150 MB of memory. It prints its progress and,
on failure, the reason as its last line.
"""

from __future__ import annotations

import asyncio
import shutil
import sys
from pathlib import Path

from connserver import system
from connserver.storage.conda import failure_reason, fetch
from connserver.storage.downloads import DOWNLOADS, POSTGRESQL
from connserver.storage.programs import was_moved
from connserver.system import postgres


def main(folder: str = "", package: str = POSTGRESQL.name, stall_timeout_s: str = "0") -> None:
    """Download the binaries, unless a concurrent process has already done so."""
    download = DOWNLOADS[package]
    target = Path(folder) if folder else download.environment_folder()
    target.parent.mkdir(parents=True, exist_ok=True)
    system.lock_file(system.open_directory(target.parent))  # held until this process exits
    if was_moved(target):
        shutil.rmtree(target)
    if target.exists():
        return
    unfinished = target.with_name(f"{download.prefix}unfinished")
    shutil.rmtree(unfinished, ignore_errors=True)
    lock = download.lock.read_text("ascii")
    timeout_s = float(stall_timeout_s)
    try:
        asyncio.run(
            fetch(
                download.spec, unfinished, target, title=download.title, lock=lock, stall_timeout_s=timeout_s
            )
        )
        postgres.finish_download(unfinished)
        system.replace(unfinished, target)
    except Exception as error:  # rattler's exceptions have no common base class
        sys.exit(failure_reason(error))
    finally:
        shutil.rmtree(unfinished, ignore_errors=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
