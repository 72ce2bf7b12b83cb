"""Starts and signals processes for the supervisor, and reports their events.

`ForkLauncher` uses the fork server. `SpawnLauncher` starts a new interpreter for each process, which is
slower; it is for macOS, which has neither PDEATHSIG nor a safe fork without exec. Both report the same
events.

Invariant: no event from a child of an earlier fork server reaches the tree.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from connserver import system
from connserver.config.serialization import to_text
from connserver.runtime.hangup import held
from connserver.runtime.process import RESTART_STATUS, describe_exit
from connserver.supervisor.events import (
    LAST_LINE,
    BecameReady,
    Exited,
    Forked,
    Needs,
    SupervisorEvent,
    Waiting,
)
from connserver.supervisor.forkserver import LINE_BYTES, Lines
from connserver.supervisor.plan import FORK_SERVER

if TYPE_CHECKING:
    from connserver.config import ClusterConfig, Locations

LAST_LINE_CHARS: Final = 500
"""The maximum length of the log line that an exit reason quotes."""

LAST_BYTES: Final = 1 << 14
"""How much of the end of a log is searched for its last line."""

_HEAD = re.compile(r"time=\S+ level=\S+ node=\S+ process=\S+ ")
_C_STACK = (
    "Current thread's C stack trace",
    "Binary file ",
    "<truncated ",
    "<cannot get C ",
    "<unknown> at ",
)
"""How the lines of the C stack begin, which faulthandler also dumps since Python 3.14."""

OnEvent = Callable[[SupervisorEvent | Needs], None]


def status_event(name: str, pid: int, status: Any) -> SupervisorEvent | Needs | None:
    """Convert a status line of a child to an event; None if it is invalid."""
    if not isinstance(status, dict):
        return None
    if status.get("ready") is True:
        return BecameReady(name, pid, str(status.get("endpoint", "")))
    if "waiting" in status:
        return Waiting(name, pid, str(status["waiting"]), str(status.get("code", "")))
    if isinstance(status.get("needs"), int):
        return Needs(name, status["needs"])
    return None


class Launcher:
    """The base of both launchers: the lifeline pipe, the log files, and reaping on SIGCHLD."""

    def __init__(self, loop: asyncio.AbstractEventLoop, locations: Locations, on_event: OnEvent) -> None:
        self._loop = loop
        self._locations = locations
        self._on_event = on_event
        # Only this process has the write end. Nothing is written; children notice that it closes.
        self._lifeline, self._lifeline_write = os.pipe()
        self._alive: dict[int, str] = {}
        loop.add_signal_handler(signal.SIGCHLD, self._reap)

    def close(self) -> None:
        """Close the lifeline, which makes the remaining processes exit."""
        self._loop.remove_signal_handler(signal.SIGCHLD)
        os.close(self._lifeline)
        os.close(self._lifeline_write)

    def _start(self, name: str, command: list[str], keep: tuple[int, ...], stdin: int) -> int:
        with self._locations.log_file(name).open("ab") as log, held():
            process = subprocess.Popen(
                command,
                stdin=stdin,
                stdout=log,
                stderr=log,
                pass_fds=(self._lifeline, *keep),
                start_new_session=True,
            )
        process.returncode = 0  # so that subprocess does not reap it; _reap does
        self._alive[process.pid] = name
        return process.pid

    def _reap(self) -> None:
        for pid, name in list(self._alive.items()):
            reaped, status = os.waitpid(pid, os.WNOHANG)
            if not reaped:
                continue
            del self._alive[pid]
            self._on_exit(name, pid, os.waitstatus_to_exitcode(status))
        if os.getpid() == 1:
            self._reap_orphans()

    @staticmethod
    def _reap_orphans() -> None:
        """Reap orphaned processes, which the supervisor inherits when it is PID 1 of a container."""
        with contextlib.suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass

    def _on_exit(self, name: str, pid: int, status: int) -> None:
        raise NotImplementedError

    def _report_exit(self, name: str, pid: int, status: int) -> None:
        line = last_log_line(self._locations.log_file(name)) if status else ""
        reason = f"{describe_exit(status)}{LAST_LINE}{line}" if line else describe_exit(status)
        self._on_event(Exited(name, pid, reason, restart_requested=status == RESTART_STATUS, status=status))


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
            number = signal.SIGKILL if hard else signal.SIGTERM
            self._request({"do": "signal", "pid": pid, "signal": int(number)})
        elif hard:
            os.kill(pid, signal.SIGKILL)  # only this process reaps it, so the pid cannot be another process's
        elif self._control is not None:
            with contextlib.suppress(OSError):  # it has exited; SIGCHLD follows
                self._control.shutdown(socket.SHUT_WR)

    def read_again(self, pid: int) -> None:
        """Send SIGHUP, which makes a process reload its files. Does nothing if it has exited."""
        self._request({"do": "signal", "pid": pid, "signal": int(signal.SIGHUP)})

    def _start_server(self, config: str) -> None:
        ours, theirs = socket.socketpair()
        with theirs:
            # The socket blocks: it is full only if the fork server hangs.
            command = [sys.executable, "-P", "-m", "connserver.supervisor.forkserver"]
            command += ["--control-fd", str(theirs.fileno()), "--lifeline-fd", str(self._lifeline)]
            command += self._module_arguments
            try:
                with system.anonymous_file("config", config.encode()) as stdin_file:
                    self._server = self._start(FORK_SERVER, command, (theirs.fileno(),), stdin_file.fileno())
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
            data = self._control.recv(LINE_BYTES, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return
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
        self._status: dict[int, tuple[str, int, Lines]] = {}

    def spawn(self, options: dict[str, Any], config: ClusterConfig) -> None:
        """Start a process; Forked follows at once."""
        status, status_write = os.pipe()
        document = {**options, "lifeline_fd": self._lifeline, "status_fd": status_write}
        command = [sys.executable, "-P", "-m", self._modules[options["role"]]]
        command.append(system.process_label(options["name"]))
        text = json.dumps(document) + "\n" + to_text(config)
        try:
            with system.anonymous_file("config", text.encode()) as stdin_file:
                pid = self._start(options["name"], command, (status_write,), stdin_file.fileno())
        except OSError as error:
            os.close(status)
            self._on_event(Exited(options["name"], 0, f"cannot be started: {error}"))
            return
        finally:
            os.close(status_write)
        self._status[pid] = (options["name"], status, Lines())
        self._loop.add_reader(status, self._on_readable, pid)
        self._on_event(Forked(options["name"], pid))

    def signal(self, name: str, pid: int, *, hard: bool) -> None:
        """Send SIGTERM to a process, or SIGKILL if `hard`; ignored if it has exited."""
        if pid in self._alive:
            os.kill(pid, signal.SIGKILL if hard else signal.SIGTERM)

    def read_again(self, pid: int) -> None:
        """Send SIGHUP, which makes a process reload its files. Does nothing if it has exited."""
        if pid in self._alive:
            os.kill(pid, signal.SIGHUP)

    def _on_readable(self, pid: int) -> None:
        name, status, lines = self._status[pid]
        data = os.read(status, LINE_BYTES)
        if not data:
            self._loop.remove_reader(status)
        for line in lines.feed(data):
            event = status_event(name, pid, line)
            if event is not None:
                self._on_event(event)

    def _on_exit(self, name: str, pid: int, status: int) -> None:
        if system.is_readable(self._status[pid][1]):
            self._on_readable(pid)  # SIGCHLD can overtake the last status line
        _, pipe, _ = self._status.pop(pid)
        self._loop.remove_reader(pipe)
        os.close(pipe)
        self._report_exit(name, pid, status)


def _innermost_call(lines: list[str]) -> str:
    """Return the innermost frame if the log ends with a faulthandler dump, else ""."""
    lines = [line for line in lines if not line.startswith(_C_STACK)]
    if not lines or not lines[-1].startswith(('File "', "Extension modules: ")):
        return ""
    heads = [at for at, line in enumerate(lines[:-1]) if line.endswith("(most recent call first):")]
    current = [at for at in heads if lines[at].startswith("Current thread")]
    return lines[(current or heads)[-1] + 1] if heads else ""


def last_log_line(log: Path) -> str:
    """The last line of a log file, shortened; after a dump of threads, the innermost call instead."""
    try:
        with log.open("rb") as stream:
            stream.seek(0, os.SEEK_END)
            stream.seek(max(0, stream.tell() - LAST_BYTES))
            text = stream.read().decode("utf-8", "replace")
    except OSError:
        return ""
    lines = [line.strip() for line in text.split("\n") if line.strip()]
    line = _innermost_call(lines) or _HEAD.sub("", lines[-1] if lines else "")
    return line if len(line) <= LAST_LINE_CHARS else line[:LAST_LINE_CHARS] + "…"
