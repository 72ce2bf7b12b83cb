"""The options that the supervisor passes to its children, and the pipes that connect them.

A child holds the read end of the *lifeline*, a pipe whose only writer is the supervisor. When the supervisor
exits for any reason, the child reads EOF and stops, so no process outlives its supervisor. This is handled
like SIGTERM, except that no graceful shutdown is announced to the other nodes. A child reports its readiness
on a second pipe.

Signals can reach all processes of a host at once and in any order: systemd sends SIGTERM and SIGHUP to every
process of a login session or service. Each process then shuts down gracefully, so that its logs are marked
complete.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NoReturn

from msgspec import Struct

from connserver import system
from connserver.system import started_at

if TYPE_CHECKING:
    import asyncio

    from connserver.config import ClusterConfig, Locations

ENTRY_MODULES: Final = {"gossip": "gossip.daemon", "worker": "partition.worker", "gateway": "gateway.server"}
"""The module of each role's `main(options) -> int`. They are strings, because this package must not import
them."""

ABORT_GRACE_S: Final = 0.1
"""How long a process that hangs has to log its traceback before it is killed."""

ORPHAN_LIFETIME_S: Final = 10.0
"""How long a spawned process has to stop after its supervisor has exited."""

RESTART_STATUS: Final = 75
"""Exit status of a process that asks for an immediate restart; it does not count as a failure."""

MEMORY_LIMIT_STATUS: Final = 76
"""Exit status of a worker that needs more than its memory limit."""

HOST_MEMORY_STATUS: Final = 77
"""Exit status of a worker that needs more memory than its machine or container has free."""

FAULT_STATUS: Final = 78
"""Exit status of a worker after an unhandled exception. It is a crash, but the restart is immediate."""

LOADING: Final = "loading"
"""The `reason_code` of a worker whose `reason` says how many objects it has read."""
STATUS_REASON_CHARS: Final = 400
"""Longest reason in a status line. A line must fit into one atomic write to a pipe."""
PROBLEM_CHARS: Final = 600
"""Longest problem of a ready process. It includes a remedy, and still fits into 4,096 bytes of JSON."""


class ProcessOptions(Struct, frozen=True, kw_only=True):
    """The options of one process.

    `role` is "gossip", "worker", "gateway" or "storage". `joined` is true for a gateway on a machine without
    a node.
    """

    role: str
    node: str
    name: str
    config: ClusterConfig
    locations: Locations
    group: int = -1
    listen: str = ""
    lifeline_fd: int = -1
    status_fd: int = -1
    storage_dsn: str = ""
    joined: bool = False


def from_document(document: dict[str, Any], config: ClusterConfig) -> ProcessOptions:
    """The options of a child process, from the supervisor's document and the configuration."""
    from connserver.config import Locations

    return ProcessOptions(config=config, locations=Locations(config), **document)


def send_status(options: ProcessOptions, status: dict[str, Any]) -> None:
    """Write a status line to the supervisor, if there is one."""
    if options.status_fd >= 0:
        with contextlib.suppress(OSError):  # if the supervisor has exited, the lifeline detects it
            os.write(options.status_fd, json.dumps(status).encode() + b"\n")


SUPERVISOR_GONE = "the supervisor has exited"
"""The reason if a process stops because its supervisor has crashed."""


