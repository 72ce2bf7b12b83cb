"""The fork server: a process that imports the modules once and starts the other processes by forking.

A forked process starts in milliseconds and shares the memory of the imported code. Invariants:

* This process holds nothing that cannot survive a fork: no thread, ZeroMQ context or event loop.
* No process is left behind. The kernel kills the children when this process dies (PDEATHSIG). On end of file
  on the control socket, which means that the supervisor has exited or is stopping it, this process terminates
  all its descendants, including adopted orphans such as PostgreSQL's processes.
* Only SIGKILL terminates it, because its children would be killed before they have closed their logs.

Requests and events are JSON lines on the control socket. Each `--load role=module` is imported in order, and
a request waits until its role's module is loaded. An `--on-demand` module is imported by the child. A child
can name further modules to import, with `Lifeline.preload`.
"""

from __future__ import annotations

import argparse
import contextlib
import gc
import importlib
import json
import os
import socket
import sys
import time
import traceback
from collections.abc import Callable, Iterable
from typing import Any, Final, NoReturn

from msgspec import Struct

from connserver import system
from connserver.system import forking
lazy from connserver.config import ClusterConfig

GRACE_S: Final = 3.0
"""The time from SIGTERM to SIGKILL once the supervisor is gone."""
SAME_EXIT_S: Final = 1.0
"""Within this time the kernel closes all descriptors of a process that has exited."""
ORPHAN_GRACE_S: Final = 1.0
"""The time from SIGQUIT to SIGKILL for orphans that remain after the children have exited."""
LINE_BYTES: Final = 65_536
"""The maximum length of a status line; longer ones are dropped."""
MAX_REQUEST_BYTES: Final = 8 << 20
"""The maximum length of a request. It may hold a configuration, so this is well above a cluster.toml."""
SIGNALS: Final = {"stop": system.request_stop, "kill": system.kill_process, "reload": system.request_reload}
"""What the supervisor can have sent to a child."""


class Child(Struct):
    """A running child; `status` is the read end of its status pipe."""

    name: str
    pid: int
    status: int
    received: bytes = b""  # an incomplete status line


class ForkedChild(Struct, frozen=True):
    """What `serve` returns in a new child: the module to run and its options.

    `config` is its serialized configuration, or None if it uses the fork server's.
    """

    module: str
    options: dict[str, Any]
    config: str | None


class Lines:
    """Parses a byte stream as lines of JSON."""

    def __init__(self, max_bytes: int = LINE_BYTES) -> None:
        self._max_bytes = max_bytes
        self._rest = b""

    def feed(self, data: bytes) -> list[dict[str, Any]]:
        """Return the JSON objects of all lines completed by `data`. Malformed lines are dropped."""
        *lines, self._rest = (self._rest + data).split(b"\n")
        self._rest = self._rest[-self._max_bytes :]
        documents = []
        for line in lines:
            try:
                document = json.loads(line)
            except ValueError:
                continue
            if isinstance(document, dict):
                documents.append(document)
        return documents


