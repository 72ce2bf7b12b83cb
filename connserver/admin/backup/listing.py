"""Lists what can be restored. Times are Unix seconds."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from connserver.admin.backup.branches import Branch, find_branches
from connserver.admin.backup.names import ID_CHARS
from connserver.admin.backup.targets import mark_name
from connserver.admin.client import Admin
from connserver.admin.operations import Effect, ignore, operation
from connserver.admin.roles import VIEWER
from connserver.cluster.admin_api.base import AdminRecord
from connserver.config import ClusterConfig, Locations
from connserver.errors import ClusterError
from connserver.runtime.log_files import search_log
from connserver.util.accounts import acting_as

if TYPE_CHECKING:
    from connserver.admin.backup.catalog import Catalog
    from connserver.admin.backup.sources import Sources


class ListedPeriod(AdminRecord):
    """A run of moments with the same `resolution`: "step", "hour" or "full"."""

    cluster_id: str
    start: float
    end: float
    moments: int
    resolution: str


class ListedMark(AdminRecord):
    """A mark. `--before NAME` restores `moment`, which is earlier than `time` once the steps have expired."""

    name: str
    label: str
    cluster_id: str
    time: float
    moment: float
    code: str = ""


class BackupFile(AdminRecord):
    """A backup that an operator has written. `bytes` is None if this account may not look at the file."""

    file: str
    time: float
    bytes: int | None
    operator: str


class RestorePoints(AdminRecord):
    """Periods and marks, oldest first. With `needs_cluster_id`, they have no single line of descent.

    `locations` has all places that were listed, and `problems` those that could not be.
    """

    location: str
    periods: list[ListedPeriod]
    marks: list[ListedMark]
    needs_cluster_id: bool
    branches: tuple[Branch, ...] = ()
    locations: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    files: tuple[BackupFile, ...] = ()


@operation("backup.list", VIEWER, Effect.READS)
def list_local_backups(admin: Admin) -> RestorePoints:
    """List this machine's backups. The console's users cannot name another source."""
    from connserver.admin.backup.sources import OWN_BACKUPS, Sources

    return replace(_list(Sources([OWN_BACKUPS], admin.config, ignore)), files=(*_files(admin.config),))


def list_backups(
    source: str, config: ClusterConfig | None, cluster_id: str = "", show: Callable[[str], None] = ignore
) -> RestorePoints:
    """List what a restore finds in a source, or without one. `cluster_id` limits that to one line."""
    from connserver.admin.backup.sources import Sources, own_sources
    from connserver.admin.host.checks.stored_state import stored_cluster_id

    if source or config is None:
        return _list(Sources([source], config, show), cluster_id)
    with acting_as(Locations(config).owner):  # that account can edit rclone's configuration
        points = _list(Sources(own_sources(config), config, show), cluster_id, stored_cluster_id(config))
    return replace(points, files=(*_files(config),))


def _files(config: ClusterConfig) -> Iterator[BackupFile]:
    """Yield the backups in the audit log that still exist, newest first."""
    entries: dict[str, dict[str, Any]] = {}
    # `Locations.log_dir` would create the folder, which commands take as a sign that game data exists.
    for log in (config.local.state_dir / config.cluster.name).glob("log/operators.log"):
        lines: Iterator[dict[str, Any]] = search_log(log, "operation", "backup")
        for entry in lines:
            if not entry["error"]:
                entries.setdefault(entry["arguments"]["file"], entry)
    for file, entry in entries.items():
        if not Path(file).is_absolute() or os.path.isdir(file):  # noqa: PTH112 - False without permission
            continue  # 0.9.0 has recorded what the operator typed
        try:
            size = Path(file).stat().st_size
        except PermissionError:
            size = None
        except OSError:
            continue
        yield BackupFile(file, datetime.fromisoformat(entry["time"]).timestamp(), size, entry["operator"])


def _list(listed: Sources, cluster_id: str = "", present_id: str = "") -> RestorePoints:
    catalog = listed.catalog
    default_line, _ = survey(catalog)
    needs_cluster_id = bool(catalog.fulls) and not default_line.head
    line, branches = survey(catalog, cluster_id, present_id)
    if cluster_id:
        catalog = line
    periods = [
        ListedPeriod(each.cluster_id, each.start, each.end, each.moments, each.resolution)
        for each in catalog.periods()
    ]
    locations = tuple(repository.location for repository in listed.listings)
    marks = _restorable_marks(catalog)
    return RestorePoints(
        locations[0], periods, marks, needs_cluster_id, branches, locations, tuple(listed.problems)
    )


def select_line(catalog: Catalog, cluster_id: str, present_id: str = "") -> Catalog:
    """Select the line of `--cluster-id`, or of the machine's data, or the only one. Raises ClusterError."""
    if cluster_id and cluster_id[:ID_CHARS] not in catalog.cluster_ids:
        raise ClusterError(
            f"{catalog.location} has no game data with the ID {cluster_id}; see `cs-cluster backup list`"
        )
    return catalog.of_game(cluster_id or present_id)


def survey(
    catalog: Catalog, cluster_id: str = "", present_id: str = ""
) -> tuple[Catalog, tuple[Branch, ...]]:
    """Return the line that a restore would select and its branches, or everything if it would refuse."""
    try:
        line = select_line(catalog, cluster_id, present_id)
    except ClusterError:
        if cluster_id:
            raise
        return catalog, find_branches(catalog, catalog.of_game(catalog.moments[-1].cluster_id))
    return line, find_branches(catalog, line)


def _restorable_marks(catalog: Catalog) -> list[ListedMark]:
    games = {cluster_id: catalog.of_game(cluster_id) for cluster_id in catalog.cluster_ids}
    marks = []
    for mark in catalog.marks:
        try:
            moment = games[mark.cluster_id].moment_at(mark.time)
        except KeyError, ClusterError:
            continue  # its backups have expired
        marks.append(
            ListedMark(mark_name(mark), mark.label, mark.cluster_id, mark.time, moment.time, mark.code)
        )
    return marks
