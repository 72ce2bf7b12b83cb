"""Reads plugin incidents from the logs of this host, for operators on other machines.

The logs are searched in a thread, because replication must not wait for the disk. The client repeats its
request until the result is ready.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Final, TypeAlias

from connserver.cluster.admin_api.incidents import IncidentLines, ReadIncidents
from connserver.errors import TRY_AGAIN, ClusterError, Retryable
from connserver.runtime.log_files import LogFields, read_incidents

MAX_SEARCHES: Final = 8
RESULT_LIFETIME_S: Final = 2.0
"""How long after its last request a search is kept, so that an abandoned result is not served later."""

IncidentHandler: TypeAlias = Callable[[ReadIncidents, float], IncidentLines]


def no_incidents(request: ReadIncidents, now: float) -> IncidentLines:
    """Answer for a node that has no log files, as in the simulator."""
    return IncidentLines([])


class IncidentReader:
    """The searches of the logs in `folder()`. The thread starts with the first search."""

    def __init__(self, folder: Callable[[], Path]) -> None:
        self._folder = folder
        self._thread = ThreadPoolExecutor(1, "incidents")
        self._searches: dict[tuple[str, int], tuple[Future[list[LogFields]], float]] = {}

    def read(self, request: ReadIncidents, now: float) -> IncidentLines:
        """Start a search, or return its result."""
        for key, (abandoned, asked_at) in list(self._searches.items()):
            if abandoned.done() and now - asked_at > RESULT_LIFETIME_S:
                del self._searches[key]
        key = request.incident, request.limit
        if key in self._searches:
            search, _ = self._searches.pop(key)
        elif len(self._searches) < MAX_SEARCHES:
            search = self._thread.submit(lambda: read_incidents(self._folder(), *key))
        else:
            raise Retryable(f"{MAX_SEARCHES} searches of the logs are running: {TRY_AGAIN}")
        if not search.done():
            self._searches[key] = search, now
            return IncidentLines(None)
        try:
            return IncidentLines(search.result())
        except OSError as error:
            raise ClusterError(f"cannot read the logs: {error}") from None