class Lifeline:
    """Connects a child to its supervisor: calls `on_stop(reason)` once when the process must stop.

    Reasons are SIGTERM, SIGINT and the end of the supervisor. It must be created in the main thread.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, options: ProcessOptions, on_stop: Callable[[str], None]
    ) -> None:
        self._options = options
        self._on_stop = on_stop
        self._last_status: dict[str, Any] = {}
        self._last_usage: dict[str, Any] = {}
        self._stopping = False
        self._closed = False
        self._remove_handlers = (
            system.on_interrupt(loop, partial(self._on_signal, "received SIGINT")),
            # A request that arrived before this line was held, and is handled now.
            system.on_stop_request(loop, partial(self._on_signal, f"received {system.STOP_REQUEST}")),
        )
        self._reader = None
        if options.lifeline_fd >= 0:  # nothing is ever written to it
            self._reader = system.PipeReader(loop, options.lifeline_fd, lambda _: self._stop(SUPERVISOR_GONE))

    def ready(self, endpoint: str = "", problem: str = "", code: str = "") -> None:
        """Report that this process is ready, its endpoint if it has one, and any problem with its work."""
        more = {"problem": problem[:PROBLEM_CHARS]} if problem else {}
        self._send_status({"ready": True, "endpoint": endpoint} | more | ({"code": code} if code else {}))

    def waiting(self, reason: str, code: str = "") -> None:
        """Report what this process waits for before it is ready; `up` shows it.

        `code` identifies a reason that programs must recognize.
        """
        self._send_status({"waiting": reason[:STATUS_REASON_CHARS]} | ({"code": code} if code else {}))

    def needs(self, objects_memory: int) -> None:
        """Report the estimated bytes of a worker's objects, so that the supervisor can explain a shortage."""
        self._send_status({"needs": objects_memory})

    def preload(self, modules: list[str]) -> None:
        """Ask the fork server, if there is one, to import these modules for its later children."""
        if modules:
            self._send_status({"preload": modules})

    def measured(self, usage: dict[str, Any]) -> None:
        """Report fields of the `HostUsage` if they have changed. The supervisor does not log them."""
        if self._closed or usage == self._last_usage:
            return
        self._last_usage = usage
        send_status(self._options, {"usage": usage})

    def close(self) -> None:
        """Release signals and pipes; can be called twice."""
        if self._closed:
            return
        self._closed = True
        for remove in self._remove_handlers:
            remove()
        if self._reader is not None:
            self._reader.close()
        if self._options.status_fd >= 0:
            with contextlib.suppress(OSError):
                os.close(self._options.status_fd)

    def _send_status(self, status: dict[str, Any]) -> None:
        if self._closed or status == self._last_status:
            return
        self._last_status = status
        send_status(self._options, status)

    def _on_signal(self, reason: str) -> None:
        if self._reader is not None:
            self._reader.poll()  # the fork server sends SIGTERM when the supervisor has exited
        self._stop(reason)

    def _stop(self, reason: str) -> None:
        if not self._stopping and not self._closed:
            self._stopping = True
            self._on_stop(reason)


def run(options: ProcessOptions, main: Callable[[ProcessOptions], int]) -> int:
    """Configure telemetry and the resolver, then run a role's main; returns the exit status."""
    from connserver import telemetry
    from connserver.runtime.breakpoints import ignore_breakpoints
    from connserver.util.resolver import RESOLVER

    system.enable_crash_tracebacks()
    log = options.config.log
    stream = telemetry.stderr_writer(options.locations.log_spool(options.name))
    telemetry.configure(
        node=options.node, name=options.name, format=log.format, level=log.level, stream=stream
    )
    RESOLVER.folder = options.locations.names_dir
    ignore_breakpoints()
    return main(options)


def abort_with_traceback(loop: asyncio.AbstractEventLoop, pid: int) -> None:
    """Kill a process that hangs. It has ABORT_GRACE_S to log its traceback."""
    started = started_at(pid)

    def send(request: Callable[[int], None]) -> None:
        # Some kernels and sandboxes lack pidfds. A later process with this pid has another start time.
        if started and started_at(pid) == started:
            with contextlib.suppress(ProcessLookupError):
                request(pid)

    send(system.request_abort)
    loop.call_later(ABORT_GRACE_S, send, system.kill_process)


def run_and_exit(main: Callable[[], int]) -> NoReturn:
    """Run `main` and exit with its status (1 after an exception), without waiting for threads.

    A plugin's thread may never end, and the interpreter would wait for it.
    """
    from connserver import telemetry

    status = 1
    try:
        status = main()
    except BaseException:
        traceback.print_exc()
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError):
            stream.flush()
    telemetry.flush()
    os._exit(status)


def run_spawned(main: Callable[[ProcessOptions], int]) -> NoReturn:
    """The entry point of `python -P -m gateway` and the like, used where processes cannot be forked.

    The first line of standard input holds the options as JSON, the second the configuration. They are not
    passed as arguments, because every user of the machine could read the DSN there.
    """
    from connserver.config.serialization import from_text

    system.ignore_hangup()  # as in processes that the fork server starts
    line, text = sys.stdin.buffer.readline(), sys.stdin.buffer.readline().decode()
    if not text:
        sys.exit("no options on standard input: start this program with `cs-cluster up`")
    system.hold_stop_requests()
    document = json.loads(line)
    for key in ("lifeline_fd", "status_fd"):
        if document.get(key, -1) >= 0:
            document[key] = system.import_descriptor(document[key])
    options = from_document(document, from_text(text))
    if options.lifeline_fd >= 0:
        threading.Thread(target=_end_orphan, args=[os.dup(options.lifeline_fd)], daemon=True).start()
    run_and_exit(lambda: run(options, main))


def _end_orphan(lifeline: int) -> None:
    """Kill this process if it does not stop after its supervisor has exited, as the fork server would."""
    os.read(lifeline, 1)
    time.sleep(ORPHAN_LIFETIME_S)
    system.kill_process(os.getpid())
