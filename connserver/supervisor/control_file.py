"""Control files in the cluster directory: commands replace them atomically, and the supervisor polls them."""

from __future__ import annotations

from pathlib import Path


class ControlFile:
    """Detects that a file was replaced or removed."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._stamp = self._read_stamp()

    def has_changed(self) -> bool:
        """Whether the file was replaced or removed since the last call."""
        stamp = self._read_stamp()
        before = self._stamp
        self._stamp = stamp
        return stamp != before

    def _read_stamp(self) -> tuple[int, int] | None:
        try:
            status = self._file.stat()
        except OSError:
            return None
        return status.st_mtime_ns, status.st_ino
