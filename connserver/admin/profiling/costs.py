"""Attributes the sampled stacks of workers to the game's handlers and lines.

A stack's outermost frame in a plugin is its handler. The innermost one is its line, which thereby includes
the libraries and server functions that it has called.
"""

from __future__ import annotations

import linecache
import re
from collections import Counter, defaultdict
from collections.abc import Mapping
from pathlib import Path, PurePath
from typing import Final

from connserver.admin.profiling.flame_graph import Box
from connserver.admin.profiling.sampler import Frame, Stack
from connserver.cluster.admin_api.base import AdminRecord

STAGED_FILE: Final = re.compile(r".*/plugins/\d+/(?P<plugin>[^/]+)/[0-9a-f]{16,}/(?P<file>.+)")
"""A file in the copy of a plugin that a worker imports; see `partition.versions.staging`."""


class GroupCost(AdminRecord):
    """How the primary of a group spent its time. The percentages are of its `samples`."""

    group: int
    samples: int
    game_percent: float
    server_percent: float
    idle_percent: float


class HandlerCost(AdminRecord):
    """A function of the game that the server called. `percent` is of all samples that were not idle."""

    function: str
    file: str
    samples: int
    percent: float


class LineCost(AdminRecord):
    """A line of the game. `percent` is of all samples that were not idle."""

    file: str
    line: int
    source: str
    samples: int
    percent: float


class Costs:
    """Sums up samples. `folders` maps a plugin's name to the folder in which its author edits it."""

    def __init__(self, folders: Mapping[str, str]) -> None:
        self.busy = Box("busy")
        self._folders = folders
        self._source_prefixes = {f"{Path(each).resolve()}/": each for each in folders.values() if each}
        self._groups = defaultdict[int, Counter[str]](Counter)
        self._handlers = Counter[tuple[str, str]]()
        self._lines = Counter[tuple[str, int, str]]()

    def add(self, group: int, stack: Stack, samples: int) -> None:
        """Count a stack, unless it is from another thread than the event loop's."""
        loop = next((depth for depth, frame in enumerate(stack) if _runs_event_loop(frame)), None)
        if loop is None:
            return
        stack = stack[loop + 1 :]
        in_game = [frame for frame in stack if self._game_file(frame)]
        if in_game:
            activity = "game"
        elif stack:
            activity = "server"
        else:
            activity = "idle"
        self._groups[group][activity] += samples
        if in_game:
            handler = in_game[0]
            line = in_game[-1]
            self._handlers[handler.function, self._game_file(handler)] += samples
            # From the worker's copy, because the author may have edited the original since.
            source = linecache.getline(line.file, line.line).strip()
            self._lines[self._game_file(line), line.line, source] += samples
            stack = stack[stack.index(handler) :]
        if stack:
            self.busy.add([(activity, bool(in_game)), *map(self._label, stack)], samples)

    def groups(self) -> list[GroupCost]:
        """The groups that have samples, in order."""
        return [
            GroupCost(
                group,
                counts.total(),
                *(_percent(counts[activity], counts.total()) for activity in ("game", "server", "idle")),
            )
            for group, counts in sorted(self._groups.items())
        ]

    def handlers(self) -> list[HandlerCost]:
        """The handlers, costliest first."""
        return [
            HandlerCost(*handler, samples, _percent(samples, self.busy.samples))
            for handler, samples in self._handlers.most_common()
        ]

    def lines(self) -> list[LineCost]:
        """The lines, costliest first."""
        return [
            LineCost(*line, samples, _percent(samples, self.busy.samples))
            for line, samples in self._lines.most_common()
        ]

    def _game_file(self, frame: Frame) -> str:
        """The author's name for the frame's file, or "" if it is not in a plugin."""
        if match := STAGED_FILE.fullmatch(frame.file):
            return str(PurePath(self._folders.get(match["plugin"]) or match["plugin"], match["file"]))
        # Under `dev --debug`, code names the author's own files. Their folder may also hold a .venv.
        for prefix, folder in self._source_prefixes.items():
            if frame.file.startswith(prefix) and "/site-packages/" not in frame.file:
                return str(PurePath(folder, frame.file.removeprefix(prefix)))
        return ""

    def _label(self, frame: Frame) -> tuple[str, bool]:
        if file := self._game_file(frame):
            return f"{frame.function} ({file}:{frame.line})", True
        return f"{frame.function} ({PurePath(frame.file).name})", False


def _runs_event_loop(frame: Frame) -> bool:
    """uvloop has no Python frames, so this frame is the innermost one of an idle worker."""
    return frame.function == "main" and frame.file.endswith("/partition/worker.py")


def _percent(part: int, whole: int) -> float:
    return round(100 * part / whole, 1)
