"""Operations that read the logs of this host's processes."""

from __future__ import annotations

import heapq
import time
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Final, TypeAlias

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, Limit, Name, operation
from connserver.admin.roles import VIEWER
from connserver.cluster.admin_api.base import AdminRecord
from connserver.errors import ClusterError
from connserver.runtime.log_files import TAIL_BYTES, Line, LogFile, lines, parse

POLL_INTERVAL_S: Final = 0.1
INCIDENT_EVENT: Final = "plugin.incident"
BYTES_PER_LINE: Final = 1_000
"""How much of a file is read for each requested line. Most lines are shorter."""

LogFields: TypeAlias = dict[str, object]
"""The fields of a log line, which depend on its event."""


class LogLines(AdminRecord):
    """Log lines in chronological order."""

    lines: list[LogFields]


class Incident(AdminRecord):
    """A failure of a plugin, without its traceback."""

    incident: str
    time: str
    process: str
    what: str


class Incidents(AdminRecord):
    """Incidents, newest first."""

    incidents: list[Incident]


@operation("logs", VIEWER, Effect.READS)
def read_logs(admin: Admin, process: Name | None = None, lines: Limit = 100) -> LogLines:
    """Return the last lines of one process, or of all."""
    files = _open_logs(admin.locations.log_dir, [process] if process else [], lines * BYTES_PER_LINE)
    latest = _read_merged(files.values())[-lines:]
    return LogLines([{"time": line.time, **parse(line.text), "process": line.process} for line in latest])


@operation("incident.list", VIEWER, Effect.READS)
def list_incidents(admin: Admin, limit: Limit = 100) -> Incidents:
    """Return the most recent incidents on this host."""
    incidents = [
        Incident(str(fields.get("incident", "")), line.time, line.process, str(fields.get("what", "")))
        for line, fields in _search(admin.locations.log_dir, "event", INCIDENT_EVENT)
    ]
    return Incidents(incidents[::-1][:limit])


@operation("logs.incident", VIEWER, Effect.READS)
def get_incident(admin: Admin, incident: Name) -> LogFields:
    """Return the first log line of an incident, with its traceback."""
    line, fields = incident_lines(admin.locations.log_dir, incident)[0]
    return {"traceback": "", **fields, "process": line.process}


def incident_lines(folder: Path, incident: str) -> list[tuple[Line, LogFields]]:
    """Return the log lines of an incident with their fields. Raises ClusterError if there are none."""
    matches = _search(folder, "incident", incident) if incident else []
    if not matches:
        raise ClusterError(
            f"incident {incident} is not in the logs of this host ({folder}); it may have happened on "
            "another host, or its line was deleted by log rotation"
        )
    return matches


def tail(folder: Path, processes: Collection[str], count: int, *, follow: bool) -> Iterator[Line]:
    """Yield the last `count` lines of these processes, or of all. With `follow`, go on to yield new lines."""
    files = _open_logs(folder, processes)
    existing = _read_merged(files.values())
    yield from existing[max(0, len(existing) - count) :]
    while follow:
        time.sleep(POLL_INTERVAL_S)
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


def _search(folder: Path, key: str, value: str) -> list[tuple[Line, LogFields]]:
    """Return the recent lines of all logs whose field `key` has this value, in chronological order.

    Only lines that contain the value are decoded, because the console calls this often.
    """
    candidates, needle = list[Line](), value.encode()
    for path in folder.glob("*.log"):
        with path.open("rb") as stream:
            stream.seek(max(0, path.stat().st_size - TAIL_BYTES))
            data = stream.read()
        position = data.find(needle)
        while position >= 0:
            end = data.find(b"\n", position)
            text = data[data.rfind(b"\n", 0, position) + 1 : end if end >= 0 else len(data)]
            candidates += lines(path.stem, [text.decode("utf-8", "replace")])
            position = data.find(needle, end) if end >= 0 else -1
    parsed = ((line, parse(line.text)) for line in sorted(candidates))
    return [(line, fields) for line, fields in parsed if str(fields.get(key, "")) == value]
