"""Operations that read the logs of this host's processes."""

from __future__ import annotations

import heapq
import time
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, Limit, Name, operation
from connserver.admin.polling import attempts
from connserver.admin.roles import VIEWER
from connserver.cluster.admin_api.base import AdminRecord
from connserver.errors import ClusterError
from connserver.runtime.log_files import Line, LogFields, LogFile, parse

POLL_INTERVAL_S: Final = 0.1


class LogLines(AdminRecord):
    """Log lines in chronological order."""

    lines: list[LogFields]


@operation("logs", VIEWER, Effect.READS)
def read_logs(admin: Admin, process: Name | None = None, lines: Limit = 100) -> LogLines:
    """Return the last lines of one process, or of all."""
    latest = tail(admin.locations.log_dir, [process] if process else [], lines, follow=False)
    return LogLines([{"time": line.time, **parse(line.text), "process": line.process} for line in latest])


def tail(folder: Path, processes: Collection[str], count: int, *, follow: bool) -> Iterator[Line]:
    """Yield the last `count` lines of these processes, or of all. With `follow`, go on to yield new lines."""
    files = {path: LogFile(path) for path in _log_paths(folder, processes)}
    existing = list(heapq.merge(*[file.last(count) for file in files.values()]))
    yield from existing[max(0, len(existing) - count) :]
    if not follow:
        return
    for _ in attempts(time, every_s=POLL_INTERVAL_S):
        for path in _log_paths(folder, processes) - files.keys():  # processes that have started since
            files[path] = LogFile(path, from_start=True)
        yield from heapq.merge(*[file.read() for file in files.values()])


def _log_paths(folder: Path, processes: Collection[str]) -> set[Path]:
    paths = {path.stem: path for path in sorted(folder.glob("*.log"))}
    if not paths:
        raise ClusterError(f"there are no logs in {folder}: the cluster has not run on this host yet")
    if unknown := [name for name in processes if name not in paths]:
        raise ClusterError(
            f"there is no log of {', '.join(unknown)} in {folder}; the processes are {', '.join(paths)}"
        )
    return {paths[name] for name in processes or paths}
