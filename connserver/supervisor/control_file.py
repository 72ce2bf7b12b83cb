"""Control files in the cluster directory: commands replace them atomically, and the supervisor polls them."""

from __future__ import annotations

import os
from pathlib import Path


class ControlFile:
    """Detects that a file was replaced or removed."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._stamp = self._read_stamp()

    def has_changed(self) -> bool:
        """Whether the file was replaced or removed since the last call."""
        stamp, before = self._read_stamp(), self._stamp
        self._stamp = stamp
        return stamp != before

    def _read_stamp(self) -> tuple[int, int] | None:
        try:
            status = self._file.stat()
        except OSError:
            return None
        return status.st_mtime_ns, status.st_ino


def replace_file(file: Path, text: str) -> None:
    """Replace a file atomically. Only the cluster's account can read it, even if root is the caller."""
    new = file.with_suffix(f".{os.getpid()}")
    with os.fdopen(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as stream:
        stream.write(text)
    if os.geteuid() == 0:
        folder = file.parent.stat()
        os.chown(new, folder.st_uid, folder.st_gid)
    new.replace(file)
