"""Reads plugin output and errors from the workers' logs, for `cs-cluster dev`.

`parse_note` turns a log line into a `Note`. `RepeatThrottle` limits repeated notes on the terminal, and
`PageNotes` keeps the latest notes for the web page. `PluginOutput` follows the logs while the game runs.
"""

from __future__ import annotations

import asyncio
import json
import math
import re
import tomllib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass
from heapq import merge
from pathlib import Path
from typing import Any, Final

lazy from watchfiles import awatch

from connserver import system
from connserver.runtime.log_files import LogFile, parse
from connserver.system import why_unsupported
from connserver.util.text_file import decode_text

MIN_REPEAT_INTERVAL_S: Final = 1.0
MAX_REPEAT_INTERVAL_S: Final = 64.0
"""The interval between summaries of a repeating note starts at the minimum, and doubles up to this."""
MAX_IMMEDIATE_REPEATS: Final = 10
"""How many identical lines are shown before they are only counted. An error is shown once."""
MAX_PAGE_NOTES: Final = 100
DEBOUNCE_MS: Final = 100
"""Lines written within this time are read together."""
POLL_INTERVAL_MS: Final = 200
"""How often the logs are read on systems that do not report writes to open files."""

_STAGED = re.compile(r"/plugins/\d+/([^/]+)/[0-9a-f]{32}/(.+)")
"""The path of a file in a worker's copy of a plugin."""
_FRAME = re.compile(r'  File "(.+)", line (\d+), in ')
_DUMP_LINE = re.compile(
    r'  File "(.+)", line (\d+) in (.+)|.*\(most recent call first\):|Extension modules: .*|'
)
"""A line in the dump of all threads with which a worker that hangs or crashes ends."""
_ERROR_FILE = re.compile(r"(?:plugin [^ :]+: )?((?:/|\\\\|[A-Za-z]:[/\\])[^:]+)(?=:)")
"""Matches the file name at the start of an error, after an optional plugin name."""
SWITCHED: Final = "plugins.switched"
"""The event that a worker logs when it switches to another plugin set."""
_COMMON_FIELDS = frozenset({"time", "level", "node", "process", "event", "plugin", "version"})


@dataclass(frozen=True, slots=True)
class Note:
    """A line that a plugin printed or logged, or an error. `level` is info, warning or error.

    `where` lists the traceback frames that are in plugin files, innermost last.
    """

    level: str
    text: str
    where: tuple[str, ...] = ()


class Sources:
    """Maps the paths of a worker's staged plugin files back to the developer's source files.

    `folders` are the plugins' source folders. Paths are shown relative to `home`, the game's folder.
    """

    def __init__(self, folders: Iterable[Path], home: Path) -> None:
        self._folders = tuple(folder.resolve() for folder in folders)
        self._home = home.resolve()

    def locate(self, problem: str) -> str:
        """Rewrite a load error so that it starts with the source file and line, if they are known."""
        match = _ERROR_FILE.match(problem)
        path = self._path(match[1]) if match else ""
        return f"{path}{problem[match.end(1) :]}" if match and path else problem

    def frames(self, traceback: str) -> tuple[str, ...]:
        """Return the traceback frames that are in plugins, formatted as `plugin/main.py:7: code`."""
        lines = traceback.splitlines()
        frames = []
        for number, line in enumerate(lines):
            frame = _FRAME.match(line)
            path = self._path(frame[1]) if frame else ""
            if frame and path:
                code = lines[number + 1].strip() if lines[number + 1 : number + 2] else ""
                frames.append(f"{path}:{frame[2]}: {code}")
        return tuple(frames)

    def raw_note(self, line: str) -> Note | None:
        """Return the note for unstructured output. Of a dump of threads, only frames in plugins are shown."""
        if not (dumped := _DUMP_LINE.fullmatch(line.rstrip())):
            return Note("info", line)
        path = self._path(dumped[1]) if dumped[1] else ""
        return Note("error", f"the worker was in {dumped[3]}()", (f"{path}:{dumped[2]}",)) if path else None

    def _path(self, path: str) -> str:
        """Return the source path, relative to the game if possible, or "" if it is not a plugin file."""
        staged = _STAGED.search(Path(path).as_posix())
        for folder in self._folders:
            if staged and _plugin_name(folder) == staged[1]:
                return self._relative(folder / staged[2])
            if Path(path).is_relative_to(folder):
                return self._relative(Path(path))
        return ""

    def _relative(self, path: Path) -> str:
        return path.relative_to(self._home).as_posix() if path.is_relative_to(self._home) else str(path)


def _plugin_name(folder: Path) -> str:
    try:
        return str(tomllib.loads(decode_text((folder / "plugin.toml").read_bytes())).get("name", ""))
    except OSError, ValueError:
        return ""


