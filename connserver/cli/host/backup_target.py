"""Chooses the file that a backup is written to, and protects every existing file that is not a backup."""

from __future__ import annotations

import os
from datetime import UTC, datetime
from itertools import count
from pathlib import Path

from connserver.admin.output_files import has_content
from connserver.errors import ClusterError


def backup_path(given: str, cluster: str) -> Path:
    """The file for a path that the user has typed. A directory gets a new file, named after the time."""
    path = Path(given)
    if not given:
        raise ClusterError("the name of the backup is empty; name a file or a directory")
    if not os.path.isdir(path):  # noqa: PTH112 - False without permission; writing then gives the error
        if given.endswith("/"):
            raise ClusterError(f"there is no directory {path}; create it, or name a file")
        return path
    stem = f"{cluster}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}"
    names = (f"{stem}-{number}.backup" if number > 1 else f"{stem}.backup" for number in count(1))
    return next(path / name for name in names if not os.path.lexists(path / name))


def replaced_bytes(file: Path, programs: Path) -> int:
    """The size of the earlier backup at this path, or 0. ClusterError if anything else would be replaced.

    `programs`: the folder of PostgreSQL's programs.
    """
    from connserver.storage.backup_file import is_backup

    # The backup replaces a link itself, which must not happen to one such as /dev/stdout.
    if not has_content(file) and not file.is_symlink():
        return 0
    if not is_backup(file, programs):
        raise ClusterError(
            f"{file} exists and is not a ConnServer backup, so it was not overwritten; choose another name, "
            "or delete the file"
        )
    return file.stat().st_size
