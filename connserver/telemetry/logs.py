"""The loggers of a process, which write events with fields.

Invariant: everything that a process logs is one line in the configured format, also warnings of libraries
and uncaught exceptions. Built on the standard `logging`, which asyncio imports anyway; structlog would
add 340 ms to the start of each process.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Final, TextIO
lazy from asyncio import AbstractEventLoop

from connserver.telemetry.background_writer import BackgroundWriter, MissingLines
from connserver.telemetry.lines import json_line, logfmt, prepare, timestamp

LEVELS: Final = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}
STDERR: Final = 2
MAX_LIMITED_EVENTS: Final = 256
"""Events that a RateLimited logger counts separately. Event names are constants, so there are never more
unless by mistake."""
_STANDARD: Final = frozenset(
    {*vars(logging.makeLogRecord({})), "message", "asctime", "connserver_attribution"}
)
"""The attributes of a record that do not come from `extra=`."""


class Logger:
    """Writes the events of one module."""

    __slots__ = ("_bound", "_logger")

    def __init__(self, logger: logging.Logger) -> None:
        self._logger = logger

    def info(self, event: str, /, **fields: Any) -> None:
        """Log a normal change."""
        self.log(logging.INFO, event, fields)

    def warning(self, event: str, /, **fields: Any) -> None:
        """Log a problem that was handled, but needs attention if it continues."""
        self.log(logging.WARNING, event, fields)

    def error(self, event: str, /, **fields: Any) -> None:
        """Log a failure that an operator or developer must look into."""
        self.log(logging.ERROR, event, fields)

    def log(
        self, level: int, event: str, fields: dict[str, Any], exception: BaseException | None = None
    ) -> None:
        """Log an event. `event` is a constant such as `group.promoted`; everything variable is a field."""
        if not self._logger.isEnabledFor(level):
            return
        info = None if exception is None else (type(exception), exception, exception.__traceback__)
        extra = {"connserver_fields": fields}
        self._logger.log(level, "%s", event, extra=extra, exc_info=info)


def get_logger(name: str) -> Logger:
    """The logger of a module."""
    return Logger(logging.getLogger(name))


class RateLimited:
    """A logger with a rate limit per event, for events that clients can cause.

    Lines above the limit are counted: the event's next line has `suppressed=N`, and a metric has the sum.
    """

    def __init__(
        self,
        log: Logger,
        *,
        per_s: float = 1.0,
        burst: int = 20,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._log = log
        self._per_s = per_s
        self._burst = burst
        self._clock = clock
        self._buckets: dict[str, tuple[float, float, int]] = {}
        """By event: (tokens, time of the last refill, lines suppressed since the last written one). Events
        beyond MAX_LIMITED_EVENTS share the empty key."""

    def info(self, event: str, /, **fields: Any) -> None:
        """Like Logger.info, within the limit."""
        self._log_limited(logging.INFO, event, fields)

    def warning(self, event: str, /, **fields: Any) -> None:
        """Like Logger.warning, within the limit."""
        self._log_limited(logging.WARNING, event, fields)

    def error(self, event: str, /, **fields: Any) -> None:
        """Like Logger.error, within the limit."""
        self._log_limited(logging.ERROR, event, fields)

    def _log_limited(self, level: int, event: str, fields: dict[str, Any]) -> None:
        key = event if event in self._buckets or len(self._buckets) < MAX_LIMITED_EVENTS else ""
        now = self._clock()
        tokens, since, suppressed = self._buckets.get(key, (float(self._burst), now, 0))
        tokens = min(self._burst, tokens + (now - since) * self._per_s)
        if tokens < 1:
            self._buckets[key] = (tokens, now, suppressed + 1)
            MissingLines.suppressed += 1
            return
        self._buckets[key] = (tokens - 1, now, 0)
        self._log.log(level, event, {**fields, "suppressed": suppressed} if suppressed else fields)


class LineFormatter(logging.Formatter):
    """Formats records of our loggers, and those of libraries, in the configured format."""

    def __init__(self, node: str, process: str, form: str) -> None:
        super().__init__()
        self._node = node
        self._process = process
        self._write = json_line if form == "json" else logfmt

    def format(self, record: logging.LogRecord) -> str:
        """The line, without its end."""
        fields: dict[str, Any] | None = getattr(record, "connserver_fields", None)
        if fields is None:  # a library's record: the event is named after its logger
            fields, event = {"message": _message(record)}, f"library.{record.name}"
            fields |= {f"x_{name}": value for name, value in vars(record).items() if name not in _STANDARD}
        else:
            event = str(record.args[0]) if isinstance(record.args, tuple) and record.args else ""
        attribution: dict[str, str] = getattr(record, "connserver_attribution", {})
        if attribution and "plugin" not in fields:
            fields = {**attribution, **fields}
        if record.exc_info and record.exc_info[1] is not None:
            fields = {**fields, **describe(record.exc_info[1])}
        head = {
            "time": timestamp(record.created),
            "level": record.levelname.lower(),
            "node": self._node,
            "process": self._process,
            "event": event,
        }
        return self._write(head, prepare(fields))


def describe(exception: BaseException) -> dict[str, str]:
    """The fields that describe an exception: its last line, and the traceback."""
    last = traceback.format_exception_only(exception)[-1].strip()
    lines = traceback.format_exception(exception, limit=-50)
    return {"exception": last, "traceback": "".join(lines)}


def _message(record: logging.LogRecord) -> str:
    try:
        return record.getMessage()
    except Exception:  # wrong format arguments of a library must not lose the line
        return f"{record.msg!s} {record.args!r}"


class LineHandler(logging.Handler):
    """Writes whole lines. To a file descriptor it uses one call, so that lines of processes that share a file
    or a pipe do not mix."""

    def __init__(self, stream: TextIO | int | BackgroundWriter) -> None:
        super().__init__()
        self._stream = stream
        self._dropped = 0

    def emit(self, record: logging.LogRecord) -> None:
        """Write the line. If that fails, only count it as lost, so that logging never ends a process."""
        try:
            line = self.format(record) + "\n"
            if isinstance(self._stream, BackgroundWriter):
                is_urgent = record.levelno >= logging.ERROR
                self._report_dropped(self._stream, is_urgent=is_urgent)
                self._stream.write(line.encode("utf-8", "backslashreplace"), is_urgent=is_urgent)
            elif isinstance(self._stream, int):
                _write_all(self._stream, line.encode("utf-8", "backslashreplace"))
            else:
                self._stream.write(line)
                self._stream.flush()
        except Exception:
            MissingLines.lost += 1

    def flush(self) -> None:
        """Wait until all lines are written."""
        if isinstance(self._stream, BackgroundWriter):
            self._stream.flush()

    def _report_dropped(self, writer: BackgroundWriter, *, is_urgent: bool) -> None:
        if writer.is_full(is_urgent=is_urgent):
            self._dropped += 1
        elif self._dropped and not writer.is_full():
            count, self._dropped = self._dropped, 0
            _LOG.warning("log.lines_dropped", count=count, reason="the disk did not keep up")


def stderr_writer(spool: Path | None) -> BackgroundWriter:
    """Return a writer for the standard error of a process that runs an event loop."""
    return BackgroundWriter(partial(_write_all, STDERR), spool)


def flush() -> None:
    """Wait until all lines of this process are in its log."""
    for handler in logging.getLogger().handlers:
        if isinstance(handler, LineHandler):
            handler.flush()


def _write_all(descriptor: int, data: bytes) -> None:
    while data:
        data = data[os.write(descriptor, data) :]


def configure(
    *,
    node: str,
    name: str,
    format: str = "logfmt",
    level: str = "info",
    stream: TextIO | int | BackgroundWriter | None = None,
) -> None:
    """Set up the log of the process `name`, on standard error by default. Can be called again."""
    handler = LineHandler(STDERR if stream is None else stream)
    handler.setFormatter(LineFormatter(node, name, format))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(LEVELS[level])
    # asyncio's debug lines help only its own developers.
    logging.getLogger("asyncio").setLevel(max(LEVELS[level], logging.INFO))
    # watchfiles logs every change, even that of the log which it is writing to.
    logging.getLogger("watchfiles").setLevel(max(LEVELS[level], logging.WARNING))
    logging.captureWarnings(True)
    sys.excepthook = _uncaught
    threading.excepthook = _uncaught_in_thread
    sys.unraisablehook = _unraisable


_LOG = get_logger("connserver.telemetry")


def watch_loop(loop: AbstractEventLoop) -> None:
    """Log uncaught exceptions of a loop's callbacks and tasks."""
    loop.set_exception_handler(_uncaught_in_loop)


def _uncaught(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
    if issubclass(kind, KeyboardInterrupt):
        sys.__excepthook__(kind, error, trace)
        return
    _LOG.log(logging.ERROR, "process.exception", {}, error.with_traceback(trace))


def _uncaught_in_thread(args: threading.ExceptHookArgs) -> None:
    if args.exc_value is not None:
        thread = args.thread.name if args.thread is not None else ""
        _LOG.log(logging.ERROR, "thread.exception", {"thread": thread}, args.exc_value)


def _unraisable(args: Any) -> None:
    fields = {"message": args.err_msg or "exception ignored", "object": repr(args.object)[:200]}
    _LOG.log(logging.ERROR, "process.unraisable", fields, args.exc_value)


def _uncaught_in_loop(loop: AbstractEventLoop, context: dict[str, Any]) -> None:
    fields = {key: value for key, value in context.items() if key in ("message", "task", "future", "handle")}
    _LOG.log(logging.ERROR, "loop.exception", fields, context.get("exception"))