def parse_note(fields: Mapping[str, Any], sources: Sources) -> Note | None:
    """Return the note for a worker's log line, or None if the line is not about a plugin."""
    event = fields.get("event")
    if event is None:  # written by C code, or by the interpreter when it crashed
        return sources.raw_note(str(fields.get("message", "")))
    level = str(fields.get("level", "info"))
    match event:
        case "plugin.incident":
            return _incident_note(str(fields["what"]), str(fields.get("traceback", "")), sources)
        case "request.quarantined":
            text = f"{fields.get('method')} is not called again: its worker crashed whenever it ran"
            return Note("error", text)
        case "method.slow":
            text = (
                f"{fields['method']} is slow: it took {float(fields['milliseconds']):.0f} ms, in which its "
                "group ran nothing else"
            )
            if field := fields.get("field"):
                text += f'; tracking {field} took most of that: see "Data shapes" in the manual'
            elif not why_unsupported("profile"):
                text += "; `cs-cluster profile` finds the costly lines"
            return Note("warning", text)
        case _ if "plugin" not in fields:
            return None
        case "process.prints":
            return Note("info", str(fields["text"]))
        case "plugin.says":
            return Note(level, " ".join([str(fields["text"]), *_extras(fields)]))
        case _:
            return _generic_note(str(event), level, fields, sources)


def _extras(fields: Mapping[str, Any]) -> list[str]:
    return [f"{key[2:]}={value}" for key, value in fields.items() if key.startswith("x_")]


def _incident_note(what: str, traceback: str, sources: Sources) -> Note:
    method, is_callback, _ = what.partition(" of plugin ")
    if not is_callback or " failed" not in what:
        return Note("error", what)
    lines = traceback.rstrip().splitlines()
    last = next((index for index in range(len(lines), 0, -1) if lines[index - 1].startswith("  ")), 0)
    error = "\n".join(lines[last:])
    return Note("error", f"{method} failed: {error}", sources.frames(traceback))


def _generic_note(event: str, level: str, fields: Mapping[str, Any], sources: Sources) -> Note:
    """Return the note for a library's log line, a warning, or an exception in a thread."""
    text = fields.get("exception") or fields.get("message")
    if text is None:
        text = " ".join(
            [event, *[f"{key}={value}" for key, value in fields.items() if key not in _COMMON_FIELDS]]
        )
    else:
        text = " ".join([str(text).strip(), *_extras(fields)])
    return Note(level, text, sources.frames(str(fields.get("traceback", ""))))


@dataclass(slots=True)
class _RepeatState:
    until: float
    interval_s: float
    shown: int = 1
    suppressed: int = 0


class RepeatThrottle:
    """Suppresses repeated notes, and summarizes them at growing intervals."""

    def __init__(self) -> None:
        self._notes: dict[Note, _RepeatState] = {}

    def admit(self, note: Note, now: float) -> bool:
        """Return whether to show the note now. Otherwise it is counted for the next summary."""
        repeated = self._notes.get(note)
        if repeated is None:
            self._notes[note] = _RepeatState(now + MIN_REPEAT_INTERVAL_S, MIN_REPEAT_INTERVAL_S)
            return True
        max_shown = 1 if note.level == "error" else MAX_IMMEDIATE_REPEATS
        if repeated.shown < max_shown:
            repeated.shown += 1
            return True
        repeated.suppressed += 1
        return False

    def due(self, now: float) -> list[tuple[Note, int]]:
        """Return the suppressed notes whose summary is due, each with its count."""
        summaries = []
        for note, repeated in list(self._notes.items()):
            if repeated.until > now:
                continue
            if not repeated.suppressed:
                del self._notes[note]
                continue
            summaries.append((note, repeated.suppressed))
            repeated.suppressed = 0
            repeated.interval_s = min(2 * repeated.interval_s, MAX_REPEAT_INTERVAL_S)
            repeated.until = now + repeated.interval_s
        return summaries

    @property
    def next_due(self) -> float | None:
        """When to call `due` next, or None if no notes are tracked."""
        return min((repeated.until for repeated in self._notes.values()), default=None)

    def clear(self) -> None:
        """Forget all notes, because the code has changed."""
        self._notes.clear()


class PageNotes:
    """The latest distinct notes and their counts, for the web page. `write` receives them as JSON."""

    def __init__(self, write: Callable[[str], None]) -> None:
        self._write = write
        self._notes: dict[Note, int] = {}
        self._is_published = False

    def add(self, note: Note) -> None:
        """Add a note, or increment its count."""
        self._notes[note] = self._notes.pop(note, 0) + 1
        if len(self._notes) > MAX_PAGE_NOTES:
            del self._notes[next(iter(self._notes))]
        self._is_published = False

    def clear(self) -> None:
        """Remove all notes, because the code was changed."""
        self._notes.clear()
        self._is_published = False

    def publish(self) -> None:
        """Write the notes, if they have changed."""
        if not self._is_published:
            self._write(json.dumps([asdict(note) | {"times": times} for note, times in self._notes.items()]))
            self._is_published = True


