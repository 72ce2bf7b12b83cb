"""Reads and parses the log files of this host's processes."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any, Final, TypeAlias

from connserver import system

BLOCK_BYTES: Final = 1 << 17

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


def _texts(data: bytes) -> list[str]:
    """The complete lines in these bytes."""
    return data.decode("utf-8", "replace").replace("\r\n", "\n").split("\n")[:-1]


def _blocks_backwards(path: Path, end: int) -> Iterator[bytes]:
    """Yield a log's first `end` bytes and then its rotated file, in blocks that each begin with a line."""
    for file in (path, path.with_name(f"{path.name}.1")):
        with suppress(FileNotFoundError), open(file, "rb", opener=system.open_descriptor) as stream:
            position = end if file == path else stream.seek(0, os.SEEK_END)
            partial_line = b""
            while position:
                size = min(position, max(BLOCK_BYTES, len(partial_line)))
                position = stream.seek(position - size)
                data = stream.read(size) + partial_line
                start = (data.find(b"\n") + 1 or len(data)) if position else 0
                partial_line = data[:start]
                yield data[start:]


class LogFile:
    """The log of one process. `read` begins at its present end, and then continues where it has ended."""

    def __init__(self, path: Path, *, from_start: bool = False) -> None:
        self.path = path
        self._position = 0 if from_start else path.stat().st_size
        self._last_time = ""

    def last(self, count: int) -> list[Line]:
        """The last `count` lines before that end. Call it before `read`."""
        texts: list[str] = []
        for block in _blocks_backwards(self.path, self._position):
            if not texts:  # an incomplete last line is left to `read`
                self._position = max(0, self._position - len(block.rpartition(b"\n")[2]))
            texts[:0] = _texts(block)
            if len(texts) > count:
                break
        timed = self._with_times(texts)
        return timed[max(0, len(timed) - count) :]

    def read(self) -> list[Line]:
        """The complete lines since the last call."""
        if self.path.stat().st_size < self._position:
            self._position = 0  # the file was rotated
        with open(self.path, "rb", opener=system.open_descriptor) as stream:
            stream.seek(self._position)
            data = stream.read()
        self._position += data.rfind(b"\n") + 1
        return self._with_times(_texts(data))

    def _with_times(self, texts: list[str]) -> list[Line]:
        timed = list(lines(self.path.stem, texts, last=self._last_time))
        self._last_time = timed[-1].time if timed else self._last_time
        return timed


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


def search_log(path: Path, key: str, value: str) -> Iterator[LogFields]:
    """Yield the lines of a log and its rotated file whose field `key` has this value, newest first.

    Only lines in which the value follows the key are decoded, because the console calls this often.
    """
    needle = value.encode()
    keys = tuple(f"{key}{separator}".encode() for separator in ("=", '="', '":"', '": "'))
    for block in _blocks_backwards(path, path.stat().st_size):
        start = len(block)
        while (position := block.rfind(needle, 0, start)) >= 0:
            start = position
            if block.endswith(keys, 0, position):
                start = block.rfind(b"\n", 0, position) + 1
                end = block.find(b"\n", position)
                fields = parse(block[start : end if end >= 0 else None].decode("utf-8", "replace"))
                if str(fields.get(key, "")) == value:
                    yield {"time": "", **fields, "process": path.stem}
