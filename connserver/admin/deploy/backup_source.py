"""Finds the backup for `deploy --from`, and completes the game's directory from it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from connserver.admin.backup.extract import extract_backup
from connserver.admin.backup.origin import describe_backup
from connserver.admin.operations import Progress
from connserver.admin.restore.fetched import Fetched
from connserver.admin.restore.new_game import assembled_beside
from connserver.admin.restore.source import Selection, describe_moment
from connserver.config.load import load_for_other_host
from connserver.errors import ClusterError


class RestoreRequest(Struct, frozen=True):
    """What a server is to restore. `fetched` describes an uploaded backup; without one, it downloads that."""

    selection: Selection
    leave_out: tuple[str, ...] = ()
    fetched: Fetched | None = None


class BackupSource(NamedTuple):
    """A request, and the file to upload with it."""

    request: RestoreRequest
    file: Path | None = None


@contextmanager
def backup_source(
    request: RestoreRequest, cluster_file: Path, progress: Progress, *, dry_run: bool
) -> Iterator[BackupSource]:
    """Yield what to restore. A missing cluster.toml is written from it, with the plugins and web files.

    The server downloads from a remote if cluster.toml has an `rclone_config_file`. Otherwise this computer
    does.
    """
    config = load_for_other_host(cluster_file) if cluster_file.exists() else None
    if config is None and dry_run:
        raise ClusterError(
            f"{cluster_file} does not exist, and --dry-run does not write it; without that option, `deploy` "
            "writes the game's files from the backup, and asks before it changes the server"
        )
    selection = request.selection
    is_remote = not (selection.single_file() or selection.is_local)
    if is_remote and config is not None and config.backup.rclone_config_file:
        yield BackupSource(request)
        return
    with assembled_beside(cluster_file, selection, config, progress) as (file, fetched):
        if config is None:
            extract_backup(file, cluster_file, progress, adapt=False)
        yield BackupSource(replace(request, fetched=fetched), file)


def describe_source(backup: BackupSource) -> str:
    """Describe the restore as a step of a deployment."""
    selection = backup.request.selection
    sentences = [f"Restore the game data in {selection}."]
    if backup.file and backup.request.fetched:
        sentences.append(describe_backup(backup.file).replace(str(backup.file), "The backup"))
        sentences += describe_moment(backup.request.fetched).splitlines()
    else:
        sentences.append("The server downloads it.")
    sentences.append("The restore's plan follows when the server has read the backup.")
    if selection.at or selection.before:
        sentences.append("The plugins in this directory then REPLACE those of that moment; fix them first.")
    return " ".join(filter(None, sentences))
