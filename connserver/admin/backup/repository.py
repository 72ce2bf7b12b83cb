"""A place with scheduled backups: a directory, or a remote that rclone reaches."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from subprocess import TimeoutExpired
from typing import Final

from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.names import FOLDER_SUFFIX, parse_name
from connserver.admin.backup.remote_copy import RemoteCopy
from connserver.admin.backup.remote_errors import suggest_folders
from connserver.config import BackupConfig, ClusterConfig, Locations
from connserver.errors import ClusterError

RCLONE_FILE: Final = "rclone.secret"
"""The name that the manual gives rclone's configuration. It is used if there are no settings to name one."""
_REMOTE: Final = re.compile(r"[^/\\:]*:")


class Repository:
    """Reads the backups at `location`. Its methods raise ClusterError."""

    def __init__(self, location: str, remote: RemoteCopy | None = None) -> None:
        self.location = location
        self.is_remote = remote is not None
        self._remote = remote

    def catalog(self, cluster: str = "", timeout_s: float | None = None) -> Catalog:
        """List the backups. If they are of several games, `cluster` must name one of them."""
        entries = [entry for entry in map(parse_name, self._list_names(timeout_s)) if entry]
        games = sorted({entry.cluster for entry in entries})
        if len(games) <= 1:
            return Catalog(entries, self.location)
        if cluster not in games:
            raise ClusterError(
                f"{self.location} has backups of several games ({', '.join(games)}); select one with `name` "
                "in cluster.toml"
            )
        return Catalog((entry for entry in entries if entry.cluster == cluster), self.location)

    def check_password(self, catalog: Catalog) -> None:
        """Raise if the backups can be listed, but not decrypted."""
        if self._remote is not None and catalog.fulls:
            # The password may have been changed, and then still opens the oldest or the newest files.
            samples = (catalog.fulls[0], catalog.fulls[-1], *catalog.bases[-1:])
            self._remote.check_password({entry.name for entry in samples})

    def explain_absence(self, catalog: Catalog) -> str:
        """Say that this place has no full backups, with the cause and the remedy."""
        if catalog.increments:
            return (
                f"{self.location} has steps, but not the full backup that they continue; wait for its "
                "upload, or put it back if it was deleted"
            )
        if self._remote is not None:
            advice = self._remote.explain_absence()
        else:
            folder = Path(self.location)
            advice = suggest_folders([*folder.glob("*/*.backup"), *folder.glob("*/*/*.backup")])
        return f"{self.location} has no backups: {advice or 'check that path, and `copy_to` under [backup]'}"

    def fetch(self, names: Sequence[str], scratch: Path, show: Callable[[str], None]) -> Path:
        """Return a directory with those of these files that exist. Remote ones are copied to `scratch`."""
        if self._remote is None:
            return Path(self.location)
        self._remote.download([name for name in names if not (scratch / name).exists()], scratch, show)
        return scratch

    def _list_names(self, timeout_s: float | None) -> list[str]:
        if self._remote is not None:
            try:
                return list(self._remote.list_sizes(timeout_s=timeout_s))
            except TimeoutExpired:
                raise ClusterError(
                    "its listing takes too long; name it as the source to wait for it"
                ) from None
        try:
            return list_directory(Path(self.location))
        except OSError as error:
            raise ClusterError(
                f"cannot list the backups in {self.location} ({error.strerror}); run the command as root, or "
                "as the account that runs the cluster"
            ) from None


def is_repository(source: str) -> bool:
    """Whether a source that the operator typed is a directory or a remote, rather than one file."""
    return os.path.isdir(source) or _is_remote(source)  # noqa: PTH112 - False without permission


def open_repository(
    source: str, config: ClusterConfig | None, show: Callable[[str], None] = lambda text: None
) -> Repository:
    """Open a directory or a remote, or this machine's own backups if `source` is empty."""
    if not source and config is not None:
        return Repository(str(Locations(config).backup_dir))
    if not is_repository(source):
        raise ClusterError(
            f"{source!r} is neither a directory nor a remote such as offsite:my-bucket/game; check its name"
        )
    if not _is_remote(source):
        return Repository(str(Path(source).absolute()))
    game_directory = config.file.parent if config else Path.cwd()
    file = config.backup.rclone_config_file if config else None
    if file is None and (game_directory / RCLONE_FILE).is_file():
        file = game_directory / RCLONE_FILE
    settings = BackupConfig(copy_to=source, rclone_config_file=file)
    return Repository(source, RemoteCopy(settings, game_directory, config, show, pins_first_key=False))


def _is_remote(source: str) -> bool:
    if os.path.lexists(source) or Path(source).drive:
        return False
    return _REMOTE.match(source) is not None


def list_directory(directory: Path) -> list[str]:
    """Return the relative paths in a backup directory, which need not exist. Raises OSError."""
    if not directory.exists():
        return []
    names = []
    for child in directory.iterdir():
        names.append(child.name)
        if child.suffix == FOLDER_SUFFIX and child.is_dir():
            # The folder may just have expired, or belong to the account of another game.
            with suppress(FileNotFoundError, PermissionError), os.scandir(child) as files:
                names += [f"{child.name}/{file.name}" for file in files]
    return names
