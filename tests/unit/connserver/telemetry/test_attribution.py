"""Prints become log lines, and log lines name the running plugin."""

from __future__ import annotations

import io
import json
import logging
import sys
import threading
import traceback
from collections.abc import Iterator
from typing import Any

import pytest

from connserver import telemetry
from connserver.telemetry.attribution import MAX_PARTIAL_LINE_CHARS

GAME = {"plugin": "game", "version": "1.0"}


class Stage:
    """A process whose log is read back; `running` names its running plugin."""

    def __init__(self) -> None:
        self.running: dict[str, str] = {}
        self._stream = io.StringIO()
        telemetry.configure(node="n1", name="w-n1-0", format="json", stream=self._stream)

    def begin(self) -> None:
        """Called in the test itself, because pytest replaces the streams after the fixtures."""
        telemetry.attribute(lambda: self.running)

    def lines(self) -> list[dict[str, Any]]:
        """What was logged since the last time, without the head."""
        found = [json.loads(line) for line in self._stream.getvalue().splitlines()]
        self._stream.seek(0)
        self._stream.truncate()
        return [
            {name: value for name, value in line.items() if name not in ("time", "node", "process", "level")}
            for line in found
        ]


@pytest.fixture
def stage() -> Iterator[Stage]:
    root = logging.getLogger()
    before = root.handlers[:], root.level, sys.excepthook, threading.excepthook, sys.unraisablehook
    yield Stage()
    root.handlers[:], level, sys.excepthook, threading.excepthook, sys.unraisablehook = before
    root.setLevel(level)
    logging.captureWarnings(False)


def printed(text: str, stream: str = "stdout", **plugin: str) -> dict[str, str]:
    return {"event": "process.prints", **plugin, "stream": stream, "text": text}


def test_each_printed_line_is_logged_with_the_running_plugin(stage: Stage) -> None:
    stage.begin()
    print("ours")
    stage.running = GAME
    print("theirs", 7, end="\n\n  indented\n")
    print("to the other", file=sys.stderr)
    assert stage.lines() == [
        printed("ours"),
        printed("theirs 7", **GAME),
        printed("  indented", **GAME),
        printed("to the other", "stderr", **GAME),
    ]


def test_an_incomplete_line_waits_for_its_end_or_for_another_plugin(stage: Stage) -> None:
    stage.begin()
    stage.running = GAME
    print("half", end="")
    assert stage.lines() == []
    print(" and half")
    print("left", end="")
    stage.running = {"plugin": "other", "version": "2.0"}
    print("mine")
    print("at once", end="", flush=True)
    assert stage.lines() == [
        printed("half and half", **GAME),
        printed("left", **GAME),
        printed("mine", plugin="other", version="2.0"),
        printed("at once", plugin="other", version="2.0"),
    ]


def test_long_lines_are_split_and_threads_do_not_interleave(stage: Stage) -> None:
    stage.begin()
    print("here", end="")
    thread = threading.Thread(target=lambda: print("there"))
    thread.start()
    thread.join()
    print()
    assert stage.lines() == [printed("there"), printed("here")]
    print("x" * (MAX_PARTIAL_LINE_CHARS + 1), end="")
    assert len(stage.lines()) == 1


def test_libraries_warnings_and_tracebacks_are_attributed_too(stage: Stage) -> None:
    stage.begin()
    stage.running = GAME
    logging.getLogger("their.library").warning("%d is much", 9)
    telemetry.get_logger("a").info("x.y", plugin="named", version="0.1")
    try:
        raise ValueError("seen")
    except ValueError:
        traceback.print_exc()
    lines = stage.lines()
    assert lines[0] == {"event": "library.their.library", **GAME, "message": "9 is much"}
    assert lines[1] == {"event": "x.y", "plugin": "named", "version": "0.1"}
    assert lines[-1] == printed("ValueError: seen", "stderr", **GAME)


def test_programs_that_a_plugin_starts_have_a_descriptor(stage: Stage) -> None:
    former = sys.stdout
    stage.begin()
    assert sys.stdout.fileno() == former.fileno() and sys.stdout.buffer is former.buffer
    assert not sys.stdout.isatty()
