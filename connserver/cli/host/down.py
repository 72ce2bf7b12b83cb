"""`cs-cluster down`: stops the supervisor of this host, and waits for its exit."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

import click

from connserver.admin.log_files import LogFile, parse
from connserver.cli.find import load
from connserver.cli.output import echo, json_option, print_json
from connserver.errors import ClusterError
from connserver.supervisor.plan import group_of_worker

if TYPE_CHECKING:
    import psutil

STOP_S: Final = 45.0
"""Processes stop in four steps of at most ten seconds; and some reserve."""
POLL_INTERVAL_S: Final = 0.05


@click.command("down")
@click.argument("file", type=click.Path(dir_okay=False), required=False)
@json_option
@click.pass_context
def down_command(context: click.Context, file: str | None, as_json: bool) -> None:
    """Shut down this host's processes gracefully: gateways, workers, gossip processes, then PostgreSQL.

    Other hosts in the cluster keep running. The command also succeeds if nothing is running. It warns if the
    latest changes did not reach PostgreSQL.

    \b
    Examples:
      cs-cluster down
      cs-cluster down cluster.toml
    """
    from connserver.config import Locations
    from connserver.storage.lock import LOCK_FILE, holder, is_locked

    config = load(context, file)
    locations, name = Locations(config), config.cluster.name
    lock = locations.cluster_dir / LOCK_FILE
    stopped = is_locked(lock)
    workers = [LogFile(path, 0) for path in locations.log_dir.glob("w-*.log")]
    if stopped:
        stop(holder(lock))
    missing = not_archived(workers)
    if as_json:
        more = {"not_archived": sorted(missing)} if missing else {}
        print_json({"cluster": name, "stopped": stopped, **more})
        return
    echo(f"{name} has stopped." if stopped else f"{name} does not run on this host.")
    if missing:
        why = "; ".join(dict.fromkeys(filter(None, missing.values())))
        echo(
            f"Warning: PostgreSQL lacks the last changes of groups {', '.join(map(str, sorted(missing)))}"
            f"{f' ({why})' if why else ''}. The logs of the nodes have them, and write them there after the "
            "next start. Do not move the world or delete state folders before.",
            err=True,
        )


def not_archived(workers: Iterable[LogFile]) -> dict[int, str]:
    """The groups whose workers have reported since then that PostgreSQL lacks something, and why."""
    found = {}
    for file in workers:
        for line in file.read():
            if "archive.incomplete" in line.text:
                found[group_of_worker(file.path.stem)] = str(parse(line.text).get("error", ""))
    return found


def stop(supervisor: psutil.Process) -> None:
    """Send SIGTERM to the supervisor and wait for its exit, which is shortly after it releases the lock."""
    os.kill(supervisor.pid, signal.SIGTERM)
    until = time.monotonic() + STOP_S
    while time.monotonic() < until:
        if has_ended(supervisor):
            return
        time.sleep(POLL_INTERVAL_S)
    raise ClusterError(
        f"the supervisor (pid {supervisor.pid}) has not stopped within {STOP_S:g} s; "
        f"`kill -9 {supervisor.pid}` kills it and all of its processes"
    )


def has_ended(process: psutil.Process) -> bool:
    """Whether the process has exited; a zombie has."""
    import psutil

    try:
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True
