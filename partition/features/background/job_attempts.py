"""Runs the attempts of durable jobs, each in its own thread and with a timeout.

The group decides when an attempt runs (`partition.features.background.jobs`). Python cannot stop a thread, so
one that exceeds its timeout is abandoned, and its result is ignored.

Invariant: every attempt has exactly one result, which can be stored.
"""

from __future__ import annotations

import sys
import threading
import traceback
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import ceil
from types import TracebackType
lazy import asyncio

from connserver.errors import NOT_NOW, ClientError, Refused
from connserver.limits import JOB_HUNG_THREADS, JOB_WAIT_S
from connserver.plugin.values import outgoing
from connserver.protocol.model import Message, Value, is_text
from partition.kernel.handlers.hang_guard import JobNote
from partition.kernel.handlers.log_attribution import log_as
from partition.kernel.handlers.methods import BackgroundFunction, DurableFunction

OnIncident = Callable[[str, BaseException], str]
"""Records what has failed and the exception, and returns the incident's number."""


def run_attempt(
    function: BackgroundFunction, arguments: Message, on_incident: OnIncident
) -> tuple[Value, ClientError | None]:
    """Call a function in this thread, and return its value or its error in a form that can be packed."""
    try:
        try:
            return outgoing(function.call(arguments)), None
        except ClientError as error:
            return None, _storable(error, is_durable=isinstance(function, DurableFunction))
    except BaseException as failure:  # including SystemExit, which would end the thread without a result
        return None, _report(function, failure, on_incident)


def _storable(error: ClientError, *, is_durable: bool) -> ClientError:
    """Copy an error, whose fields may come from another server. ValueError if it cannot be stored."""
    if is_durable and (error.error in NOT_NOW or error.error == "unavailable"):
        # Clients repeat a request after these errors, but the handler that started the job has committed.
        error = Refused(error.error, error.reason, retry_after_ms=error.retry_after_ms or 0)
    wait_ms = error.retry_after_ms
    return ClientError(
        error.error,
        _printable(error.reason),
        code=None if error.code is None else _printable(error.code),
        retry_after_ms=None if wait_ms is None else ceil(max(0, min(wait_ms, JOB_WAIT_S * 1000))),
    )


def _printable(value: object) -> str:
    return str(outgoing("".join(char if is_text(char) else "\ufffd" for char in str(value))))


def report_failure(
    function: BackgroundFunction, report: Callable[[str], str], *, is_timeout: bool = False
) -> ClientError:
    """Return the error of a failed job. `report` gets its incident's first line, and returns the number."""
    error, verb = ("timeout", "timed out") if is_timeout else ("plugin_error", "failed")
    what = f"{function.name} of plugin {function.plugin} {function.version} {verb} in the background"
    with log_as(function.plugin, function.version):
        return ClientError(error, f"{function.name} {verb}", incident=report(what))


def _report(function: BackgroundFunction, failure: BaseException, on_incident: OnIncident) -> ClientError:
    is_timeout = isinstance(failure, TimeoutError)
    return report_failure(function, lambda what: on_incident(what, failure), is_timeout=is_timeout)


def without_message(failure: BaseException) -> Exception:
    """HTTP libraries quote the URL in their exceptions, and that of a login often contains its token."""
    text = f"{type(failure).__name__}, whose message is omitted because it may contain credentials"
    return Exception(text).with_traceback(failure.__traceback__)


class JobAttempts:
    """Starts the threads. A worker that can stop in a debugger clears `has_timeouts`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, on_incident: OnIncident) -> None:
        self.has_timeouts = True
        self._loop = loop
        self._on_incident = on_incident
        self._waiting: dict[threading.Thread, Callable[[Value, ClientError | None], None]] = {}
        self._hung: Counter[Callable[..., object]] = Counter()
        """Abandoned threads by function object, so that a reloaded function starts with none."""

    def start(
        self,
        function: DurableFunction,
        arguments: Message,
        note: JobNote,
        on_result: Callable[[Value, ClientError | None], None],
    ) -> None:
        """Begin an attempt. `on_result` is called later, in the event loop."""

        def run() -> None:
            with note(), log_as(function.plugin, function.version):
                value, error = run_attempt(function, arguments, self._on_incident)
            with suppress(RuntimeError):  # the worker's event loop is closed
                self._loop.call_soon_threadsafe(finish, value, error)

        def finish(value: Value, error: ClientError | None) -> None:
            timer.cancel()
            if (deliver := self._waiting.pop(thread, None)) is not None:
                deliver(value, error)
            else:
                self._hung -= Counter([function.function])

        thread = threading.Thread(target=run, name="job", daemon=True)
        try:
            self._refuse_if_hung(function)
            thread.start()
        except RuntimeError as failure:  # also if the system has no thread to spare
            self._loop.call_soon(on_result, None, _report(function, failure, self._on_incident))
            return
        self._waiting[thread] = on_result
        timer = self._loop.call_later(function.policy.timeout_s, partial(self._time_out, function, thread))

    def stop(self) -> None:
        """Ignore the results of the running attempts. The next primary repeats them."""
        self._waiting.clear()

    def _refuse_if_hung(self, function: DurableFunction) -> None:
        if (hung := self._hung[function.function]) >= JOB_HUNG_THREADS:
            raise RuntimeError(
                f"not started, because {hung} earlier attempts have timed out and are still running; give "
                "the function's network calls a timeout, and reload the plugin"
            )

    def _time_out(self, function: DurableFunction, thread: threading.Thread) -> None:
        if not self.has_timeouts or (deliver := self._waiting.pop(thread, None)) is None:
            return
        self._hung[function.function] += 1
        failure = TimeoutError(f"no result within timeout_s={function.policy.timeout_s:g}")
        if (frame := sys._current_frames().get(thread.ident or 0)) is not None:
            for outer, line in traceback.walk_stack(frame):  # the incident shows where the thread waits
                failure.__traceback__ = TracebackType(failure.__traceback__, outer, -1, line or 0)
        deliver(None, _report(function, failure, self._on_incident))