class ForkServer:
    """The event loop: imports modules, forks on request, and reports status lines and exits."""

    def __init__(
        self, control: socket.socket, loads: Iterable[str], lifeline: int, on_demand: Iterable[str] = ()
    ) -> None:
        self._control = control
        self._loads = [load.split("=", 1) for load in loads]
        """The `[role, module]` pairs that are still to be imported. The role is "" for a mere library."""
        self._lifeline = lifeline
        self._modules = dict(entry.split("=", 1) for entry in on_demand)
        """The entry module of each role that can be started."""
        self._import_errors: dict[str, str] = {}  # by role
        self._requests: list[dict[str, Any]] = []  # the starts that have not been forked yet
        self._reader = Lines(MAX_REQUEST_BYTES)
        self._children: dict[int, Child] = {}  # by pid
        self._wake, self._wake_write = os.pipe()  # written when a child exits
        self._watched = {control.fileno(), self._wake}

    def serve(self) -> ForkedChild | None:
        """Run until the supervisor stops this process, and return None. Also returns in each new child."""
        forking.wake_on_child_exit(self._wake_write)
        system.ignore_hangup()
        # Blocked, not ignored: children inherit the mask, so an early SIGTERM stays pending until they can
        # shut down gracefully.
        system.hold_stop_requests()
        self._load_next()
        self._send({"event": "ready"})
        while True:
            child = self._fork_requested()
            if child is not None:
                return child
            timeout_s = 0 if self._loads else None
            if not self._turn(timeout_s):
                return None
            if self._loads:
                self._load_next()

    def _turn(self, timeout_s: float | None) -> bool:
        """Wait for input and handle it. Return False once the control socket has closed."""
        for descriptor in forking.wait_readable(self._watched, timeout_s):
            if descriptor == self._wake:
                os.read(self._wake, 4096)
            elif descriptor == self._control.fileno():
                if not self._read_requests():
                    return False
            else:
                self._read_status(descriptor)
        self._reap()
        return True

    # --- modules --------------------------------------------------------------------------------

    def _load_next(self) -> None:
        role, name = self._loads.pop(0)
        problem = ""
        try:
            importlib.import_module(name)
        except Exception as error:
            traceback.print_exc()
            problem = f"cannot import {name}: {type(error).__name__}: {error}"
        if system.thread_count() > 1:
            problem = f"importing {name} started a thread, which does not survive a fork; start it in main()"
        if problem:
            self._import_errors[role] = problem
        elif role:
            self._modules[role] = name

    # --- requests -------------------------------------------------------------------------------

    def _read_requests(self) -> bool:
        try:
            data = self._control.recv(LINE_BYTES)
        except BlockingIOError:
            return True
        except OSError:
            return False
        for request in self._reader.feed(data):
            if request["do"] == "signal":
                self._signal(request["pid"], SIGNALS[request["signal"]])
            else:
                self._requests.append(request)
        return bool(data)

    def _signal(self, pid: int, send: Callable[[int], None]) -> None:
        # Only this process reaps its children, so a pid in the table cannot be another process's.
        if pid in self._children:
            send(pid)

    def _fork_requested(self) -> ForkedChild | None:
        waiting, self._requests = self._requests, []
        for request in waiting:
            options = request["options"]
            role = options["role"]
            if role in self._modules:
                child = self._fork(self._modules[role], options, request.get("config"))
                if child is not None:
                    return child
            elif self._loads and role not in self._import_errors:
                self._requests.append(request)
            else:
                reason = self._import_errors.get(role, f"unknown role {role}")
                self._send({"event": "exited", "name": options["name"], "pid": 0, "reason": reason})
        return None

    def _fork(self, module: str, options: dict[str, Any], config: str | None) -> ForkedChild | None:
        """Start a child. Return its description in the child, and None in this process."""
        status, status_write = os.pipe()
        gc.freeze()  # a collection in the child would write to the shared pages, and so copy them
        try:
            pid = forking.fork_child()
        except OSError as error:
            os.close(status)
            os.close(status_write)
            reason = f"cannot be started: {error.strerror}"
            self._send({"event": "exited", "name": options["name"], "pid": 0, "reason": reason})
            return None
        if pid == 0:
            os.close(status)
            self._become_child(options["name"])
            child_options = {**options, "lifeline_fd": self._lifeline, "status_fd": status_write}
            return ForkedChild(module, child_options, config)
        os.close(status_write)
        self._children[pid] = Child(options["name"], pid, status)
        self._watched.add(status)
        self._send({"event": "forked", "name": options["name"], "pid": pid})
        return None

    def _become_child(self, name: str) -> None:
        """In a new child: set its name, and close the inherited descriptors."""
        system.set_process_name(name)
        self._control.close()
        for descriptor in (
            self._wake,
            self._wake_write,
            *(child.status for child in self._children.values()),
        ):
            os.close(descriptor)
        gc.enable()

    # --- children -------------------------------------------------------------------------------

    def _read_status(self, descriptor: int) -> None:
        child = next(child for child in self._children.values() if child.status == descriptor)
        data = os.read(descriptor, 4096)
        if not data:
            self._watched.discard(descriptor)
            return
        *lines, child.received = (child.received + data).split(b"\n")
        child.received = child.received[-LINE_BYTES:]
        for line in lines:
            try:
                status = json.loads(line)
            except ValueError:
                continue
            match status:
                case {"preload": list(modules)}:
                    system.limit_library_threads()
                    self._loads += [["", name] for name in modules if name not in sys.modules]
                case _:
                    self._send({"event": "status", "name": child.name, "pid": child.pid, "status": status})

    def _reap(self) -> None:
        for pid, status in forking.reap_children():
            child = self._children.get(pid)
            if child is None:
                continue  # an orphan that was adopted
            if forking.wait_readable([child.status], 0):
                self._read_status(child.status)  # SIGCHLD can overtake the last status line
            self._watched.discard(child.status)
            del self._children[pid]
            os.close(child.status)
            self._send({"event": "exited", "name": child.name, "pid": pid, "status": status})

    def _send(self, event: dict[str, Any]) -> None:
        try:
            self._control.sendall(json.dumps(event).encode() + b"\n")
        except OSError:
            pass  # the supervisor is gone; the next turn reads the end of file

    # --- stopping -------------------------------------------------------------------------------

    def end_all(self) -> None:
        """Stop all descendants; returns when they have exited."""
        if self._children:
            self._wait_for_lifeline()
        for pid in list(self._children):
            self._signal(pid, system.request_stop)
        self._wait_for_end(GRACE_S)
        for pid in list(self._children):
            self._signal(pid, system.kill_process)
        for send in (forking.request_quit, system.kill_process):
            for orphan in descendants():
                with contextlib.suppress(ProcessLookupError):
                    send(orphan)
            if self._wait_for_end(ORPHAN_GRACE_S):
                return

    def _wait_for_lifeline(self) -> None:
        """Wait briefly for the lifeline to close before the children are signalled.

        When the supervisor dies, the lifeline closes just before or after the control socket. A child that
        received SIGTERM first would mistake the crash for a graceful shutdown.
        """
        forking.wait_readable([self._lifeline], SAME_EXIT_S)

    def _wait_for_end(self, seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        while True:
            self._reap()
            left = deadline - time.monotonic()
            if not self._children and not descendants():
                return True
            if left <= 0:
                return False
            # SIGCHLD interrupts this for children, but not for other descendants: hence the short timeout.
            if forking.wait_readable([self._wake], min(left, 0.02)):
                os.read(self._wake, 4096)


def descendants() -> list[int]:
    """The running descendants of this process, without zombies."""
    import psutil

    pids = []
    for process in psutil.Process().children(recursive=True):
        try:
            if process.status() != psutil.STATUS_ZOMBIE:
                pids.append(process.pid)
        except psutil.Error:
            continue
    return pids


def run_child(child: ForkedChild, config: ClusterConfig) -> int:
    """Run a new child's role with its output redirected to its log file, and return the exit status.

    `config` is the fork server's configuration.
    """
    from connserver.config.serialization import from_text
    from connserver.runtime import process

    options = process.from_document(child.options, from_text(child.config) if child.config else config)
    null = system.open_descriptor(os.devnull, os.O_RDONLY)
    log = system.open_descriptor(
        options.locations.log_file(options.name), os.O_WRONLY | os.O_CREAT | os.O_APPEND
    )
    os.dup2(null, 0)
    os.dup2(log, 1)
    os.dup2(log, 2)
    os.close(null)
    os.close(log)
    return process.run(options, lambda options: importlib.import_module(child.module).main(options))


def main() -> NoReturn:
    """Run as `python -P -m connserver.supervisor.forkserver …` by the supervisor.

    Reads the supervisor's configuration from standard input.
    """
    from connserver.config.serialization import from_text
    from connserver.runtime.process import run_and_exit

    parser = argparse.ArgumentParser(description="Started by cs-cluster up, not by hand.")
    parser.add_argument("--control-fd", type=int, required=True)
    parser.add_argument("--lifeline-fd", type=int, required=True)
    parser.add_argument("--load", action="append", default=[], metavar="ROLE=MODULE")
    parser.add_argument("--on-demand", action="append", default=[], metavar="ROLE=MODULE")
    arguments = parser.parse_args()
    gc.disable()
    forking.adopt_orphans()
    system.set_process_name("forkserver")
    config = from_text(sys.stdin.read())
    server = ForkServer(
        socket.socket(fileno=arguments.control_fd), arguments.load, arguments.lifeline_fd, arguments.on_demand
    )
    child = server.serve()
    if child is None:
        server.end_all()
        sys.exit(0)
    forked = child
    run_and_exit(lambda: run_child(forked, config))


if __name__ == "__main__":
    main()
