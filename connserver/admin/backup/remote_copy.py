"""Lists, uploads, compares, downloads and removes backup files at a remote, with rclone."""

from __future__ import annotations

import json
import os
import re
import subprocess
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Final

from connserver.admin.backup.names import FOLDER_SUFFIX
from connserver.config import BackupConfig
from connserver.errors import ClusterError
from connserver.runtime.free_space import file_sizes
from connserver.telemetry.lines import scrub
from connserver.util.quantities import counted, data_size
from connserver.util.text_file import versions

OPTIONS: Final = ("--ask-password=false", "--stats=0", "--checkers=2", "--s3-no-head")
"""Some SFTP servers allow only ten connections. After an upload, rclone 1.60 would ask for the object's
version, which Cloudflare R2 refuses."""
TIMEOUTS: Final = ("--retries=1", "--low-level-retries=3", "--contimeout=20s", "--timeout=2m")
"""With rclone's defaults, a silent destination goes unreported for an hour. The job has its own retries."""
NOT_INSTALLED: Final = "rclone is not installed; install your system's package `rclone`"
DIRECTORY_NOT_FOUND: Final = 3
"""An exit status of rclone."""
PROGRESS_INTERVAL_S: Final = 0.5
DETAIL_CHARS: Final = 250
_LOG_PREFIX: Final = re.compile(r"^(<\d>)?([\d/]+ [\d:]+ )?((ERROR|NOTICE|CRITICAL) ?: )?")
_QUERY: Final = re.compile(r'\?[^\s"]+')
"""Services put their credentials into the query of a URL, under many names."""


class RemoteCopy:
    """The destination `copy_to`. Its methods raise ClusterError.

    Paths in rclone's configuration, such as `key_file`, are relative to `game_directory`.
    """

    def __init__(self, config: BackupConfig, game_directory: Path) -> None:
        self.location = config.copy_to
        self.working_directory = game_directory if os.access(game_directory, os.X_OK) else None
        self._config_file = config.rclone_config_file

    @property
    def config_version(self) -> object:
        """A value that changes with rclone's configuration file."""
        return versions([self._config_file]) if self._config_file else None

    def list_sizes(self) -> dict[str, int]:
        """Return the size of each file, by its relative path."""
        options = ["--files-only", "--recursive", "--max-depth=2", "--format=sp"]
        options += ["--include=/*.backup", f"--include=/*{FOLDER_SUFFIX}/*"]
        result = self._run("lsf", *options, paths=[self.location])
        if result.returncode == DIRECTORY_NOT_FOUND and not result.stdout:  # the first upload creates it
            return {}
        rows = (line.partition(";") for line in _output(result).split("\n"))
        return {name: int(size) for size, _, name in rows if size.isdecimal()}

    def upload(self, names: Collection[str], directory: Path) -> None:
        """Copy these files of a directory, and replace any that are there."""
        if names:
            paths = [str(directory), self.location]
            # With --no-traverse, rclone would try to create the bucket, which a key for one bucket may not.
            _output(self._run("copy", "--ignore-times", paths=paths, names=names))

    def download(self, names: Collection[str], directory: Path, show: Callable[[str], None]) -> None:
        """Copy those of these files that exist into a directory."""
        if not names:
            return
        paths = [self.location, str(directory.absolute())]
        # The files have their own checksums, and one that is damaged must not fail the others.
        options = ("--transfers=6", "--retries=3", "--ignore-checksum")
        with ThreadPoolExecutor(1) as pool:
            copying = pool.submit(self._run, "copy", *options, paths=paths, names=names)
            while wait([copying], PROGRESS_INTERVAL_S).not_done:
                size = sum(file_sizes(directory, "**/*"))
                show(f"downloading {counted(len(names), 'file')} from {self.location}: {data_size(size)}")
        if not _is_undecryptable(copying.result().stderr):
            _output(copying.result())

    def has_checksums(self) -> bool:
        """Whether files can be compared without a download. A `crypt` remote has no checksums."""
        return bool(
            json.loads(_output(self._run("backend", paths=["features", self.location]))).get("Hashes")
        )

    def differing(self, names: Collection[str], directory: Path, *, download: bool = False) -> list[str]:
        """Select the files of a directory whose copies are missing, unreadable or different."""
        if not names:
            return []
        options = ["--one-way", "--combined=-"]
        if download:
            options.append("--download")
        result = self._run("check", *options, paths=[str(directory), self.location], names=names)
        verdicts = (line.partition(" ") for line in result.stdout.splitlines())
        differing = [name for verdict, _, name in verdicts if verdict != "=" and name in names]
        if not differing:
            _output(result)
        return differing

    def verify(self, name: str, directory: Path) -> None:
        """Compare the size and checksum of a file that was just uploaded."""
        _output(self._run("check", "--one-way", paths=[str(directory), self.location], names=[name]))

    def remove(self, names: Collection[str]) -> None:
        """Delete these files. By default, Backblaze B2 and Google Drive would only hide them."""
        if not names:
            return
        permanently = ("--b2-hard-delete", "--drive-use-trash=false")
        if self._run("delete", *permanently, paths=[self.location], names=names).returncode:
            # A restricted key or an object lock permits only hiding.
            _output(self._run("delete", paths=[self.location], names=names))

    def command(self, verb: str, *options: str) -> list[str]:
        """Return the arguments that start rclone with this remote's configuration."""
        command = ["rclone", verb, *OPTIONS, *TIMEOUTS, *options]
        file = self._config_file
        if file is None:
            return command
        if not file.is_file():  # rclone would go on without it
            raise ClusterError(f"{file} does not exist; create it with `rclone config --config {file.name}`")
        return [*command, f"--config={file}"]

    def _run(
        self, verb: str, *options: str, paths: Sequence[str], names: Collection[str] = ()
    ) -> subprocess.CompletedProcess[str]:
        command = self.command(verb, "--quiet", *options)
        if names:
            command.append("--files-from-raw=-")
        try:
            return subprocess.run(
                [*command, "--", *paths],
                input="".join(f"{name}\n" for name in names),
                cwd=self.working_directory,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                check=False,
            )
        except FileNotFoundError:
            raise ClusterError(NOT_INSTALLED) from None


def _is_undecryptable(errors: str) -> bool:
    """Whether all errors are those of damaged files behind a `crypt` remote, which then count as missing."""
    lines = [line for line in errors.splitlines() if "Failed to copy" in line]
    return bool(lines) and all(
        re.search("decrypted block|encrypted|block header|unexpected EOF", line) for line in lines
    )


def _output(result: subprocess.CompletedProcess[str]) -> str:
    if result.returncode:
        raise rclone_error(result.args[1], result.stderr)
    return result.stdout


def rclone_error(verb: str, output: str) -> ClusterError:
    """Describe a failure of rclone by the first line of its output, without credentials."""
    # rclone also complains that it cannot save what it has learned about a server, but goes on.
    lines = (line for line in output.strip().splitlines() if "Failed to save config" not in line)
    first = _LOG_PREFIX.sub("", next(lines, output.strip()))
    detail = scrub(_QUERY.sub("", first))[:DETAIL_CHARS]
    return ClusterError(
        f"`rclone {verb}` failed ({detail}); check copy_to and rclone_config_file under [backup]"
    )
