"""Sets up `[backup] copy_to` before a game is deployed, and tests the destination."""

from __future__ import annotations

import secrets
import tempfile
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import tomlkit

from connserver.admin.backup.remote_copy import RemoteCopy
from connserver.config import BackupConfig, ClusterConfig
from connserver.config.editing import with_values
from connserver.config.schema import RCLONE_PATH
from connserver.errors import ClusterError
from connserver.util.text_file import decode_text

RCLONE_FILE: Final = "rclone.secret"


def needs_destination(config: ClusterConfig) -> bool:
    """Whether cluster.toml neither mentions `copy_to` nor turns backups off."""
    written = tomlkit.parse(decode_text(config.file.read_bytes())).get("backup", {})
    return "copy_to" not in written and written.get("every_hours") != 0


def rclone_file(config: ClusterConfig) -> Path:
    """The configuration that the server gets. The account's own would give it all the developer's remotes."""
    return config.backup.rclone_config_file or config.file.with_name(RCLONE_FILE)


def backup_settings(config: ClusterConfig, destination: str) -> BackupConfig:
    """Return `[backup]` with this destination. Raises ClusterError unless it names a remote."""
    if destination.startswith("/"):
        raise ClusterError(
            "a directory of the server cannot be tested from here; if it is on another disk, write it as "
            "copy_to under [backup]"
        )
    if not (destination and RCLONE_PATH.accepts(destination)):
        raise ClusterError("that is not a remote of rclone with a path, such as offsite:my-bucket/game")
    return replace(config.backup, copy_to=destination, rclone_config_file=rclone_file(config))


def try_destination(remote: RemoteCopy) -> None:
    """Upload, verify and delete a small file, as the backup job will. Raises ClusterError."""
    name = f"connserver-test-{secrets.token_hex(8)}"
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, name).write_bytes(b"Written by `cs-cluster deploy` to test this destination.\n")
        remote.upload([name], Path(folder))
        remote.verify(name, Path(folder))
    with suppress(ClusterError):  # a bucket may forbid deletion
        remote.remove([name])


def with_destination(config: ClusterConfig, destination: str) -> str:
    """Return the text of cluster.toml with this destination. "" records that there is to be none."""
    values = {"copy_to": destination}
    if destination and config.backup.rclone_config_file is None:
        values["rclone_config_file"] = RCLONE_FILE
    return with_values(decode_text(config.file.read_bytes()), "backup", values)
