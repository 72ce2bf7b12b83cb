"""Shuts down the supervisor of this host, and with it all of its processes."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

lazy import psutil

from connserver import system
from connserver.admin.client import Admin
from connserver.admin.host.last_copy import protect_last_copies
from connserver.admin.host.tasks import cancel_task
from connserver.admin.operations import Effect, ignore, operation
from connserver.admin.polling import Clock, until
from connserver.admin.restore.journal import is_restoring, refuse_during_restore
from connserver.admin.roles import OPERATOR
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.states import BACKUP, group_of_worker
from connserver.errors import ClusterError
from connserver.runtime.log_files import LogFile, parse
from connserver.storage.lock import LOCK_FILE, holder, is_locked
from connserver.supervisor.interface.task_file import running_task

SHUTDOWN_TIMEOUT_S: Final = 55.0
"""Processes stop in five stages of at most ten seconds each; the rest is a margin."""
POLL_INTERVAL_S: Final = 0.05


class Shutdown(AdminRecord, omit_defaults=True):
    """The outcome of `down`. `stopped` is False if the cluster was not running on this host."""

    cluster: str
    stopped: bool
    not_archived: tuple[int, ...] = ()
    """The groups whose last changes did not reach PostgreSQL."""
    archive_errors: tuple[str, ...] = ()
    not_backed_up: str = ""
    """Why the last changes are in no backup, or not at the remote."""


@operation("down", OPERATOR, Effect.DISRUPTS, in_console=False)
def stop_host(admin: Admin, allow_harm: bool = False, *, say: Callable[[str], None] = ignore) -> Shutdown:
    """Shut down this host's processes, if they are running. An upgrade of this host ends first.

    Without `allow_harm`, refuses to end the last complete copy of a group.
    """
    folder = admin.locations.cluster_dir
    lock = folder / LOCK_FILE
    if is_restoring(admin.config):  # it would start the processes again
        refuse_during_restore(admin.config)
    if not allow_harm and is_locked(lock):
        protect_last_copies(admin, say=say)
    # Opened at their current end, so that only this shutdown's lines are read.
    worker_logs = [LogFile(path) for path in admin.locations.log_dir.glob("w-*.log")]
    backup_logs = [LogFile(path) for path in admin.locations.log_dir.glob(f"{BACKUP}.log")]
    is_upgrading = (task := running_task(folder)) is not None and task.kind == "upgrade"
    if is_upgrading:  # it would start the processes again
        cancel_task(folder, SHUTDOWN_TIMEOUT_S, admin.clock)
    if is_running := is_locked(lock):
        stop_supervisor(holder(lock), admin.clock)
    errors = _archive_errors(worker_logs)
    return Shutdown(
        cluster=admin.config.cluster.name,
        stopped=is_running or is_upgrading,
        not_archived=tuple(sorted(errors)),
        archive_errors=tuple(dict.fromkeys(filter(None, errors.values()))),
        not_backed_up=_backup_error(backup_logs),
    )


def _archive_errors(worker_logs: Iterable[LogFile]) -> dict[int, str]:
    """Return the groups whose workers have logged an incomplete archive, each with its error or ""."""
    errors = {}
    for file in worker_logs:
        for fields in _events(file, "archive.incomplete"):
            errors[group_of_worker(file.path.stem)] = str(fields.get("error", ""))
    return errors


def _backup_error(backup_logs: Iterable[LogFile]) -> str:
    events = (fields for file in backup_logs for fields in _events(file, "backup.incomplete"))
    return next((str(fields.get("reason", "")) for fields in events), "")


def _events(file: LogFile, event: str) -> Iterator[Mapping[str, object]]:
    lines = (parse(line.text) for line in file.read())
    return (fields for fields in lines if fields.get("event") == event)


def stop_supervisor(supervisor: psutil.Process, clock: Clock = time) -> None:
    """Ask the supervisor to stop and wait for its exit, which is shortly after it releases the lock."""
    try:
        system.request_stop(supervisor.pid)
    except ProcessLookupError:
        return
    except PermissionError:
        raise ClusterError(
            f"the supervisor (pid {supervisor.pid}) belongs to another account; run this command as that user"
        ) from None
    if until(clock, lambda: has_exited(supervisor), SHUTDOWN_TIMEOUT_S, POLL_INTERVAL_S):
        return
    raise ClusterError(
        f"the supervisor (pid {supervisor.pid}) has not stopped within {SHUTDOWN_TIMEOUT_S:g} s; "
        f"`{system.KILL_COMMAND} {supervisor.pid}` kills it and all of its processes"
    )


def has_exited(process: psutil.Process) -> bool:
    """Whether the process has exited. A zombie counts as exited."""
    try:
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True
