"""Copies scheduled backups to `[backup] copy_to` with rclone, and removes old ones there."""

from __future__ import annotations

import os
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
    """The destination of the backups in `directory`. Its methods raise ClusterError.

    Paths in rclone's configuration, such as `key_file`, are relative to `game_directory`.
    """

    def __init__(self, config: BackupConfig, directory: Path, game_directory: Path | None = None) -> None:
        self._game_directory = (
            game_directory if game_directory and os.access(game_directory, os.X_OK) else None
        )
        self._config = config
        self._directory = str(directory)

    def upload(self, name: str) -> None:
        """Copy a file unless an equal one is there, and compare their sizes and checksums."""
        paths = self._directory, self._config.copy_to
        # After an upload, rclone 1.60 would ask for the object's version, which Cloudflare R2 refuses.
        self._rclone("copy", "--checksum", "--s3-no-head", paths=paths, names=[name])
        self._rclone("check", "--one-way", paths=paths, names=[name])

    def list_names(self) -> list[str]:
        """Return the names of the files at the destination."""
        return self._rclone("lsf", "--files-only", paths=[self._config.copy_to]).splitlines()

    def remove(self, names: Sequence[str]) -> None:
        """Delete these files at the destination. By default, Backblaze B2 would only hide them."""
        if not names:
            return
        try:
            self._rclone("delete", "--b2-hard-delete", paths=[self._config.copy_to], names=names)
        except ClusterError:  # a restricted key or an object lock permits only hiding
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
                cwd=self._game_directory,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                check=False,
            )
        except FileNotFoundError:
            raise ClusterError("rclone is not installed; install your system's package `rclone`") from None
        if result.returncode:
            # rclone also complains that it cannot save what it has learned about a server, but goes on.
            lines = (
                line for line in result.stderr.strip().splitlines() if "Failed to save config" not in line
            )
            first = _LOG_PREFIX.sub("", next(lines, result.stderr.strip()))
            detail = scrub(_QUERY.sub("", first))[:DETAIL_CHARS]
            raise ClusterError(
                f"`rclone {words[0]}` failed ({detail}); check copy_to and rclone_config_file under [backup]"
            )
        return result.stdout
