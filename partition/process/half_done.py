"""Terminates a worker process after an unhandled exception.

Such an exception can leave memory inconsistent: a turn that is not in the log, or a partly applied entry. The
log itself is consistent. The process therefore exits at once, without sending or storing anything, and its
successor continues from the log. Exceptions in plugins are handled elsewhere, and fail only their call.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from collections.abc import Callable
from typing import Any

from connserver import telemetry
from connserver.runtime.process import FAULT_STATUS, MEMORY_LIMIT_STATUS

log = telemetry.get_logger(__name__)


def end_after_exceptions(loop: asyncio.AbstractEventLoop, remove_limit: Callable[[], None]) -> None:
    """Exit the process after an exception in a callback of this loop, or a MemoryError in a task.

    An OSError is only logged, because it concerns a connection that will be reestablished. `remove_limit` is
    called first, so that there is enough memory for logging.
    """
    log_exception = loop.get_exception_handler()
    assert log_exception is not None

    def handle(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        is_harmless = error is None or isinstance(error, OSError)
        if not is_harmless:
            remove_limit()
        log_exception(loop, context)
        if not is_harmless:
            end(error)

    def finished(task: asyncio.Future[Any]) -> None:
        error = None if task.cancelled() else task.exception()
        if isinstance(error, MemoryError):
            handle(loop, {"message": "a task ran out of memory", "exception": error})

    def new_task(loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        task = asyncio.Task(coroutine, loop=loop, **options)
        task.add_done_callback(finished)  # nothing may wait for it
        return task

    loop.set_exception_handler(handle)
    loop.set_task_factory(new_task)


def end_after_memory_errors(remove_limit: Callable[[], None]) -> None:
    """Also exit the process after a MemoryError that ends a thread or is unraisable."""

    def ending(log_exception: Callable[[Any], object]) -> Callable[[Any], None]:
        def handle(details: Any) -> None:
            if isinstance(details.exc_value, MemoryError):
                remove_limit()
                log_exception(details)
                end(details.exc_value)
            else:
                log_exception(details)

        return handle

    threading.excepthook = ending(threading.excepthook)
    sys.unraisablehook = ending(sys.unraisablehook)


def end(error: BaseException | None) -> None:
    """Exit this process at once, so that it is restarted."""
    what = "the worker ran out of memory" if isinstance(error, MemoryError) else "of the exception above"
    log.error("worker.ends", reason=f"{what}: the next worker continues from the log")
    exit_process(MEMORY_LIMIT_STATUS if isinstance(error, MemoryError) else FAULT_STATUS)


exit_process = os._exit
