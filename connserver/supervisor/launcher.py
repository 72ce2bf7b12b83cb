"""Starts and signals processes for the supervisor, and reports their events.

`ForkLauncher` uses the fork server. `SpawnLauncher` starts a new interpreter for each process, which is
slower; it is for macOS and Windows. Both report the same events.

Invariant: no event from a child of an earlier fork server reaches the tree.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import socket
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from connserver import system
from connserver.cluster.states import FORK_SERVER, LAST_LINE, STORAGE
from connserver.config import ClusterConfig
from connserver.config.serialization import to_text
from connserver.runtime.process import FAULT_STATUS, RESTART_STATUS
from connserver.supervisor.events import (
    BecameReady,
    Exited,
    Forked,
    Measured,
    Needs,
    SupervisorEvent,
    Waiting,
)
from connserver.supervisor.forkserver import LINE_BYTES, Lines
from connserver.telemetry.last_line import last_log_line
lazy from connserver.config import Locations

FINISHING_ROLES: Final = ("gossip", STORAGE)
"""Roles that have files to close if the supervisor is killed, and that run no plugin which could hang."""

OnEvent = Callable[[SupervisorEvent | Needs | Measured], None]


def status_event(name: str, pid: int, status: Any) -> SupervisorEvent | Needs | Measured | None:
    """Convert a status line of a child to an event; None if it is invalid."""
    if not isinstance(status, dict):
        return None
    if status.get("ready") is True:
        endpoint, problem, code = (str(status.get(key, "")) for key in ("endpoint", "problem", "code"))
        return BecameReady(name, pid, endpoint, problem, code)
    if "waiting" in status:
        return Waiting(name, pid, str(status["waiting"]), str(status.get("code", "")))
    if isinstance(status.get("needs"), int):
        return Needs(name, status["needs"])
    if isinstance(status.get("usage"), dict):
        return Measured(status["usage"])
    return None


class _Program(NamedTuple):
    module: str
    arguments: list[str]
    stdin: str


class Launcher:
    """The base of both launchers: starts children with their log files, and reports their exits."""

    def __init__(self, loop: asyncio.AbstractEventLoop, locations: Locations, on_event: OnEvent) -> None:
        self._loop = loop
        self._locations = locations
        self._on_event = on_event
        self._watcher = system.ChildWatcher(loop)
        self._lifelines: dict[int, int] = {}
        """The write end of each child's lifeline. Nothing is written; the child notices that it closes."""

    def close(self) -> None:
        """Close the lifelines, which makes the remaining processes exit."""
        self._watcher.close()
        while self._lifelines:
            os.close(self._lifelines.popitem()[1])

    def _start(self, name: str, describe: Callable[[int], _Program], keep: int) -> int:
        """Start a child that inherits `keep`, and return its pid. `describe` gets its lifeline."""
        lifeline, write_end = os.pipe()
        try:
            program = describe(system.export_descriptor(lifeline))
            command = [sys.executable, "-P", "-m", program.module, *program.arguments]
            with (
                system.anonymous_file("config", program.stdin.encode()) as stdin,
                open(self._locations.log_file(name), "ab", opener=system.open_descriptor) as log,
                system.hangup_held(),
            ):
                process = system.start_process(
                    command, keep=(lifeline, keep), stdin=stdin, stdout=log, stderr=log
                )
        except OSError:
            os.close(write_end)
            raise
        finally:
            os.close(lifeline)
        self._lifelines[process.pid] = write_end
        self._watcher.watch(process, partial(self._reaped, name, process.pid))
        return process.pid

    def _reaped(self, name: str, pid: int, status: int) -> None:
        os.close(self._lifelines.pop(pid))
        self._on_exit(name, pid, status)

    def _on_exit(self, name: str, pid: int, status: int) -> None:
        raise NotImplementedError

    def _report_exit(self, name: str, pid: int, status: int) -> None:
        line = last_log_line(self._locations.log_file(name)) if status else ""
        reason = f"{system.describe_exit(status)}{LAST_LINE}{line}" if line else system.describe_exit(status)
        is_requested = status in (RESTART_STATUS, FAULT_STATUS)
        self._on_event(Exited(name, pid, reason, restart_requested=is_requested, status=status))


