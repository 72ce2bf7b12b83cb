"""Fills the empty database of a game that still has its logs, as after a move to another PostgreSQL.

The game does not go back: it keeps its cluster id, and its logs continue the backup.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from connserver.admin.backup.loading import database_owner, load_as_it_is
from connserver.admin.backup.opening import open_backup
from connserver.admin.host.checks.stored_state import database_problem
from connserver.admin.host.database import database_of_stopped, is_running
from connserver.admin.restore.journal import has_journal
from connserver.config import ClusterConfig, Locations
from connserver.errors import ClusterError, StorageError


def has_empty_database(config: ClusterConfig) -> bool:
    """Whether the game is stopped, and its database works and is empty."""
    if is_running(config) or has_journal(config):
        return False
    try:
        with database_of_stopped(config, Locations(config)) as dsn:
            return database_owner(dsn) is None
    except ClusterError, StorageError:  # a restore deals with that
        return False


def seed_archive(config: ClusterConfig, file: Path, show: Callable[[str], None]) -> str:
    """Load a backup unchanged. Returns why cluster.toml does not fit its game data, or ""."""
    locations = Locations(config)
    backup = open_backup(file, locations.storage_dir, config.cluster.name, show)
    with database_of_stopped(config, locations) as dsn:
        load_as_it_is(dsn, backup)
        return database_problem(config, dsn).fault
