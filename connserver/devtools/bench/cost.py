"""The CPU time of the cluster's processes on this machine."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import psutil

from connserver.cluster.admin_api.status import ProcessSummary
from connserver.system import is_local_process

KINDS: Final = ("gateway", "worker", "gossip", "storage")
"""The process roles whose CPU time is attributed to messages."""


class ServerProcesses:
    """The processes in `pids`, which maps each to its role, including PostgreSQL's child processes."""

    def __init__(self, pids: Mapping[int, str]) -> None:
        self._processes: dict[psutil.Process, str] = {}
        self._seconds: dict[psutil.Process, float] = {}
        for pid, kind in pids.items():
            try:
                root = psutil.Process(pid)
                children = root.children(recursive=True) if kind == "storage" else []
            except psutil.Error:
                continue
            self._processes |= dict.fromkeys([root, *children], kind)

    def __bool__(self) -> bool:
        return bool(self._processes)

    @property
    def pids(self) -> list[int]:
        """The processes that were found."""
        return [process.pid for process in self._processes]

    def seconds(self) -> dict[str, float]:
        """Return the cumulative CPU time by role. A process that has exited keeps its last value."""
        total = dict.fromkeys(self._processes.values(), 0.0)
        for process, kind in self._processes.items():
            try:
                times = process.cpu_times()
                self._seconds[process] = times.user + times.system
            except psutil.Error:
                pass
            total[kind] += self._seconds.get(process, 0.0)
        return total


def of_cluster(rows: Iterable[ProcessSummary]) -> ServerProcesses:
    """Return a cluster's processes, or an empty set if any of them runs on another machine."""
    pids = {}
    for row in rows:
        if row.pid and row.role in KINDS:
            if not is_local_process(row.name, row.pid):
                return ServerProcesses({})
            pids[row.pid] = row.role
    return ServerProcesses(pids)
