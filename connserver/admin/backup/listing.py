"""Lists what can be restored. Times are Unix seconds."""

from __future__ import annotations

from typing import TYPE_CHECKING

from connserver.admin.backup.names import ID_CHARS
from connserver.admin.backup.targets import mark_name
from connserver.admin.client import Admin
from connserver.admin.operations import Effect, operation
from connserver.admin.roles import VIEWER
from connserver.cluster.admin_api.base import AdminRecord
from connserver.errors import ClusterError

if TYPE_CHECKING:
    from connserver.admin.backup.catalog import Catalog
    from connserver.config import ClusterConfig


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


class RestorePoints(AdminRecord):
    """Periods and marks, oldest first. With `needs_cluster_id`, they belong to unrelated game data."""

    location: str
    periods: list[ListedPeriod]
    marks: list[ListedMark]
    needs_cluster_id: bool


@operation("backup.list", VIEWER, Effect.READS)
def list_local_backups(admin: Admin) -> RestorePoints:
    """List this machine's scheduled backups. The console's users cannot name another source."""
    return list_backups("", admin.config)


def list_backups(source: str, config: ClusterConfig | None, cluster_id: str = "") -> RestorePoints:
    """List the backups in a source of `open_repository`, or only those of some game data."""
    from connserver.admin.backup.repository import open_repository

    repository = open_repository(source, config)
    catalog = repository.catalog(config.cluster.name if config else "")
    needs_cluster_id = _is_mixed(catalog)
    catalog = narrow_to(catalog, cluster_id)
    periods = [
        ListedPeriod(each.cluster_id, each.start, each.end, each.moments, each.resolution)
        for each in catalog.periods()
    ]
    return RestorePoints(repository.location, periods, _restorable_marks(catalog), needs_cluster_id)


def narrow_to(catalog: Catalog, cluster_id: str) -> Catalog:
    """Apply `--cluster-id`, if it is given. A typing error must not select only the replaced game data."""
    if not cluster_id:
        return catalog
    if cluster_id[:ID_CHARS] not in catalog.cluster_ids:
        raise ClusterError(
            f"{catalog.location} has no game data with the ID {cluster_id}; see `cs-cluster backup list`"
        )
    return catalog.of_game(cluster_id)


def _is_mixed(catalog: Catalog) -> bool:
    try:
        catalog.of_game()
    except ClusterError:
        return len(catalog.cluster_ids) > 1
    return False


def _restorable_marks(catalog: Catalog) -> list[ListedMark]:
    games = {cluster_id: catalog.of_game(cluster_id) for cluster_id in catalog.cluster_ids}
    marks = []
    for mark in catalog.marks:
        try:
            moment = games[mark.cluster_id].moment_at(mark.time)
        except (KeyError, ClusterError):
            continue  # its backups have expired
        marks.append(
            ListedMark(mark_name(mark), mark.label, mark.cluster_id, mark.time, moment.time, mark.code)
        )
    return marks
