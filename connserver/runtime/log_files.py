"""Reads and parses the log files of this host's processes."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any, Final, TypeAlias

from connserver import system

TAIL_BYTES: Final = 4 << 20
"""The end of each file that is read at first."""

INCIDENT_EVENT: Final = "plugin.incident"
EXCEPTION_CHARS: Final = 200

LogFields: TypeAlias = dict[str, object]
"""The fields of a log line, which depend on its event."""

_PAIR = re.compile(r'([A-Za-z0-9_.-]+)=("(?:[^"\\]|\\.)*"|\S*)')
_EXCEPTION = re.compile(r"^  File .*\n(?>(?: .*\n)*)(\S.*)", re.MULTILINE)
"""Matches a frame of a traceback, and captures the first line after it that is not indented."""
TIME_PREFIX = re.compile(r'(?:time=|\{"time":")(\d{4}-\d\d-\d\dT[0-9:.]+Z)')


@dataclass(frozen=True, slots=True, order=True)
class Line:
    """A line of a log. A line without a time, as in a traceback, has that of the line before."""

    time: str
    process: str
    number: int
    text: str


def parse(text: str) -> dict[str, Any]:
    """The fields of a line in logfmt or JSON; any other line becomes a field `message`."""
    if text.startswith("{"):
        try:
            document = json.loads(text)
        except ValueError:
            return {"message": text}
        return document if isinstance(document, dict) else {"message": text}
    if not TIME_PREFIX.match(text):
        return {"message": text}
    return {key: _value(value) for key, value in _PAIR.findall(text)}


def _value(text: str) -> Any:
    if text.startswith('"') or re.fullmatch(r"-?\d+(\.\d+)?|true|false|null", text):
        try:
            return json.loads(text)
        except ValueError:
            return text
    return text


def lines(process: str, texts: Iterable[str], *, last: str = "") -> Iterator[Line]:
    """The lines of one file with their times; `last` is the time before the first."""
    for number, text in enumerate(texts):
        found = TIME_PREFIX.match(text)
        last = found[1] if found else last
        yield Line(last, process, number, text)


class LogFile:
    """The log of one process, from its last `tail_bytes` on. Each `read` continues where the last one has
    ended."""

    def __init__(self, path: Path, tail_bytes: int = TAIL_BYTES) -> None:
        self.path = path
        self._position = max(0, path.stat().st_size - tail_bytes)
        self._starts_mid_line = self._position > 0 and tail_bytes > 0
        self._last_time = ""

    def read(self) -> list[Line]:
        """The complete lines since the last call."""
        if self.path.stat().st_size < self._position:
            self._position = 0  # the file was rotated
        with open(self.path, "rb", opener=system.open_descriptor) as stream:
            stream.seek(self._position)
            data = stream.read()
        whole = data[: data.rfind(b"\n") + 1]
        self._position += len(whole)
        texts = whole.decode("utf-8", "replace").replace("\r\n", "\n").split("\n")[:-1]
        if self._starts_mid_line:
            texts, self._starts_mid_line = texts[1:], False
        found = list(lines(self.path.stem, texts, last=self._last_time))
        self._last_time = found[-1].time if found else self._last_time
        return found


def read_incidents(folder: Path, incident: str, limit: int) -> list[LogFields]:
    """Return the last `limit` lines of one incident, or else of all incidents without their tracebacks.

    The lines are in chronological order, and each has the name of its log file as `process`. In place of its
    traceback, a line has the first line of the `exception`.
    """
    key, value = ("incident", incident) if incident else ("event", INCIDENT_EVENT)
    matches = [line for path in folder.glob("*.log") for line in islice(search_log(path, key, value), limit)]
    matches.reverse()  # lines with the same time stay in their order
    matches.sort(key=lambda fields: str(fields["time"]))
    if not incident:
        for fields in matches:
            exceptions = _EXCEPTION.findall(str(fields.pop("traceback", "")))
            fields["exception"] = exceptions[-1][:EXCEPTION_CHARS] if exceptions else ""
    return matches[-limit:]


def search_log(path: Path, key: str, value: str, tail_bytes: int = TAIL_BYTES) -> Iterator[LogFields]:
    """Yield the recent lines whose field `key` has this value, newest first.

    Only lines that contain the value are decoded, because the console calls this often.
    """
    with open(path, "rb", opener=system.open_descriptor) as stream:
        stream.seek(max(0, path.stat().st_size - tail_bytes))
        data = stream.read()
    start = len(data)
    while (position := data.rfind(value.encode(), 0, start)) >= 0:
        start, end = data.rfind(b"\n", 0, position) + 1, data.find(b"\n", position)
        fields = parse(data[start : end if end >= 0 else len(data)].decode("utf-8", "replace"))
        if str(fields.get(key, "")) == value:
            yield {"time": "", **fields, "process": path.stem}
