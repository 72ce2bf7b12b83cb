"""Lists, uploads, compares, downloads and removes backup files at a remote, with rclone."""

from __future__ import annotations

import json
import os
import re
import subprocess
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Final

from connserver.admin.backup.authentication import (
    Remote,
    remembered_keys,
    remotes_behind,
    scan_keys,
    verifying_variables,
)
from connserver.admin.backup.names import FOLDER_SUFFIX
from connserver.admin.backup.rclone import cluster_directory, find_rclone, own_directory, rclone_environment
from connserver.admin.backup.remote_errors import (
    WRONG_PASSWORD,
    is_undecryptable,
    rclone_error,
    suggest_folders,
)
from connserver.config import BackupConfig, ClusterConfig
from connserver.errors import ClusterError
from connserver.runtime.free_space import file_sizes
from connserver.util.quantities import counted, data_size
from connserver.util.text_file import versions

OPTIONS: Final = ("--ask-password=false", "--stats=0", "--checkers=2", "--s3-no-head")
"""Some SFTP servers allow only ten connections. After an upload, rclone 1.60 would ask for the object's
version, which Cloudflare R2 refuses."""
NO_LOOKUPS: Final = ("--s3-no-head-object", "--multi-thread-streams=0")
"""rclone would ask whether the folder is a file, which a key for one prefix may not. Multi-thread uploads
depend on such lookups."""
TIMEOUTS: Final = ("--retries=1", "--low-level-retries=3", "--contimeout=20s", "--timeout=2m")
"""With rclone's defaults, a silent destination goes unreported for an hour. The job has its own retries."""
DIRECTORY_NOT_FOUND: Final = 3
"""An exit status of rclone."""
PROGRESS_INTERVAL_S: Final = 0.5
MAX_REFUSED_DELETIONS: Final = 10
DELETION_BATCH: Final = 500
SEARCH_TIMEOUT_S: Final = 15
_NOT_DELETED: Final = "Couldn't delete"


