"""This machine's backup directory, as its job and its commands write to it."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from connserver import system
from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.names import RESTORE, Ending
from connserver.admin.backup.repository import list_directory
from connserver.admin.backup.series import Series
from connserver.config import ClusterConfig, Locations
from connserver.errors import ClusterError
from connserver.util.files import make_directory, replace_file
from connserver.util.quantities import megabytes

SPARE_BYTES: Final = 256 << 20
"""Left free on the disk, which may also hold the write-ahead log."""


@dataclass(frozen=True, slots=True)
class BackupDirectory:
    """The files of `series` in `path`. Its methods raise OSError."""

    path: Path
    series: Series

    @classmethod
    def of(cls, config: ClusterConfig, cluster_id: str) -> BackupDirectory:
        """The directory that the settings name, for the game data with this ID."""
        series = Series(config.cluster.name, config.host_nodes[0].name, cluster_id)
        return cls(Locations(config).backup_dir, series)

    def catalog(self) -> Catalog:
        """List the backups of this game data, and of the data that it has replaced."""
        return Catalog.of(list_directory(self.path), self.series.cluster).kept_by(self.series.cluster_id)

    def create(self, *, with_folder: bool = True) -> None:
        """Create the directory, and the folder for increments and marks."""
        if not self.path.is_dir():
            system.make_private_directory(self.path)
        if not system.may_access(self.path, os.W_OK | os.X_OK):
            raise PermissionError("permission denied")
        if with_folder and not (self.path / self.series.folder).is_dir():
            make_directory(self.path / self.series.folder, 0o700)
            system.sync_directory(self.path)

    def require_space(self, expected: int = 0) -> None:
        """Raise ClusterError unless a file of this size leaves enough space for the game."""
        needed = expected + SPARE_BYTES
        if shutil.disk_usage(self.path).free < needed:
            raise ClusterError(
                f"the disk of {self.path} has less than {megabytes(needed)} free; free some space, or set "
                "another `directory` under [backup]"
            )

    def write_mark(self, position: int, text: str) -> str:
        """Record a restore point, and return its name. `text` has its label, and a line for each change."""
        self.create()
        label, *changes = text.split("\n")
        for change in changes:
            replace_file(self.path / self.series.change_name(position, change), f"{change}\n")
        name = self.series.mark_name(position, label)
        replace_file(self.path / name, f"{label}\n")  # some remotes refuse empty files
        return name

    def write_succession(self, position: int, ending: Ending) -> None:
        """Record that this game data has replaced other data, and mark the end of that."""
        self.create(with_folder=False)
        make_directory(self.path / self.series.descent_folder, 0o700)
        system.sync_directory(self.path)
        replace_file(self.path / self.series.succession_name(position, ending), f"{ending.role}\n")
        if ending.role != "rival":
            replaced = replace(self.series, cluster_id=ending.cluster_id)
            BackupDirectory(self.path, replaced).write_mark(position, RESTORE)

    def remove(self, names: Iterable[str]) -> None:
        """Delete files, and the folders of replaced game data that this empties."""
        folders = set()
        for name in names:
            (self.path / name).unlink(missing_ok=True)
            folders.add((self.path / name).parent)
        for folder in folders - {self.path, self.path / self.series.folder}:
            with suppress(OSError):
                folder.rmdir()
