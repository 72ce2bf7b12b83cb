"""Where the backup of a restore came from."""

from __future__ import annotations

from connserver.admin.backup.branches import Branch
from connserver.admin.backup.names import Ending
from connserver.cluster.admin_api.base import AdminRecord


class LaterUpdate(AdminRecord):
    """A mark after the restored moment."""

    time: float
    label: str
    code: str = ""


class Fetched(AdminRecord):
    """Where a backup came from. A single file has no `cluster_id`, and can lack `time`.

    `cluster_id` is that of the source's newest data, which a restore supersedes, whatever its moment.
    `endings` has that data and the branches that --cluster-id rejects. `domain` is the one that it served.
    """

    location: str
    time: float | None
    cluster_id: str = ""
    requested_time: float | None = None
    later_updates: tuple[LaterUpdate, ...] = ()
    branches: tuple[Branch, ...] = ()
    endings: tuple[Ending, ...] = ()
    domain: str = ""
