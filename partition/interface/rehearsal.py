"""Tries plugins on archived game data, for `deploy`, `upgrade` and `restore`."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from connserver.config import ClusterConfig
from connserver.storage.connection import connect, storage_errors
from connserver.storage.ranges import stored_groups
from partition.archive.sql import WHOLE_BOUNDS, Snapshot
from partition.versions.backup_start import try_start
from partition.versions.rehearsal import Findings, Probe, Rehearser

__all__ = ["Findings", "rehearse", "try_start"]


def rehearse(
    dsn: str, config: ClusterConfig, game: Path | None, probe: Probe | None, *, is_upgrade: bool
) -> Findings:
    """Try an update on all groups; see `Rehearser`. Raises StorageError if the archive cannot be read."""
    with connect(dsn, "deploy", WHOLE_BOUNDS) as connection, storage_errors(dsn):
        groups = stored_groups(connection)
    with TemporaryDirectory() as folder:
        rehearser = Rehearser(config, game, Path(folder), probe, is_upgrade=is_upgrade)
        for group in groups:
            # A session for each, because the server ends one that is idle during a long scan.
            with closing(connect(dsn, "deploy", WHOLE_BOUNDS)) as connection, storage_errors(dsn):
                rehearser.add(group, Snapshot(connection, dsn, group))
    return rehearser.findings
