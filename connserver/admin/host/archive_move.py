"""Moves the archive from the embedded PostgreSQL to a server that all machines can reach, while players play.

After the copy (`connserver.storage.relocation`), the nodes switch to the new database in a rolling restart.
The DSN is always kept in a file: unlike `dsn`, `dsn_file` is not part of the cluster's identity, so nodes
accept each other during the switch. The move outlives its command. If the machine fails, repeating the
command finishes it.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.host.archive_refill import prepare_database, wait_until_refilled
from connserver.admin.host.checks.prerequisites import storage_problem
from connserver.admin.host.database import is_shared, require_database
from connserver.admin.host.last_copy import QUERY_TIMEOUT_S
from connserver.admin.host.secret_access import require_access
from connserver.admin.host.settings import follow_change, plan_change, propose_change, read_snapshot
from connserver.admin.host.tasks import HostTask, follow_task, run_detached
from connserver.admin.operations import Effect, Progress, operation
from connserver.admin.output_files import save, write_errors
from connserver.admin.polling import attempts
from connserver.admin.roles import OPERATOR
from connserver.cluster.admin_api.recovery import GroupArchive, InspectReplica, Pending
from connserver.cluster.admin_api.topology import ReplaceArchive
from connserver.cluster.messages import OperationRecord
from connserver.config import ClusterConfig
from connserver.config.editing import with_values
from connserver.config.shared import shared_text, with_shared
from connserver.errors import ClusterError, StorageError
from connserver.storage.connection import Bounds, connect, describe_dsn
from connserver.storage.embedded import embedded_dsn
from connserver.storage.relocation import relocate
from connserver.storage.replacement import external_dsn
from connserver.supervisor.interface.settings import read_settings, with_dsn
from connserver.supervisor.interface.task_file import running_task
from connserver.util.files import replace_file
from connserver.util.text_file import decode_text, encode_like

KIND: Final = "relocate"
COPYING: Final = "copying it to the new database"
REFILL: Final = "refill"
DSN_FILE: Final = "database.secret"
"""Beside cluster.toml."""


def has_moved_to(admin: Admin, dsn: str) -> bool:
    """Whether all nodes of this host use the database `dsn`. Raises ClusterError if they do not run."""
    read_snapshot(admin)
    running = read_settings(admin.locations.cluster_dir).values()
    return all(external_dsn(with_dsn(config)) == dsn for config in running)


def is_embedded(admin: Admin) -> bool:
    """Whether any node of this host still uses the embedded PostgreSQL."""
    running = read_settings(admin.locations.cluster_dir).values()
    return not all(external_dsn(config) or config.storage.dsn_file for config in running)


def is_down(admin: Admin) -> bool:
    """Whether this machine cannot use the database, or a node has reported that it cannot."""
    if is_embedded(admin):
        return not _accepts(embedded_dsn(admin.locations.storage_dir))
    return read_snapshot(admin).status.storage.state == "down" or not _accepts(external_dsn(admin.config))


def is_lost(admin: Admin) -> bool:
    """Whether no node can use the database, so that the workers must refill the new one."""
    if not is_down(admin):
        return False
    if is_embedded(admin) and not is_shared(admin.config):
        return True  # no other machine uses it
    return not _is_reached(admin)


def awaits_history(admin: Admin) -> bool:
    """Whether a former holder may still hand over its history, which a move gives up."""
    database = read_snapshot(admin).status.database
    return database is not None and database.is_history_awaited


def _is_reached(admin: Admin) -> bool:
    """Whether any node can read the archive now. Reports are too old, and this machine may be cut off."""
    groups = read_snapshot(admin).status.groups
    waiting = {each.node: group.id for group in groups for each in group.members if each.head is not None}
    for _ in attempts(admin.clock, QUERY_TIMEOUT_S):
        for node in [*waiting]:
            group = waiting.pop(node)
            with suppress(ClusterError):
                match admin.call(InspectReplica(group=group, node=node)).archive:
                    case GroupArchive(is_foreign=False):
                        return True
                    case Pending():
                        waiting[node] = group
        if not waiting:
            break
    return False


def _accepts(dsn: str) -> bool:
    try:
        connect(dsn, "move", Bounds()).close()
    except StorageError:
        return False
    return True


def check_move(admin: Admin, dsn: str, *, refills: bool = False) -> str:
    """Raise ConnServerError if the archive cannot move to `dsn`. Returns a description of that database."""
    running = [*read_settings(admin.locations.cluster_dir).values()]
    if running[0].local.open_login:
        raise ClusterError("`cs-cluster dev` runs this cluster; start it with `cs-cluster up` instead")
    read_snapshot(admin)  # raises an error unless this host's nodes answer
    was_embedded = is_embedded(admin)
    if not was_embedded and not refills:
        raise ClusterError(
            "this cluster does not use the embedded PostgreSQL, and its database works for at least one "
            "node. To move between other servers, use PostgreSQL's replication, or `cs-cluster backup` and "
            "`up --from`. To give up a database that is beyond repair, stop its server first"
        )
    if was_embedded and admin.config.local.secrets.dsn_file is not None:
        raise ClusterError(
            "local.toml or CS_DSN_FILE names a DSN file, which would override the move; remove that"
        )
    require_database(dsn, "move", admin.locations.owner)
    if fault := storage_problem(admin.config, dsn).fault:
        raise ClusterError(fault)
    if was_embedded:
        with write_errors(admin.config.file):  # after the copy, it would be too late to find out
            admin.config.file.open("r+b").close()
    return describe_dsn(dsn)


@operation("storage.move", OPERATOR, Effect.DISRUPTS, in_console=False)
def move_archive(
    admin: Admin, *, dsn: str, dsn_file: Path | None, progress: Progress, refills: bool = False
) -> None:
    """Move the archive to a `dsn` that `check_move` has accepted. `dsn_file` has it, if given.

    With `refills`, the embedded PostgreSQL is lost, so nothing is copied.
    """
    if dsn_file is None:
        dsn_file = admin.config.file.with_name(DSN_FILE)
        if admin.config.storage.dsn_file == dsn_file and admin.config.storage.dsn != dsn:
            raise ClusterError(
                f"the archive is moving to {describe_dsn(admin.config.storage.dsn)}; name that database"
            )
        with write_errors(dsn_file):
            replace_file(dsn_file, f"{dsn}\n", owner=admin.locations.owner)
    require_access([dsn_file], admin.locations.owner)
    first = OperationRecord(KIND, "archive", 1, 2, COPYING)
    arguments = [str(dsn_file.absolute())]
    if refills:
        arguments.append(REFILL)
    run_detached(admin, first, move_task, arguments, progress=progress)


def follow_running_move(admin: Admin, progress: Progress) -> bool:
    """Wait for a move that an earlier command has started. Returns whether there was one."""
    task = running_task(admin.locations.cluster_dir)
    if task is None or task.kind != KIND:
        return False
    follow_task(admin.locations.cluster_dir, progress, admin.clock)
    return True


def move_task(admin: Admin, task: HostTask, arguments: Sequence[str]) -> None:
    """Copy the archive and switch to it, in a detached task. The arguments: the DSN file, and any REFILL."""

    def show(progress: str) -> None:
        task.step(1, f"{COPYING}: {progress}")
        task.show(progress)

    dsn_file = Path(arguments[0])
    storage_dir = admin.locations.storage_dir
    dsn = with_dsn(_with_file(admin.config, dsn_file)).storage.dsn
    if REFILL in arguments:
        prepare_database(admin, dsn)
    else:
        task.say("Copying the archive. Players keep playing, and their changes wait in the replicated log.")
        relocate(embedded_dsn(storage_dir), dsn, read_snapshot(admin).status.level, show)
        task.show("")
        task.say("The copy is complete.")
    if is_shared(admin.config):  # the other machines do not have the file
        holder = read_snapshot(admin).status.storage.node
        admin.call(ReplaceArchive(dsn=dsn))
        wait_until_refilled(admin, dsn, task)
        task.say(
            f"The archive has moved. On {holder}, delete {storage_dir}, which has the old copy of all data."
        )
        return
    _write_setting(admin.config.file, dsn_file)
    task.say(f"{admin.config.file.name} now reads the DSN from {dsn_file}.")
    task.step(2, "restarting the nodes with the new database")
    before = read_snapshot(admin)
    running = read_settings(admin.locations.cluster_dir)
    first = next(iter(running.values()))
    config = _with_file(with_shared(first, before.settings.text or shared_text(first)), dsn_file)
    change = plan_change(config, running, before.settings)
    follow_change(admin, change, before, propose_change(admin, change, before), task.say)
    if REFILL in arguments:
        wait_until_refilled(admin, dsn, task)
    task.say(f"The archive has moved. Delete {storage_dir}, which still has the old copy of all data.")


def _with_file(config: ClusterConfig, dsn_file: Path) -> ClusterConfig:
    return replace(config, storage=replace(config.storage, dsn="", dsn_file=dsn_file))


def _write_setting(file: Path, dsn_file: Path) -> None:
    content = file.read_bytes()
    path = dsn_file.relative_to(file.parent) if dsn_file.is_relative_to(file.parent) else dsn_file
    text = with_values(decode_text(content), "storage", {"dsn": None, "dsn_file": path.as_posix()})
    save(file, encode_like(text, content))
