"""Detects saved plugin files, for `cs-cluster dev`.

It polls ten times a second, because file system events are not delivered everywhere: not in a container on
macOS, not in WSL for Windows files, and not from network drives. The polling mode of watchfiles is no
substitute: it misses a second save within the same second, and a file that an older copy replaces.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import time
from collections.abc import Iterable
from pathlib import Path, PurePath
from typing import Final

from connserver.plugin.package import is_packed

POLL_INTERVAL_S: Final = 0.1
CPU_TIME_FACTOR: Final = 50
"""The pause between two scans is at least this multiple of a scan's CPU time, and at least its elapsed time,
which includes waiting for a slow drive.
"""
SETTLE_S: Final = 0.1
"""Changes within this time count as one save, because editors write a file in several steps."""

_is_editor_file = re.compile(r"4913|flycheck_.*|.*(~|\.py[cod]|\.sw.|___jb_\w+___)").fullmatch
"""Matches the temporary files of editors and Python. Vim creates 4913 to test whether it can write."""

Snapshot = dict[str, tuple[int, int]]


def snapshot(folders: Iterable[Path]) -> Snapshot:
    """Return the modification time and size of every plugin file in these folders, by path."""
    files = {}
    pending = [os.fspath(folder) for folder in folders]
    while pending:
        with contextlib.suppress(OSError), os.scandir(pending.pop()) as entries:
            for entry in entries:
                if not is_packed(PurePath(entry.name)) or _is_editor_file(entry.name):
                    continue
                with contextlib.suppress(FileNotFoundError):  # an editor replaces files
                    if entry.is_dir():
                        pending.append(entry.path)
                    else:
                        stat = entry.stat()
                        files[entry.path] = stat.st_mtime_ns, stat.st_size
    return files


class SavedFiles:
    """Waits for files to be saved after its creation."""

    def __init__(self, folders: Iterable[Path]) -> None:
        self._folders = tuple(folders)
        self._known = snapshot(self._folders)

    async def next(self) -> list[str]:
        """Wait until files have been saved, created or deleted, and return their names."""
        while True:
            started_at = time.perf_counter()
            cpu_s = time.thread_time()
            current = snapshot(self._folders)
            if current == self._known:
                elapsed_s = time.perf_counter() - started_at
                cpu_s = time.thread_time() - cpu_s
                await asyncio.sleep(max(POLL_INTERVAL_S, elapsed_s, CPU_TIME_FACTOR * cpu_s))
                continue
            previous: Snapshot = {}
            while current != previous:
                await asyncio.sleep(SETTLE_S)
                previous, current = current, snapshot(self._folders)
            changed = current.items() ^ self._known.items()
            self._known = current
            if changed:
                return sorted({Path(path).name for path, _ in changed})
