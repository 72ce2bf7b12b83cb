"""Opens a backup file with the PostgreSQL programs that can read it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from connserver.storage.backup_file import BackupFile


def open_backup(file: Path, folder: Path, cluster: str, show: Callable[[str], None]) -> BackupFile:
    """Read the header of a backup. See `find_programs` for `folder`, and `BackupFile.open` for `cluster`."""
    from connserver.storage.backup_file import BackupFile, require_signature
    from connserver.storage.dump_programs import programs_for_file

    require_signature(file)
    return BackupFile.open(file, programs_for_file(file, folder, show), cluster)
