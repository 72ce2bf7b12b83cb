"""Rotates a host's log files, so that they do not fill the disk.

An oversized file is copied to `NAME.log.1` and truncated. Processes open their logs in append mode, so they
need not reopen them. Lines written between the copy and the truncation are lost, at most once per 16 MiB. If
the disk has no room for the copy, the file is only truncated.
"""

from __future__ import annotations

import shutil
from pathlib import Path

from connserver.limits import LOG_FILE_BYTES


def rotate(folder: Path, *, largest_bytes: int = LOG_FILE_BYTES) -> list[str]:
    """Rotate every log file that is too large; returns their names without `.log`."""
    rotated = []
    refusal = None
    for log in sorted(folder.glob("*.log")):
        if log.stat().st_size > largest_bytes:
            try:
                _rotate(log)
                rotated.append(log.stem)
            except PermissionError as error:  # on Windows, a viewer can lock a file; rotate the others
                refusal = error
    if refusal is not None:
        raise refusal
    return rotated


def _rotate(log: Path) -> None:
    old = log.with_name(log.name + ".1")
    with log.open("r+b") as stream:
        try:
            shutil.copyfile(log, old)
        except OSError:
            old.unlink(missing_ok=True)  # a full disk: free space matters more than old lines
        stream.truncate(0)