class ForkLauncher(Launcher):
    """Starts processes through the fork server, which is itself a process of the tree."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        locations: Locations,
        loads: list[str],
        on_demand: list[str],
        on_event: OnEvent,
    ) -> None:
        super().__init__(loop, locations, on_event)
        self._module_arguments = [part for load in loads for part in ("--load", load)]
        self._module_arguments += [part for entry in on_demand for part in ("--on-demand", entry)]
        self._control: socket.socket | None = None
        self._server = 0
        self._server_config: ClusterConfig | None = None
        self._lines = Lines()

    def spawn(self, options: dict[str, Any], config: ClusterConfig) -> None:
        """Start a process; Forked or Exited follows."""
        if options["role"] == FORK_SERVER:
            self._server_config = config
            self._start_server(to_text(config))
            return
        request = {"do": "spawn", "options": options}
        if config != self._server_config:  # otherwise the child inherits it from the fork server
            request["config"] = to_text(config)
        self._request(request)

    def signal(self, name: str, pid: int, *, hard: bool) -> None:
        """Send SIGTERM to a process, or SIGKILL if `hard`. Does nothing if it has exited.

        The fork server blocks SIGTERM, so it is stopped by shutting down its control socket.
        """
        if pid != self._server:
            self._request({"do": "signal", "pid": pid, "signal": "kill" if hard else "stop"})
        elif hard:
            system.kill_process(pid)  # only this process reaps it, so the pid cannot be another process's
        elif self._control is not None:
            with contextlib.suppress(OSError):  # it has exited; SIGCHLD follows
                self._control.shutdown(socket.SHUT_WR)

    def read_again(self, pid: int) -> None:
        """Send SIGHUP, which makes a process reload its files. Does nothing if it has exited."""
        self._request({"do": "signal", "pid": pid, "signal": "reload"})

    def _start_server(self, config: str) -> None:
        ours, theirs = socket.socketpair()  # it blocks: it is full only if the fork server hangs

        def describe(lifeline: int) -> _Program:
            descriptors = ["--control-fd", str(theirs.fileno()), "--lifeline-fd", str(lifeline)]
            return _Program("connserver.supervisor.forkserver", descriptors + self._module_arguments, config)

        with theirs:
            try:
                self._server = self._start(FORK_SERVER, describe, theirs.fileno())
            except OSError as error:
                ours.close()
                self._on_event(Exited(FORK_SERVER, 0, f"cannot be started: {error.strerror}"))
                return
        self._control = ours
        self._lines = Lines()
        self._loop.add_reader(ours, self._on_readable)
        self._on_event(Forked(FORK_SERVER, self._server))

    def _request(self, request: dict[str, Any]) -> None:
        if self._control is None:
            return
        try:
            self._control.sendall(json.dumps(request).encode() + b"\n")
        except OSError:
            pass  # the fork server has exited; SIGCHLD follows

    def _on_readable(self) -> None:
        assert self._control is not None
        try:
            data = self._control.recv(LINE_BYTES)  # there is no other reader, so this does not block
        except OSError:
            data = b""
        if not data:
            self._loop.remove_reader(self._control)
            return
        for line in self._lines.feed(data):
            self._report(line)

    def _report(self, line: dict[str, Any]) -> None:
        match line["event"]:
            case "ready":
                self._on_event(BecameReady(FORK_SERVER, self._server, ""))
            case "forked":
                self._on_event(Forked(line["name"], line["pid"]))
            case "status":
                event = status_event(line["name"], line["pid"], line["status"])
                if event is not None:
                    self._on_event(event)
            case "exited" if line["pid"]:
                self._report_exit(line["name"], line["pid"], line["status"])
            case "exited":
                self._on_event(Exited(line["name"], 0, line["reason"]))

    def _on_exit(self, name: str, pid: int, status: int) -> None:
        """The fork server has exited, and the kernel has killed all its children."""
        if self._control is not None:
            self._loop.remove_reader(self._control)
            self._control.close()
            self._control = None
        self._server = 0
        self._report_exit(name, pid, status)


class SpawnLauncher(Launcher):
    """Starts each process as `python -P -m gateway …`, with its options on standard input."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        locations: Locations,
        modules: dict[str, str],
        on_event: OnEvent,
    ) -> None:
        super().__init__(loop, locations, on_event)
        self._modules = modules
        self._status: dict[int, tuple[int, system.PipeReader]] = {}

    def spawn(self, options: dict[str, Any], config: ClusterConfig) -> None:
        """Start a process; Forked follows at once."""
        name, role = options["name"], options["role"]
        status, status_write = os.pipe()

        def describe(lifeline: int) -> _Program:
            pipes = {"lifeline_fd": lifeline, "status_fd": system.export_descriptor(status_write)}
            stdin = json.dumps(options | pipes) + "\n" + to_text(config)
            return _Program(self._modules[role], [system.process_label(name)], stdin)

        try:
            pid = self._start(name, describe, status_write)
        except OSError as error:
            os.close(status)
            self._on_event(Exited(name, 0, f"cannot be started: {error}"))
            return
        finally:
            os.close(status_write)
        if role in FINISHING_ROLES:
            system.let_child_finish(pid)
        on_data = partial(self._on_status, name, pid, Lines())
        self._status[pid] = status, system.PipeReader(self._loop, status, on_data)
        self._on_event(Forked(name, pid))

    def signal(self, name: str, pid: int, *, hard: bool) -> None:
        """Ask a process to stop, or kill it if `hard`; ignored if it has exited."""
        self._send(system.kill_process if hard else system.request_stop, pid)

    def read_again(self, pid: int) -> None:
        """Send SIGHUP, which makes a process reload its files. Does nothing if it has exited."""
        self._send(system.request_reload, pid)

    def _send(self, request: Callable[[int], None], pid: int) -> None:
        if pid in self._lifelines:
            with contextlib.suppress(ProcessLookupError):  # its exit is about to be reported
                request(pid)

    def _on_status(self, name: str, pid: int, lines: Lines, data: bytes) -> None:
        for line in lines.feed(data):
            event = status_event(name, pid, line)
            if event is not None:
                self._on_event(event)

    def _on_exit(self, name: str, pid: int, status: int) -> None:
        pipe, reader = self._status.pop(pid)
        reader.finish()  # the exit can overtake the last status line
        os.close(pipe)
        self._report_exit(name, pid, status)
