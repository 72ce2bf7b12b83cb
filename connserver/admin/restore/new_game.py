"""Restores a game on a machine that has no game data, and perhaps no cluster.toml."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from connserver import system
from connserver.admin.host.tasks import HostTask
from connserver.admin.operations import Progress
from connserver.admin.output_files import write_errors
from connserver.admin.restore.fetched import Fetched
from connserver.admin.restore.first_start import is_placed, read_marker
from connserver.admin.restore.journal import (
    TASK_KIND,
    Journal,
    Order,
    is_restoring,
    read_journal,
)
from connserver.admin.restore.source import Selection, describe_file, fetch
from connserver.admin.restore.steps import require_current
from connserver.admin.restore.switch import load, settle
from connserver.cluster.messages import OperationRecord
from connserver.config import ClusterConfig, Locations
from connserver.errors import ClusterError

SCRATCH: Final = ".connserver-restore"
"""Beside cluster.toml, because the system's temporary directory is often in memory."""
FILE: Final = "assembled.backup"


def load_new_game(config: ClusterConfig, order: Order, progress: Progress) -> None:
    """Carry out an order with `new_from`, in this process: nobody waits to play, so Ctrl-C can cancel it."""
    step = OperationRecord(TASK_KIND, Path(order.new_from).name, 1, 2, "loading the backup")
    with HostTask(Locations(config).cluster_dir, step):
        require_current(config, order)
        try:
            load(config, Journal(order, time.time(), keeps_logs=True), progress)
        finally:
            progress.show("")
            _settle_load(config)


def _settle_load(config: ClusterConfig) -> None:
    if (journal := read_journal(config)) and journal.order.new_from:
        settle(config, journal)


def has_game_data(config: ClusterConfig) -> bool:
    """Whether this machine has game data, after settling a `load_new_game` that was killed."""
    if not is_restoring(config):
        _settle_load(config)
    return is_placed(config.local.state_dir / config.cluster.name)


def is_loaded(config: ClusterConfig, source: str) -> bool:
    """Whether `source` is loaded, and awaits its first start. Raises ClusterError for other game data."""
    name = config.cluster.name
    folder = config.local.state_dir / name
    if not has_game_data(config):
        return False
    _, marked = read_marker(folder)
    if marked is None:
        raise ClusterError(
            f"the cluster {name!r} already has game data, in {folder}. To try the backup beside it, pass "
            "another --state-dir. To run that data, leave out --from. To REPLACE it, run `cs-cluster restore "
            f"--from {source}`"
        )
    if marked != Path(source):
        raise ClusterError(
            f"the cluster {name!r} is being restored from {marked}: continue with `cs-cluster up`, or "
            f"replace it with `cs-cluster restore --from {source}`"
        )
    return True


@contextmanager
def assembled_beside(
    cluster_file: Path, selection: Selection, config: ClusterConfig | None, progress: Progress
) -> Iterator[tuple[Path, Fetched]]:
    """Yield the selected backup as one file. A temporary one is in the game's directory."""
    if single := selection.single_file():
        yield single, describe_file(single)
        return
    folder = cluster_file.absolute().with_name(SCRATCH)
    remove_scratch(cluster_file)
    try:
        with write_errors(folder):
            folder.parent.mkdir(parents=True, exist_ok=True)
            system.make_private_directory(folder)
        yield folder / FILE, fetch(selection, config, folder / FILE, progress)
    finally:
        remove_scratch(cluster_file)


def remove_scratch(cluster_file: Path) -> None:
    """Delete the file of `assembled_beside`, which a killed command leaves behind."""
    shutil.rmtree(cluster_file.absolute().with_name(SCRATCH), ignore_errors=True)
