"""Adds the name of the running plugin to log lines, and turns prints into log lines.

While a plugin runs, every line has its name: prints, the standard `logging`, warnings and lines of libraries.
Each printed line becomes one log line. Output that C code writes to the file descriptors stays unchanged.
"""

from __future__ import annotations

import io
import logging
import sys
import threading
from collections.abc import Callable
from typing import Final, TextIO

from connserver.telemetry.logs import get_logger

Attribution = Callable[[], dict[str, str]]
"""Returns fields that name the plugin that runs on the present thread; empty if none does."""

MAX_PARTIAL_LINE_CHARS: Final = 8_192
"""A printed line is cut after this length, so that text without line ends is logged, too."""

_LOG = get_logger("connserver.telemetry")


def attribute(attribution: Attribution) -> None:
    """From now on, add these fields to every log line of this process, and log what is printed."""

    def add(record: logging.LogRecord) -> bool:
        record.connserver_attribution = attribution()
        return True

    for handler in logging.getLogger().handlers:
        handler.addFilter(add)
    sys.stdout = PrintLogger("stdout", attribution, sys.stdout)
    sys.stderr = PrintLogger("stderr", attribution, sys.stderr)


class _PartialLine(threading.local):
    """The incomplete line that a thread has printed so far."""

    text = ""
    fields: dict[str, str] = {}  # replaced, never changed


class PrintLogger(io.TextIOBase):
    """Replaces `sys.stdout` or `sys.stderr`: logs each line that is written as an event `process.prints`.

    `original`: the stream that it replaces.
    """

    encoding = "utf-8"

    def __init__(self, stream: str, attribution: Attribution, original: TextIO) -> None:
        self._stream = stream
        self._attribution = attribution
        self._original = original
        self._partial = _PartialLine()

    @property
    def buffer(self) -> object:
        """The original stream's buffer; bytes written there are not logged as lines."""
        return self._original.buffer

    def fileno(self) -> int:
        """The original file descriptor, for programs that a plugin starts."""
        return self._original.fileno()

    def reconfigure(self, **options: object) -> None:
        """Do nothing: scripts and libraries ask for UTF-8 or line buffering, which this has anyway."""

    def writable(self) -> bool:
        """Always true."""
        return True

    def write(self, text: str) -> int:
        """Log each complete line. The rest waits for its end, or until another plugin prints."""
        partial, fields = self._partial, self._attribution()
        if partial.text and partial.fields != fields:
            self.flush()
        *lines, rest = (partial.text + text).split("\n")
        partial.text, partial.fields = rest, fields
        for line in lines:
            self._log(line, fields)
        if len(rest) > MAX_PARTIAL_LINE_CHARS:
            self.flush()
        return len(text)

    def flush(self) -> None:
        """Log an incomplete line as it is."""
        partial = self._partial
        if partial.text:
            text, partial.text = partial.text, ""
            self._log(text, partial.fields)

    def _log(self, text: str, fields: dict[str, str]) -> None:
        if text.strip():
            _LOG.info("process.prints", **fields, stream=self._stream, text=text)
