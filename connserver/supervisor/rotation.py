"""Rotates a host's log files, so that they do not fill the disk.

An oversized file is copied to `NAME.log.1` and truncated. Processes open their logs in append mode, so they
need not reopen them. Lines written between the copy and the truncation are lost, at most once per 16 MiB. If
the disk has no room for the copy, the file is only truncated.
"""

from __future__ import annotations

import shutil
from pathlib import Path
from threading import Thread

from connserver import telemetry
from connserver.limits import LOG_FILE_BYTES

log = telemetry.get_logger(__name__)


class BackgroundRotation:
    """Rotates in a thread, so that a stalled disk does not stop the supervisor."""

    def __init__(self) -> None:
        self._thread: Thread | None = None

    def start(self, folder: Path) -> None:
        """Rotate the files that are too large, unless the previous rotation is still running."""
        if self._thread is None or not self._thread.is_alive():
            self._thread = Thread(target=self._run, args=[folder], name="rotation", daemon=True)
            self._thread.start()

    def _run(self, folder: Path) -> None:
        try:
            rotate(folder)
        except OSError as error:
            log.warning("log.rotation_failed", reason=str(error))


def rotate(folder: Path, *, largest_bytes: int = LOG_FILE_BYTES) -> list[str]:
    """Rotate every log file that is too large; returns their names without `.log`."""
    rotated = []
    refusal = None
    for file in sorted(folder.glob("*.log")):
        if file.stat().st_size > largest_bytes:
            try:
                _rotate(file)
                rotated.append(file.stem)
            except PermissionError as error:  # on Windows, a viewer can lock a file; rotate the others
                refusal = error
    if refusal is not None:
        raise refusal
    return rotated


def _rotate(file: Path) -> None:
    old = file.with_name(file.name + ".1")
    with file.open("r+b") as stream:
        try:
            shutil.copyfile(file, old)
        except OSError:
            old.unlink(missing_ok=True)  # a full disk: free space matters more than old lines
        stream.truncate(0)
