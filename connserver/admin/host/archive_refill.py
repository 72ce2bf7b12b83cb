"""Replaces a lost database with an empty one, which the workers refill from memory. No node restarts."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.following import call_across_restart
from connserver.admin.host.checks.stored_state import stored_cluster_id
from connserver.admin.operations import Effect, Progress, operation
from connserver.admin.polling import Waiting, follow
from connserver.admin.roles import OPERATOR
from connserver.cluster.admin_api.status import GetStatus, Status
from connserver.cluster.admin_api.topology import ReplaceArchive
from connserver.errors import ClusterError
from connserver.storage.connection import Bounds, connect, describe_dsn, storage_errors
from connserver.storage.ownership import read_owner
from connserver.storage.replacement import stored_replacement
from connserver.storage.schema import ensure_schema
from connserver.storage.tables import own_tables
from connserver.util.files import replace_file

POLL_INTERVAL_S: Final = 0.5
FAILURE_TIMEOUT_S: Final = 60.0
"""How long a group may be unserved, or fail to reach the database. The refill itself has no time limit."""


@operation("storage.replace", OPERATOR, Effect.DISRUPTS, in_console=False)
def replace_archive(admin: Admin, *, dsn: str) -> None:
    """Make all nodes use the database `dsn`, including those that are down now."""
    prepare_database(admin, dsn)
    admin.call(ReplaceArchive(dsn=dsn))


def finish_replacement(admin: Admin, dsn: str, progress: Progress) -> None:
    """Wait until the database is complete, and update this host's DSN file."""
    wait_until_refilled(admin, dsn, progress)
    storage = admin.config.storage
    if storage.dsn != dsn:
        with suppress(OSError):  # it may be mounted read-only
            if storage.dsn_file is not None and not storage.dsn_file.is_symlink():
                replace_file(storage.dsn_file, f"{dsn}\n", owner=admin.locations.owner)
                progress.say(f"Wrote the DSN to {storage.dsn_file}.")
        progress.say("On each machine, `cs-cluster check` names any file that still has the old DSN.")


def prepare_database(admin: Admin, dsn: str) -> None:
    """Create the tables. The database must be empty, or have a copy of this cluster's archive."""
    cluster = admin.config.cluster
    own_id = stored_cluster_id(admin.config)
    with connect(dsn, "move", Bounds()) as connection, storage_errors(dsn):
        owner = read_owner(connection, dsn, own_id) if own_tables(connection) else None
    if owner is not None:
        is_used = bool(owner.cluster_id or owner.last_write)
        if is_used and owner.cluster_id != own_id:
            raise ClusterError(
                f"PostgreSQL ({describe_dsn(dsn)}) has other game data; move the archive to an empty database"
            )
    ensure_schema(dsn, cluster.name, cluster.partition_groups, level=admin.call(GetStatus()).level)


def missing_groups(status: Status, dsn: str) -> list[int]:
    """List the groups of which the database lacks ops that their logs count as archived."""
    with connect(dsn, "check", Bounds()) as connection, storage_errors(dsn):
        stored = {
            row[0]: row[1] for row in connection.execute("SELECT group_id, archived_op FROM partition_groups")
        }
    missing = []
    for group in status.groups:
        reported_ops = [replica.archived for replica in group.members if replica.archived]
        if stored.get(group.id, 0) < min(reported_ops, default=0):
            missing.append(group.id)
    return missing


def wait_until_refilled(admin: Admin, dsn: str, progress: Progress) -> None:
    """Wait until the database has every group. Raises ClusterError if one cannot be written."""

    def observe() -> Iterator[Waiting]:
        while True:
            status = call_across_restart(admin, GetStatus())
            missing = missing_groups(status, dsn)
            if not missing:
                return
            _require_current(admin, dsn)
            total = len(status.groups)
            progress.show(f"refilling the database: {total - len(missing)} of {total} groups are done")
            group = status.groups[missing[0]]
            if group.state == "unavailable":
                yield Waiting(f"group {group.id} is not served", FAILURE_TIMEOUT_S)
            elif status.storage.state == "down":
                yield Waiting("some groups cannot write to it yet", FAILURE_TIMEOUT_S, missing)
            else:
                yield Waiting()

    stalled = follow(admin.clock, observe(), POLL_INTERVAL_S)
    progress.show("")
    if stalled:
        raise ClusterError(
            f"the new database is not complete, because {stalled.reason}; see `cs-cluster status`. The "
            "refill continues automatically once that is fixed"
        )
    _require_current(admin, dsn)


def _require_current(admin: Admin, dsn: str) -> None:
    if (chosen := stored_replacement(admin.config).dsn) not in ("", dsn):
        raise ClusterError(
            f"another `storage move` has chosen {describe_dsn(chosen)}, which all nodes now use; see "
            "`cs-cluster status`"
        )
