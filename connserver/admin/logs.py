"""Operations that read the logs of this host's processes."""

from __future__ import annotations

import heapq
import time
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, Limit, Name, operation
from connserver.admin.polling import attempts
from connserver.admin.roles import VIEWER
from connserver.cluster.admin_api.base import AdminRecord
from connserver.errors import ClusterError
from connserver.runtime.log_files import TAIL_BYTES, Line, LogFields, LogFile, parse

POLL_INTERVAL_S: Final = 0.1
BYTES_PER_LINE: Final = 1_000
"""How much of a file is read for each requested line. Most lines are shorter."""


class LogLines(AdminRecord):
    """Log lines in chronological order."""

    lines: list[LogFields]


@operation("logs", VIEWER, Effect.READS)
def read_logs(admin: Admin, process: Name | None = None, lines: Limit = 100) -> LogLines:
    """Return the last lines of one process, or of all."""
    files = _open_logs(admin.locations.log_dir, [process] if process else [], lines * BYTES_PER_LINE)
    latest = _read_merged(files.values())[-lines:]
    return LogLines([{"time": line.time, **parse(line.text), "process": line.process} for line in latest])


def tail(folder: Path, processes: Collection[str], count: int, *, follow: bool) -> Iterator[Line]:
    """Yield the last `count` lines of these processes, or of all. With `follow`, go on to yield new lines."""
    files = _open_logs(folder, processes)
    existing = _read_merged(files.values())
    yield from existing[max(0, len(existing) - count) :]
    if not follow:
        return
    for _ in attempts(time, every_s=POLL_INTERVAL_S):
        files = _open_logs(folder, processes) | files  # processes may have started since
        yield from _read_merged(files.values())


def _open_logs(folder: Path, processes: Collection[str], tail_bytes: int = TAIL_BYTES) -> dict[str, LogFile]:
    paths = {path.stem: path for path in sorted(folder.glob("*.log"))}
    if not paths:
        raise ClusterError(f"there are no logs in {folder}: the cluster has not run on this host yet")
    if unknown := [name for name in processes if name not in paths]:
        raise ClusterError(
            f"there is no log of {', '.join(unknown)} in {folder}; the processes are {', '.join(paths)}"
        )
    return {name: LogFile(paths[name], tail_bytes) for name in processes or paths}


def _read_merged(files: Iterable[LogFile]) -> list[Line]:
    return list(heapq.merge(*[file.read() for file in files]))