class WorkerLogs:
    """Tails the workers' log files in a folder, starting at their current end."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._files = {path: LogFile(path) for path in folder.glob("w-*.log")}

    def read(self) -> list[dict[str, Any]]:
        """Return the parsed lines written since the last call, in time order."""
        for path in sorted(self._folder.glob("w-*.log")):
            self._files.setdefault(path, LogFile(path, from_start=True))
        return [parse(line.text) for line in merge(*[file.read() for file in self._files.values()])]


class PluginOutput:
    """Forwards what plugins write to the logs in `folder`.

    `show(note, times)` prints the throttled notes on the terminal, and `notes` receives every note.
    """

    def __init__(
        self, folder: Path, sources: Sources, show: Callable[[Note, int], None], notes: PageNotes
    ) -> None:
        self._folder = folder
        self._logs = WorkerLogs(folder)
        self._sources = sources
        self._show = show
        self._notes = notes
        self._repeats = RepeatThrottle()
        self._timer: asyncio.TimerHandle | None = None
        self._deferred_lines: list[dict[str, Any]] = []
        """The new version's lines, held back until its reload has been reported."""
        self._slow_ms: dict[str, float] = {}
        """The duration that was last shown for each slow handler of this version."""
        self._maps: dict[str, str] = {}
        self._revision = 0
        """The last plugin set revision seen. Every replica logs the switch, but only the first counts."""

    async def run(self) -> None:
        """Follow the logs until cancelled."""
        self._notes.publish()  # replaces those of the last run
        try:
            async for _ in awatch(
                self._folder,
                watch_filter=lambda _, path: Path(path).name.startswith("w-"),
                debounce=DEBOUNCE_MS,
                step=DEBOUNCE_MS // 2,
                force_polling=False,  # polling is the default in WSL, but this folder does get events
                rust_timeout=None if system.REPORTS_OPEN_FILE_CHANGES else POLL_INTERVAL_MS,
                yield_on_timeout=not system.REPORTS_OPEN_FILE_CHANGES,
            ):
                self.flush()
        finally:
            if self._timer is not None:
                self._timer.cancel()

    def not_reloaded(self, problem: str) -> str:
        """Show in the pages why a change failed to load, and return the text for the terminal."""
        text = f"{self._sources.locate(problem)}; not reloaded, the previous version keeps running"
        self._notes.add(Note("error", text))
        self._notes.publish()
        return text

    def invisible(self, text: str) -> None:
        """Show in the pages that stored data has become invisible."""
        self._notes.add(Note("warning", text))
        self._notes.publish()

    def end_version(self) -> None:
        """Flush the previous version's output before a reload is reported, and defer the new version's."""
        lines = [*self._deferred_lines, *self._logs.read()]
        end = max(
            (index + 1 for index, fields in enumerate(lines) if fields.get("event") == SWITCHED), default=0
        )
        self._deferred_lines = lines[end:]
        self._show_lines(lines[:end])
        asyncio.get_running_loop().call_soon(self.flush)

    def flush(self) -> None:
        """Show the lines that have been logged so far."""
        lines = [*self._deferred_lines, *self._logs.read()]
        self._deferred_lines = []
        self._show_lines(lines)

    def _show_lines(self, lines: Iterable[Mapping[str, Any]]) -> None:
        now = asyncio.get_running_loop().time()
        for fields in lines:
            if fields.get("event") == SWITCHED and fields["revision"] != self._revision:
                self._revision = fields["revision"]
                for counted, times in self._repeats.due(math.inf):
                    self._show(counted, times)
                self._repeats.clear()
                self._notes.clear()
                self._slow_ms.clear()
            note = parse_note(fields, self._sources)
            if fields.get("event") == "map.summary":
                self._show_map(str(fields["text"]))
            elif note is not None and fields.get("event") == "method.slow":
                self._show_slow(note, fields["method"], float(fields["milliseconds"]))
            elif note is not None:
                self._notes.add(note)
                if self._repeats.admit(note, now):
                    self._show(note, 1)
        self._notes.publish()
        if self._timer is None:
            self._show_summaries()

    def _show_map(self, summary: str) -> None:
        """Show a map's summary when it changes. Every worker logs it at every load."""
        name = summary.partition(":")[0]
        if self._maps.get(name) != summary:
            self._maps[name] = summary
            self._show(Note("info", summary), 1)

    def _show_slow(self, note: Note, method: str, milliseconds: float) -> None:
        """Show a slow handler once, and again when it takes twice as long.

        Pages do not show it, because a busy machine makes any handler slow now and then.
        """
        if milliseconds >= 2 * self._slow_ms.get(method, 0):
            self._slow_ms[method] = milliseconds
            self._show(note, 1)

    def _show_summaries(self) -> None:
        loop = asyncio.get_running_loop()
        for note, times in self._repeats.due(loop.time()):
            self._show(note, times)
        due = self._repeats.next_due
        self._timer = None if due is None else loop.call_at(due, self._show_summaries)
