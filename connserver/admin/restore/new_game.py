"""Provides the backup from which `up --from` and `deploy --from` start a game that has no data."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from connserver import system
from connserver.admin.backup.marks import mark_replaced
from connserver.admin.copies import is_copy
from connserver.admin.operations import Progress
from connserver.admin.output_files import write_errors
from connserver.admin.restore.journal import clear_staging
from connserver.admin.restore.planning import staging
from connserver.admin.restore.source import Fetched, Selection, describe_moment, fetch
from connserver.config import ClusterConfig

SCRATCH: Final = ".connserver-restore"
"""Beside cluster.toml, because the system's temporary directory is often in memory."""
FILE: Final = "assembled.backup"


@contextmanager
def assembled_in_state(
    selection: Selection, config: ClusterConfig, progress: Progress
) -> Iterator[tuple[Path, Fetched]]:
    """Yield the selected backup as a temporary file in the state directory."""
    with staging(config) as folder:
        fetched = fetch(selection, config, folder / FILE, progress)
    try:
        progress.say(describe_moment(fetched))
        yield folder / FILE, fetched
    finally:
        clear_staging(config)


@contextmanager
def assembled_beside(
    cluster_file: Path, selection: Selection, config: ClusterConfig | None, progress: Progress
) -> Iterator[tuple[Path, Fetched]]:
    """Yield the selected backup as a temporary file in the game's directory, which may lack its settings."""
    folder = cluster_file.absolute().with_name(SCRATCH)
    remove_scratch(cluster_file)
    try:
        with write_errors(folder):
            folder.parent.mkdir(parents=True, exist_ok=True)
            system.make_private_directory(folder)
        fetched = fetch(selection, config, folder / FILE, progress)
        progress.say(describe_moment(fetched))
        yield folder / FILE, fetched
    finally:
        remove_scratch(cluster_file)


def take_over_backups(config: ClusterConfig, source_id: str) -> None:
    """In production, let the scheduled backups continue those of the game data that was restored."""
    if source_id and config.backup.every_hours and not is_copy(config):
        mark_replaced(config, source_id, time.time())


def remove_scratch(cluster_file: Path) -> None:
    """Delete the file of `assembled_beside`, which a killed command leaves behind."""
    shutil.rmtree(cluster_file.absolute().with_name(SCRATCH), ignore_errors=True)
