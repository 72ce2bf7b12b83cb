"""A folder in memory for the files that event loops write, because even a mapped file can wait for its disk.

The supervisor creates the folder, and records its path in the cluster's directory, so that all its processes
make the same choice. Without a record they use the disk, as on macOS and Windows.

systemd-logind deletes the folder when an ordinary user logs out. Running processes keep their open files, and
later ones use the disk.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from connserver import system
from connserver.util.files import Owner, replace_file

RECORD: Final = "memory.path"
PREFIX: Final = "connserver-"
MIN_FREE_BYTES: Final = 16 << 20
LOST_FOLDER: Final = (
    "the cluster's folder in memory was deleted, as systemd does at a logout, so a stalled disk can now "
    "cause a failover; restart the cluster, and run it as a service"
)


def memory_folder(cluster_dir: Path) -> Path | None:
    """Return the folder of a running cluster, or None if it has none."""
    with suppress(OSError, ValueError):
        folder = Path(os.fsdecode(system.read_file(cluster_dir / RECORD)))
        is_expected = folder.parent == system.SHARED_MEMORY and folder.name.startswith(PREFIX)
        # After it was deleted, any account can create a folder of this name.
        if is_expected and system.is_owned_by(folder, Owner.current().uid):
            return folder
    return None


def is_memory_folder_lost(cluster_dir: Path) -> bool:
    """Return whether running processes may have files open that no other process can find."""
    return (cluster_dir / RECORD).exists() and memory_folder(cluster_dir) is None


@contextmanager
def provide_memory_folder(cluster_dir: Path) -> Iterator[None]:
    """Create the folder, or adopt that of a supervisor which was killed, and delete it at the end."""
    if memory_folder(cluster_dir) is None:
        _create(cluster_dir)
    try:
        yield
    finally:
        _remove(cluster_dir)


def _remove(cluster_dir: Path) -> None:
    if folder := memory_folder(cluster_dir):
        shutil.rmtree(folder, ignore_errors=True)
    with suppress(OSError):
        (cluster_dir / RECORD).unlink()


def _create(cluster_dir: Path) -> None:
    with suppress(OSError):  # a cluster also starts on a full disk, and in a sandbox without shared memory
        (cluster_dir / RECORD).unlink(missing_ok=True)
        if system.SHARED_MEMORY is None or shutil.disk_usage(system.SHARED_MEMORY).free < MIN_FREE_BYTES:
            return
        folder = tempfile.mkdtemp(prefix=PREFIX, dir=system.SHARED_MEMORY)
        try:
            replace_file(cluster_dir / RECORD, folder, sync=False)
        except OSError:
            Path(folder).rmdir()
