"""Computes the progress of a start from the supervisor's process table.

A start always shows what it is waiting for, and is abandoned if an essential process has failed.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from connserver.cluster.messages import ProcessRecord
from connserver.cluster.states import (
    BACKUP,
    CERTIFICATES,
    CONSOLE,
    FORK_SERVER,
    METRICS,
    NOTIFIER,
    PLUGINS_UNLOADABLE,
    SQL,
    STORAGE,
    group_of_worker,
)
from connserver.errors import DatabaseUnreachable
from connserver.runtime.memory_needs import OUT_OF_MEMORY
from connserver.runtime.process import LOADING

ROLES: Final = {
    FORK_SERVER: "program code",
    STORAGE: "PostgreSQL",
    "gossip": "gossip",
    "worker": "workers",
    "gateway": "gateways",
    METRICS: "metrics",
    SQL: "SQL views",
    CERTIFICATES: "certificates",
    BACKUP: "backups",
    NOTIFIER: "notifier",
    CONSOLE: "console",
}
"""The display name of each role, in start order."""
ESSENTIAL_ROLES: Final = frozenset({FORK_SERVER, STORAGE})
"""Roles without which no other process can start."""


@dataclass(frozen=True, slots=True)
class Progress:
    """The progress of a start. `steps` describes every role, `reached` the roles that are ready, and `waits`
    what processes are waiting for or why they crashed.
    """

    steps: tuple[str, ...]
    reached: tuple[str, ...]
    waits: tuple[str, ...]
    loading: tuple[str, ...]
    """The `waits` that report the progress of a large group's load."""
    silent: tuple[ProcessRecord, ...]
    """Processes that are running, but have reported neither that they are ready nor what they wait for."""
    failed: tuple[ProcessRecord, ...]
    ready: bool
    alone: bool
    """All gossip processes have failed."""
    unserved: tuple[int, ...]
    """Partition groups whose workers on this host have all failed. Gateways wait for them; only a worker on
    another host can help."""

    @property
    def hopeless(self) -> bool:
        """Whether the start cannot succeed."""
        return any(record.role in ESSENTIAL_ROLES for record in self.failed) or self.alone

    @property
    def reasons(self) -> str:
        """Why processes have failed; those with the same reason are listed together."""
        by_reason: dict[str, list[str]] = {}
        for record in self.failed:
            by_reason.setdefault(record.reason, []).append(record.name)
        return "; ".join(f"{', '.join(names)} {reason}" for reason, names in by_reason.items())

    @property
    def stuck(self) -> list[str]:
        """A line about the silent processes, to show if the start is slow."""
        if not self.silent:
            return []
        line = f"still starting: {', '.join(record.name for record in self.silent)}"
        if any(record.role == "worker" for record in self.silent):
            line += "; a worker first imports the plugins, so check their top-level code for a loop"
        return [line]

    @property
    def nothing_left(self) -> bool:
        """Whether no process runs and none will start."""
        return any(record.role == FORK_SERVER for record in self.failed)


def progress(records: Sequence[ProcessRecord]) -> Progress:
    """Summarize a process table."""
    steps = []
    reached = []
    for role, title in ROLES.items():
        processes = [record for record in records if record.role == role]
        ready = sum(record.state == "ready" for record in processes)
        if processes:
            count = f" {ready}/{len(processes)}" if len(processes) > 1 else ""
            steps.append(f"{title}{count}" + (" ready" if ready == len(processes) else " …"))
        if processes and ready == len(processes):
            reached.append(f"{title} ready" + (f" ({ready})" if ready > 1 else ""))
    gossips = [record for record in records if record.role == "gossip"]
    # Without its gossip process, no other process of a node can start.
    cut_off = {record.node for record in gossips if record.state == "failed"}
    failed = tuple(record for record in records if record.state == "failed")
    return Progress(
        steps=tuple(steps),
        reached=tuple(reached),
        waits=tuple(
            f"{record.name}: {_headline(record)}"
            for record in records
            if record.reason and (record.state == "starting" or record.state == "backoff")
        ),
        loading=tuple(f"{row.name}: {row.reason}" for row in records if row.reason_code == LOADING),
        silent=tuple(row for row in records if row.state == "starting" and row.pid and not row.reason),
        failed=failed,
        ready=all(
            (record.state == "ready" or record.state == "failed") or record.node in cut_off
            for record in records
            if record.reason_code != DatabaseUnreachable.code  # if the workers need it, they are not ready
        ),
        alone=bool(gossips) and all(record.state == "failed" for record in gossips),
        unserved=_unserved(records),
    )


def _headline(record: ProcessRecord) -> str:
    """A list of edits is cut off here; the start's blockers have all of it."""
    return record.reason.partition("\n")[0] if record.reason_code == PLUGINS_UNLOADABLE else record.reason


def _unserved(records: Sequence[ProcessRecord]) -> tuple[int, ...]:
    """Return the groups whose workers have all failed, if a gateway is waiting."""
    workers = [record for record in records if record.role == "worker"]
    gateways = [record for record in records if record.role == "gateway"]
    if not any(record.state == "starting" and record.reason for record in gateways):
        return ()
    groups = {group_of_worker(record.name) for record in workers}
    # A worker that lacks memory is retried. After an abandoned start, systemd would reload it in a loop.
    viable = {
        group_of_worker(record.name)
        for record in workers
        if record.state != "failed" or record.reason_code == OUT_OF_MEMORY
    }
    return tuple(sorted(groups - viable))


def shown_endpoint(record: ProcessRecord) -> str:
    """Return a process's endpoint for display. A Unix socket is shortened to its file name."""
    is_file = record.endpoint.startswith(("pipe://", "ipc://"))
    return record.endpoint.rsplit("/", 1)[-1] if is_file else record.endpoint
