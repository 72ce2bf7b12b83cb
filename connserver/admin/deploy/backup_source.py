"""Finds the backup for `deploy --from`, and completes the game's directory from it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple, TypeAlias

from connserver.admin.backup.extract import extract_backup
from connserver.admin.backup.origin import describe_backup
from connserver.admin.operations import Progress
from connserver.admin.restore.new_game import assembled_beside
from connserver.admin.restore.source import Selection
from connserver.config.load import load_for_other_host
from connserver.errors import ClusterError


class ScheduledBackup(NamedTuple):
    """A moment of scheduled backups. Without an assembled `file`, the server downloads it itself."""

    selection: Selection
    file: Path | None = None
    source_id: str = ""


BackupSource: TypeAlias = Path | ScheduledBackup


@contextmanager
def backup_source(
    selection: Selection, cluster_file: Path, progress: Progress, *, dry_run: bool
) -> Iterator[BackupSource]:
    """Yield what to restore. A missing cluster.toml is written from it, with the plugins and web files."""
    config = load_for_other_host(cluster_file) if cluster_file.exists() else None
    if config is None and dry_run:
        raise ClusterError(
            f"{cluster_file} does not exist, and --dry-run does not write it; without that option, `deploy` "
            "writes the game's files from the backup, and asks before it changes the server"
        )

    def complete_directory(file: Path) -> None:
        if config is None:
            extract_backup(file, cluster_file, progress, adapt=False)

    if single := selection.single_file():
        complete_directory(single)
        yield single
    elif config is not None and config.backup.rclone_config_file and not selection.is_local:
        yield ScheduledBackup(selection)
    else:
        with assembled_beside(cluster_file, selection, config, progress) as (file, fetched):
            complete_directory(file)
            yield ScheduledBackup(selection, file, fetched.cluster_id)


def describe_source(backup: BackupSource) -> str:
    """Describe the restore as a step of a deployment."""
    if isinstance(backup, Path):
        return f"Restore the game data in {backup}. {describe_backup(backup)}".rstrip()
    selection = backup.selection
    sentences = [f"Restore the game data in {selection}."]
    if backup.file is None:
        sentences.append("The server downloads it.")
    else:
        sentences.append(describe_backup(backup.file).replace(str(backup.file), "It"))
    if selection.at or selection.before:
        sentences.append("The plugins in this directory then REPLACE those of that moment; fix them first.")
    return " ".join(filter(None, sentences))
