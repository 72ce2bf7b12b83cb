"""Copies scheduled backups to `[backup] copy_to` with rclone, and removes old ones there."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from connserver.config import BackupConfig
from connserver.errors import ClusterError
from connserver.telemetry.lines import scrub

OPTIONS: Final = ("--ask-password=false", "--stats=0", "--quiet")
PATIENCE: Final = ("--retries=1", "--low-level-retries=3", "--contimeout=20s", "--timeout=2m")
"""With rclone's defaults, a silent destination goes unreported for an hour. The job has its own retries."""
DETAIL_CHARS: Final = 250
_LOG_PREFIX: Final = re.compile(r"^(<\d>)?([\d/]+ [\d:]+ )?((ERROR|NOTICE|CRITICAL) ?: )?")
_QUERY: Final = re.compile(r'\?[^\s"]+')
"""Services put their credentials into the query of a URL, under many names."""


class RemoteCopy:
    """The destination of the backups in `directory`. Its methods raise ClusterError."""

    def __init__(self, config: BackupConfig, directory: Path) -> None:
        self._config = config
        self._directory = str(directory)

    def upload(self, name: str) -> None:
        """Copy a file unless an equal one is there, and compare their sizes and checksums."""
        paths = self._directory, self._config.copy_to
        self._rclone("copy", "--checksum", paths=paths, names=[name])
        self._rclone("check", "--one-way", paths=paths, names=[name])

    def list_names(self) -> list[str]:
        """Return the names of the files at the destination."""
        return self._rclone("lsf", "--files-only", paths=[self._config.copy_to]).splitlines()

    def remove(self, names: Sequence[str]) -> None:
        """Delete these files at the destination."""
        if names:
            self._rclone("delete", paths=[self._config.copy_to], names=names)

    def _rclone(self, *words: str, paths: Sequence[str], names: Sequence[str] = ()) -> str:
        file = self._config.rclone_config_file
        command = ["rclone", *words, *OPTIONS, *PATIENCE, *([f"--config={file}"] if file else [])]
        command += ["--files-from-raw=-"] if names else []
        if file and not file.is_file():  # rclone would go on without it
            raise ClusterError(f"{file} does not exist; create it with `rclone config --config {file.name}`")
        try:
            result = subprocess.run(
                [*command, "--", *paths],
                input="".join(f"{name}\n" for name in names),
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                check=False,
            )
        except FileNotFoundError:
            raise ClusterError("rclone is not installed; install your system's package `rclone`") from None
        if result.returncode:
            first = _LOG_PREFIX.sub("", result.stderr.strip().partition("\n")[0])
            detail = scrub(_QUERY.sub("", first))[:DETAIL_CHARS]
            raise ClusterError(
                f"`rclone {words[0]}` failed ({detail}); check copy_to and rclone_config_file under [backup]"
            )
        return result.stdout
