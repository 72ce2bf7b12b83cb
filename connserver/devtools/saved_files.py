"""Notices when files of plugins are saved, for `cs-cluster dev`.

It looks at them a few times a second. Events of the file system would not arrive everywhere: not in a
container on macOS, nor in WSL for files of Windows, nor from a network drive.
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

POLL_INTERVAL_S: Final = 0.2
CPU_TIME_FACTOR: Final = 50
"""The shortest pause between two looks, as a multiple of the processor time that a look takes. What it only
waits, for a slow drive or for other programs, counts once."""
SETTLE_S: Final = 0.1
"""Changes within this time count as one save, because editors write a file in several steps."""

_is_editor_file = re.compile(r"4913|flycheck_.*|.*(~|\.py[cod]|\.sw.|___jb_\w+___)").fullmatch
"""Files that editors and Python write beside those of a plugin. Vim makes 4913 to see whether it can."""

Snapshot = dict[str, tuple[int, int]]


def snapshot(folders: Iterable[Path]) -> Snapshot:
    """Path → when it was written, and its size, of each file of the plugins in these folders."""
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
    """Waits for files that are saved from now on."""

    def __init__(self, folders: Iterable[Path]) -> None:
        self._folders = tuple(folders)
        self._known = snapshot(self._folders)

    async def next(self) -> list[str]:
        """Wait until files have been saved, created or deleted, and return their names."""
        while True:
            started_at, cpu_s = time.perf_counter(), time.thread_time()
            current = snapshot(self._folders)
            if current == self._known:
                elapsed_s, cpu_s = time.perf_counter() - started_at, time.thread_time() - cpu_s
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