class RemoteCopy:
    """The destination `copy_to`. Its methods raise ClusterError.

    Paths in rclone's configuration, such as `key_file`, are relative to `game_directory`. `cluster` says
    where rclone and host keys are kept. With `pins_first_key`, an unknown SFTP server is trusted once.
    """

    def __init__(
        self,
        config: BackupConfig,
        game_directory: Path,
        cluster: ClusterConfig | None = None,
        show: Callable[[str], None] = lambda text: None,
        *,
        pins_first_key: bool = True,
    ) -> None:
        self._cluster = cluster
        self._show = show
        self._pins_first_key = pins_first_key
        self.location = config.copy_to
        self.working_directory = game_directory if os.access(game_directory, os.X_OK) else None
        self._config_file = config.rclone_config_file

    @property
    def config_version(self) -> object:
        """A value that changes with rclone's configuration file."""
        return versions([self._config_file]) if self._config_file else None

    def list_sizes(
        self, folders: str = f"*{FOLDER_SUFFIX}", timeout_s: float | None = None
    ) -> dict[str, int]:
        """Return the size of each full backup and each file in these folders, by its relative path."""
        options = ["--files-only", "--recursive", "--max-depth=2", "--format=sp"]
        options += ["--include=/*.backup", f"--include=/{folders}/*"]
        result = self._run("lsf", *options, paths=[self.location], timeout_s=timeout_s)
        if result.returncode == DIRECTORY_NOT_FOUND and not result.stdout:  # the first upload creates it
            return {}
        rows = (line.partition(";") for line in _output(result).split("\n"))
        return {name: int(size) for size, _, name in rows if size.isdecimal()}

    def upload(self, names: Collection[str], directory: Path) -> None:
        """Copy these files of a directory, and replace any that are there."""
        if names:
            paths = [str(directory), self.location]
            # With --no-traverse, rclone would try to create the bucket, which a key for one bucket may not.
            _output(self._run("copy", "--ignore-times", paths=paths, names=names), is_upload=True)

    def download(self, names: Collection[str], directory: Path, show: Callable[[str], None]) -> None:
        """Copy those of these files that exist into a directory."""
        if not names:
            return
        paths = [self.location, str(directory.absolute())]
        # The files have their own checksums, and one that is damaged must not fail the others.
        options = ("--transfers=6", "--retries=3", "--ignore-checksum", "--multi-thread-streams=4")
        with ThreadPoolExecutor(1) as pool:
            copying = pool.submit(self._run, "copy", *options, paths=paths, names=names)
            while wait([copying], PROGRESS_INTERVAL_S).not_done:
                size = sum(file_sizes(directory, "**/*"))
                show(f"downloading {counted(len(names), 'file')} from {self.location}: {data_size(size)}")
        if not is_undecryptable(copying.result().stderr, "Failed to copy"):  # such files count as missing
            _output(copying.result())

    def has_checksums(self) -> bool:
        """Whether files can be compared without a download. A `crypt` remote has no checksums."""
        return bool(
            json.loads(_output(self._run("backend", paths=["features", self.location]))).get("Hashes")
        )

    def differing(self, names: Collection[str], directory: Path, *, download: bool = False) -> list[str]:
        """Select the files of a directory whose copies are missing, undecryptable or different."""
        if not names:
            return []
        options = ["--one-way", "--combined=-"]
        if download:
            options.append("--download")
        result = self._run("check", *options, paths=[str(directory), self.location], names=names)
        verdicts = (line.partition(" ") for line in result.stdout.splitlines())
        differing = [name for verdict, _, name in verdicts if verdict != "=" and name in names]
        is_unread = "failed to download" in result.stderr  # which says nothing about the copy
        if not differing or (is_unread and not is_undecryptable(result.stderr, "failed to download")):
            _output(result)
        return differing

    def verify(self, name: str, directory: Path) -> None:
        """Compare the size and checksum of a file that was just uploaded."""
        _output(self._run("check", "--one-way", paths=[str(directory), self.location], names=[name]))

    def check_password(self, names: Collection[str]) -> None:
        """Read the first byte of these files, and raise if a `crypt` remote can decrypt none of them."""
        try:
            result = self._run(
                "cat", "--head=1", paths=[self.location], names=names, timeout_s=SEARCH_TIMEOUT_S
            )
        except subprocess.TimeoutExpired:
            return
        if not result.stdout and is_undecryptable(result.stderr, ": Failed to "):
            doubt = "its backup is damaged, or " if len(names) == 1 else ""
            raise ClusterError(f"{self.location} cannot be decrypted: {doubt}{WRONG_PASSWORD}")

    def explain_absence(self) -> str:
        """Search in and above a location without backups. Return the cause and its remedy, or ""."""
        # rclone 1.60 mentions the names that it cannot decrypt only in its debug log.
        options = ["--quiet=false", "-vv", "--files-only", "--recursive", "--max-depth=3"]
        options += [f"--filter=- *{FOLDER_SUFFIX}/**", "--filter=+ *.backup", "--filter=- *"]
        remote, colon, path = self.location.rpartition(":")
        cause = ""
        for folder in (PurePosixPath(path), *PurePosixPath(path).parents):
            place = f"{remote}{colon}{folder if folder.parts else ''}"
            try:
                result = self._run("lsf", *options, paths=[place], timeout_s=SEARCH_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                break
            files = (folder / name for name in result.stdout.splitlines())
            if advice := suggest_folders(files, remote + colon):
                return cause + advice
            if re.search("Skipping undecryptable .*(padding|UTF-8|control char)", result.stderr):
                return WRONG_PASSWORD
            if result.returncode == DIRECTORY_NOT_FOUND:
                cause = f"the bucket or folder {place} does not exist; "
        return f"{cause}check its name" if cause else ""

    def remove(self, names: Sequence[str]) -> None:
        """Delete these files in order. A locked bucket may have millions, so a few refusals end that."""
        failures = ""
        batch_size = MAX_REFUSED_DELETIONS
        while names and failures.count(_NOT_DELETED) < MAX_REFUSED_DELETIONS:
            failures += self._delete(names[:batch_size])
            names = names[batch_size:]
            batch_size = DELETION_BATCH
        if failures:
            raise rclone_error("delete", failures)

    def _delete(self, names: Sequence[str]) -> str:
        """Return the errors about single files. By default, B2 and Google Drive would only hide files."""
        permanently = ("--b2-hard-delete", "--drive-use-trash=false")
        if not self._run("delete", *permanently, paths=[self.location], names=names).returncode:
            return ""
        # A restricted key or an object lock permits only hiding.
        result = self._run("delete", paths=[self.location], names=names)
        return result.stderr if _NOT_DELETED in result.stderr else _output(result)

    def command(self, verb: str, *options: str) -> list[str]:
        """Return the arguments that start rclone with this remote's configuration."""
        command = [find_rclone(self._cluster, self._show), verb, *OPTIONS, *NO_LOOKUPS, *TIMEOUTS, *options]
        file = self._config_file
        if file is None:
            return command
        if not file.is_file():  # rclone would go on without it
            raise ClusterError(f"{file} does not exist; run `cs-cluster rclone config --config {file.name}`")
        return [*command, f"--config={file}"]

    def environment(self) -> dict[str, str]:
        """Return the variables with which rclone talks only to the servers that it knows."""
        environment = rclone_environment()
        for remote in self.remotes():
            remote.require_authentication()
            if remote.needs_pin:
                keys = remote.pinned_keys or self._pin(remote)
                environment |= verifying_variables(remote, keys, own_directory(self._cluster))
        return environment

    def remotes(self) -> list[Remote]:
        """Return the remotes behind the location. A remote that verifies its own server may be omitted."""
        if ":" not in self.location:
            return []
        with suppress(OSError):  # this saves most remotes a second process for each request
            if self._config_file and not re.search(b"ftp|RCLONE_ENCRYPT", self._config_file.read_bytes()):
                return [*remotes_behind(self.location, {})]
        sections = json.loads(_output(self._execute(self.command("config", "dump"), rclone_environment())))
        return [*remotes_behind(self.location, sections)]

    def _pin(self, remote: Remote) -> list[str]:
        """Return the keys that this machine has seen first, and add them to the configuration if possible."""
        folders = [cluster_directory(self._cluster)] if self._cluster else []
        keys = remembered_keys(remote, [*folders, own_directory(self._cluster)])
        if not keys:
            keys = scan_keys(remote)
            if not self._pins_first_key:
                raise remote.unpinned("a false server could supply code. If its provider confirms it", keys)
        file = self._config_file
        if file and os.access(file, os.W_OK) and os.access(file.parent, os.W_OK):
            update = ("update", "--non-interactive", "--", remote.name, "host_key", ", ".join(keys))
            self._execute([*self.command("config"), *update], rclone_environment())
        return keys

    def _run(
        self,
        verb: str,
        *options: str,
        paths: Sequence[str],
        names: Collection[str] = (),
        timeout_s: float | None = None,
    ) -> subprocess.CompletedProcess[str]:
        command = self.command(verb, "--quiet", *options)
        if names:
            command.append("--files-from-raw=-")
        return self._execute([*command, "--", *paths], self.environment(), names, timeout_s)

    def _execute(
        self,
        command: list[str],
        environment: dict[str, str],
        names: Collection[str] = (),
        timeout_s: float | None = None,
    ) -> subprocess.CompletedProcess[str]:
        try:
            return subprocess.run(
                command,
                input="".join(f"{name}\n" for name in names),
                cwd=self.working_directory,
                env=environment,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                check=False,
                timeout=timeout_s,
            )
        except OSError as error:
            raise ClusterError(f"{command[0]} cannot be run: {error.strerror}; repair or delete it") from None


def _output(result: subprocess.CompletedProcess[str], *, is_upload: bool = False) -> str:
    if result.returncode:
        raise rclone_error(result.args[1], result.stderr, is_upload=is_upload)
    return result.stdout
