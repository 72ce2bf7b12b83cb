"""Computes the progress of a start from the table of processes. Pure functions.

A start always shows what it waits for, and ends if a process has failed that the others need.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from connserver.cluster.messages import ProcessRecord
from connserver.supervisor.plan import CONSOLE, FORK_SERVER, METRICS, STORAGE, group_of_worker

ROLES: Final = {
    FORK_SERVER: "program code",
    STORAGE: "PostgreSQL",
    "gossip": "gossip",
    "worker": "workers",
    "gateway": "gateways",
    METRICS: "metrics",
    CONSOLE: "console",
}
"""Names of the roles for people, in the order of starting."""
NEEDED: Final = frozenset({FORK_SERVER, STORAGE})
"""Roles without which no other process can start."""


@dataclass(frozen=True, slots=True)
class Progress:
    """The progress of a start. `steps` has a text for each role, `reached` one for each role that is ready,
    and `waits` what processes wait for or why they crashed."""

    steps: tuple[str, ...]
    reached: tuple[str, ...]
    waits: tuple[str, ...]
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
        return any(record.role in NEEDED for record in self.failed) or self.alone

    @property
    def reasons(self) -> str:
        """Why processes have failed; those with the same reason are listed together."""
        by_reason: dict[str, list[str]] = {}
        for record in self.failed:
            by_reason.setdefault(record.reason, []).append(record.name)
        return "; ".join(f"{', '.join(names)} {reason}" for reason, names in by_reason.items())

    @property
    def stuck(self) -> list[str]:
        """What to say about the silent processes if the start is slow."""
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
    """The progress that these records show."""
    steps, reached = [], []
    for role, title in ROLES.items():
        mine = [record for record in records if record.role == role]
        ready = sum(record.state == "ready" for record in mine)
        if mine:
            count = f" {ready}/{len(mine)}" if len(mine) > 1 else ""
            steps.append(f"{title}{count}" + (" ready" if ready == len(mine) else " …"))
        if mine and ready == len(mine):
            reached.append(f"{title} ready" + (f" ({ready})" if ready > 1 else ""))
    gossips = [record for record in records if record.role == "gossip"]
    # Without its gossip process, no other process of a node can start.
    cut_off = {record.node for record in gossips if record.state == "failed"}
    failed = tuple(record for record in records if record.state == "failed")
    return Progress(
        steps=tuple(steps),
        reached=tuple(reached),
        waits=tuple(
            f"{record.name}: {record.reason}"
            for record in records
            if record.reason and record.state in ("starting", "backoff")
        ),
        silent=tuple(row for row in records if row.state == "starting" and row.pid and not row.reason),
        failed=failed,
        ready=all(record.state in ("ready", "failed") or record.node in cut_off for record in records),
        alone=bool(gossips) and all(record.state == "failed" for record in gossips),
        unserved=_unserved(records),
    )


def _unserved(records: Sequence[ProcessRecord]) -> tuple[int, ...]:
    """The groups whose workers have all failed, if a gateway waits."""
    workers = [record for record in records if record.role == "worker"]
    gateways = [record for record in records if record.role == "gateway"]
    if not any(record.state == "starting" and record.reason for record in gateways):
        return ()
    groups = {group_of_worker(record.name) for record in workers}
    left = {group_of_worker(record.name) for record in workers if record.state != "failed"}
    return tuple(sorted(groups - left))


def shown_endpoint(record: ProcessRecord) -> str:
    """An endpoint for a table; of a unix socket only the file name."""
    is_file = record.endpoint.startswith(("pipe://", "ipc://"))
    return record.endpoint.rsplit("/", 1)[-1] if is_file else record.endpoint
